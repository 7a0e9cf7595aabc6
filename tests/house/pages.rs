//! Rules for the pages in Markdown: README, docs/ and others.

use std::collections::BTreeSet;
use std::path::Path;

/// One page.
pub(crate) struct Page {
    /// The path from the root of the repository, with `/`.
    pub(crate) path: String,
    /// The text of the page.
    pub(crate) text: String,
}

impl Page {
    fn new(path: &str, text: &str) -> Self {
        let (path, text) = (path.to_owned(), text.to_owned());
        Self { path, text }
    }
}

/// The top-level prefixes of repository paths.
const ROOTS: [&str; 10] = [
    "crates/", "src/", "tests/", "bench/", "config/", "proto/", "docs/", "testkit/", ".ci/",
    "clients/",
];

/// A link within the repository leads to an existing file, and to a heading in it.
pub(crate) fn links_lead_somewhere(pages: &[Page]) -> Vec<String> {
    let mut violations = Vec::new();
    for page in pages {
        for (number, line) in prose(page) {
            for target in targets(line).filter(|target| !target.contains(':')) {
                let (path, anchor) = target.split_once('#').unwrap_or((target, ""));
                let path = match path {
                    "" => page.path.clone(),
                    path => resolved(&page.path, path),
                };
                let other = pages.iter().find(|page| page.path == path);
                let has_heading = |page: &Page| anchors(page).contains(anchor);
                let is_there = other.is_some() || exists(&path);
                if !is_there || !anchor.is_empty() && !other.is_some_and(has_heading) {
                    violations.push(format!("{}:{number}: broken link {target}", page.path));
                }
            }
        }
    }
    violations
}

/// Every path that a page names exists in the repository, so that pages stay current when code moves.
pub(crate) fn named_paths_are_there(pages: &[Page]) -> Vec<String> {
    let mut violations = Vec::new();
    for page in pages {
        for (number, line) in prose(page) {
            // The text of each inline code span.
            let quoted = line.split('`').skip(1).step_by(2);
            let paths = quoted.filter(|text| ROOTS.iter().any(|root| text.starts_with(root)));
            for path in paths.filter(|path| !is_pattern(path) && !exists(path)) {
                violations.push(format!("{}:{number}: {path} does not exist", page.path));
            }
        }
    }
    violations
}

/// Every page of the repository that is written by hand: pages that benchmarks write do not count.
pub(crate) fn pages() -> Vec<Page> {
    let mut folders = ROOTS.map(str::to_owned).to_vec();
    let mut pages = markdown("", &mut Vec::new());
    // Its folders can hold installed packages.
    pages.extend(markdown("examples/", &mut Vec::new()));
    while let Some(folder) = folders.pop() {
        if folder != "bench/results/" {
            pages.extend(markdown(&folder, &mut folders));
        }
    }
    pages
}

/// The pages in a folder. Adds the folders in it to `folders`.
fn markdown(folder: &str, folders: &mut Vec<String>) -> Vec<Page> {
    let mut pages = Vec::new();
    let entries = std::fs::read_dir(root().join(folder)).into_iter().flatten();
    for entry in entries.map(|entry| entry.expect("a folder that was opened can be read")) {
        let path = format!("{folder}{}", entry.file_name().to_string_lossy());
        if entry.path().is_dir() {
            folders.push(format!("{path}/"));
        } else if path.ends_with(".md") {
            let text = std::fs::read_to_string(entry.path()).expect("pages are UTF-8");
            pages.push(Page::new(&path, &text));
        }
    }
    pages
}

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

/// Whether the repository has a file or a folder of this path.
fn exists(path: &str) -> bool {
    root().join(path).exists()
}

/// Whether a path is a glob or a placeholder.
fn is_pattern(path: &str) -> bool {
    path.contains(|c: char| "*{}…".contains(c) || c.is_ascii_uppercase()) && !path.contains(".md")
}

/// The lines outside code blocks, with their numbers.
fn prose(page: &Page) -> impl Iterator<Item = (usize, &str)> {
    let mut is_code = false;
    let lines = page.text.lines().zip(1..);
    lines.filter_map(move |(line, number)| {
        let is_fence = line.trim_start().starts_with("```");
        is_code ^= is_fence;
        (!is_code && !is_fence).then_some((number, line))
    })
}

/// The targets of the links and images in a line.
fn targets(line: &str) -> impl Iterator<Item = &str> {
    line.split("](")
        .skip(1)
        .filter_map(|rest| rest.split(')').next())
}

/// The path that `target` leads to from the page at `from`.
fn resolved(from: &str, target: &str) -> String {
    let mut parts: Vec<&str> = from.split('/').collect();
    parts.pop();
    for part in target.split('/') {
        match part {
            ".." => drop(parts.pop()),
            "." | "" => {}
            part => parts.push(part),
        }
    }
    parts.join("/")
}

/// The anchors of a page's headings, as links name them.
fn anchors(page: &Page) -> BTreeSet<String> {
    let headings = prose(page).filter(|(_, line)| line.starts_with('#'));
    headings
        .map(|(_, line)| {
            let text = line.trim_start_matches('#').trim().to_lowercase();
            let kept = text
                .chars()
                .filter(|c| c.is_alphanumeric() || "_- ".contains(*c));
            kept.map(|c| if c == ' ' { '-' } else { c }).collect()
        })
        .collect()
}

#[test]
fn a_broken_link_is_caught() {
    let other = "# The `other` page\n\n## Who, and *why*?\n";
    for (target, caught) in [
        ("https://example.org/a", false),
        ("other.md", false),
        ("../docs/other.md#who-and-why", false),
        ("../README.md#the-page", false),
        ("other.md#what", true),
        ("no.md", true),
        ("../src/main.rs", false),
        ("../src/no.rs", true),
        ("#here", false),
        ("#there", true),
    ] {
        let pages = [
            Page::new("README.md", "# The page\n"),
            Page::new("docs/a.md", &format!("# Here\n\nSee [it]({target}).\n")),
            Page::new("docs/other.md", other),
        ];
        let found = links_lead_somewhere(&pages);
        assert_eq!(found.len(), usize::from(caught), "{target}: {found:?}");
    }
}

#[test]
fn a_nonexistent_path_is_caught() {
    for (text, caught) in [
        ("`src/main.rs`", false),
        ("`src/cli/`", false),
        ("see `src/cli/no.rs`, and `tests/no/`", true),
        ("| a | `bench/no.rs` |", true),
        ("```\n`src/no.rs`\n```", false),
        ("`src/NAME.rs`", false),
        ("`no/src/main.rs`", false),
    ] {
        let found = named_paths_are_there(&[Page::new("docs/a.md", text)]);
        assert_eq!(!found.is_empty(), caught, "{text}: {found:?}");
    }
}
