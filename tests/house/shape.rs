//! Rules for the shape of files: a header, and no ignored tests.

use crate::source::File;

/// The attributes that disable a test.
const IGNORED: [&str; 2] = ["#[ignore]", "#[ignore ="];

/// Every file opens with its job, its boundary and its callers.
pub(crate) fn files_say_what_they_are(files: &[File]) -> Vec<String> {
    let silent = files.iter().filter(|file| !file.text.starts_with("//! "));
    silent
        .map(|file| format!("{}: does not open with //!", file.path))
        .collect()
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
