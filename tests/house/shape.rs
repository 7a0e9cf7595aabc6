//! Rules for the shape of files: a header, a bounded length, no ignored tests.

use crate::source::File;

/// The maximum number of lines in a file, not counting its inline tests.
const MAX_FILE_LINES: usize = 500;

/// The attributes that disable a test.
const IGNORED: [&str; 2] = ["#[ignore]", "#[ignore ="];

/// Every file opens with its job, its boundary and its callers.
pub(crate) fn files_say_what_they_are(files: &[File]) -> Vec<String> {
    let silent = files.iter().filter(|file| !file.text.starts_with("//! "));
    silent
        .map(|file| format!("{}: does not open with //!", file.path))
        .collect()
}

/// Files are short: a file that grows beyond the limit has two ideas.
pub(crate) fn files_are_short(files: &[File]) -> Vec<String> {
    let mut violations = Vec::new();
    for file in files {
        let lines = if file.is_test() {
            file.text.lines().count()
        } else {
            // Comments count, inline tests do not.
            let tests = file
                .code
                .lines()
                .zip(file.production().lines().map(str::to_owned))
                .fold(0, |tests, (all, kept)| {
                    tests + usize::from(!all.trim().is_empty() && kept.trim().is_empty())
                });
            file.text.lines().count() - tests
        };
        if lines > MAX_FILE_LINES {
            violations.push(format!(
                "{}: {lines} lines, at most {MAX_FILE_LINES}",
                file.path
            ));
        }
    }
    violations
}

/// A failing or flaky test is fixed, never disabled.
pub(crate) fn no_test_is_ignored(files: &[File]) -> Vec<String> {
    let mut violations = Vec::new();
    for file in files {
        for mark in IGNORED {
            for (offset, _) in file.code.match_indices(mark) {
                violations.push(format!("{}: {mark}", file.place(offset)));
            }
        }
    }
    violations
}

#[test]
fn a_file_without_a_header_is_caught() {
    for text in ["use a;\n//! late\n", "", "// no\n"] {
        assert_eq!(
            files_say_what_they_are(&[File::new("src/x.rs", text)]).len(),
            1,
            "{text}"
        );
    }
    assert!(files_say_what_they_are(&[File::new("src/x.rs", "//! A job.\n")]).is_empty());
}

#[test]
fn a_long_file_is_caught_and_its_inline_tests_are_not_counted() {
    let long = "// x\n".repeat(MAX_FILE_LINES + 1);
    assert_eq!(files_are_short(&[File::new("src/x.rs", &long)]).len(), 1);
    assert_eq!(files_are_short(&[File::new("tests/x.rs", &long)]).len(), 1);
    let tested = format!(
        "fn a() {{}}\n#[cfg(test)]\nmod tests {{\n{}}}\n",
        "a();\n".repeat(600)
    );
    assert!(files_are_short(&[File::new("src/x.rs", &tested)]).is_empty());
}

#[test]
fn an_ignored_test_is_caught() {
    for text in [
        "#[test]\n#[ignore]\nfn a() {}",
        "#[test]\n#[ignore = \"slow\"]\nfn a() {}",
    ] {
        assert_eq!(
            no_test_is_ignored(&[File::new("src/x.rs", text)]).len(),
            1,
            "{text}"
        );
    }
    assert!(
        no_test_is_ignored(&[File::new("src/x.rs", "// #[ignore]\nf(\"#[ignore]\")")]).is_empty()
    );
}
