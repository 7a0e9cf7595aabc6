//! The rules of the design that dependencies between crates cannot express.

use crate::source::{File, find_words};

/// The crates that are pure throughout.
const PURE: [&str; 3] = ["crates/types/src/", "crates/sql/src/", "crates/core/src/"];

/// Names that pure code may not contain: it gets files as text and time as an argument, and never starts anything.
const IMPURE: [&str; 13] = [
    "std::env::",
    "std::fs::",
    "std::net::TcpStream",
    "std::net::TcpListener",
    "std::process::",
    "std::thread::",
    "std::time::Instant",
    "std::time::SystemTime",
    "tokio::fs",
    "tokio::net",
    "tokio::spawn",
    "tokio::task",
    "tokio::time",
];

/// The types that can send a lookup, each with the only node file that may name it, to start a transfer.
const LOOK_UPS: [(&str, &str); 2] = [
    ("Pipeline", ""),
    ("CacheClient", "crates/node/src/moves/stream.rs"),
];

/// Pure code performs no I/O, reads no clock and spawns nothing. This covers the pure crates, the settings, and every
/// file whose header declares it pure.
pub(crate) fn pure_code_is_pure(files: &[File]) -> Vec<String> {
    let is_pure = |file: &&File| {
        let mut header = file.text.lines().take_while(|line| line.starts_with("//!"));
        PURE.iter().any(|root| file.path.starts_with(root))
            || file.path.starts_with("crates/runtime/src/config/")
            || header.any(|line| find_words(line, "Pure").next().is_some())
    };
    let mut violations = Vec::new();
    for file in files.iter().filter(is_pure) {
        let code = file.production();
        for name in IMPURE {
            let places = find_words(&code, name).map(|at| file.place(at));
            violations.extend(places.map(|place| format!("{place}: pure code names {name}")));
        }
    }
    violations
}

/// A node never forwards a lookup to another node, so requests cannot loop: it names no type that can send one. The
/// streams between the owners of moving partitions carry no lookups. Their requests are served from memory and cause no
/// further requests.
pub(crate) fn nodes_look_nothing_up_at_nodes(files: &[File]) -> Vec<String> {
    let mut violations = Vec::new();
    for file in files
        .iter()
        .filter(|file| file.path.starts_with("crates/node/"))
    {
        let code = file.production();
        for (name, _) in LOOK_UPS.iter().filter(|(_, home)| *home != file.path) {
            let places = find_words(&code, name).map(|at| file.place(at));
            violations.extend(places.map(|place| format!("{place}: a node names {name}")));
        }
    }
    violations
}

#[test]
fn impure_code_in_a_pure_file_is_caught() {
    for (path, text, caught) in [
        ("core/src/a.rs", "fn f() { std::fs::read(\"x\"); }", true),
        ("sql/src/a.rs", "fn f() { tokio::spawn(async {}); }", true),
        ("node/src/a.rs", "//! Pure.\nuse tokio::time;", true),
        ("node/src/a.rs", "use tokio::time;", false),
        ("core/src/a/tests.rs", "use std::fs::read;", false),
    ] {
        let violations = pure_code_is_pure(&[File::new(&format!("crates/{path}"), text)]);
        assert_eq!(!violations.is_empty(), caught, "{path}: {text}");
    }
}

#[test]
fn a_node_that_could_forward_a_lookup_is_caught() {
    for (path, text, caught) in [
        ("node/src/read.rs", "fn f(p: &Pipeline) {}", true),
        ("node/src/loader.rs", "use proto::CacheClient;", true),
        ("node/src/moves/stream.rs", "use proto::CacheClient;", false),
        ("node/src/read.rs", "use Target; // no Pipeline", false),
        ("frontend/src/route.rs", "use pipeline::Pipeline;", false),
    ] {
        let files = [File::new(&format!("crates/{path}"), text)];
        let violations = nodes_look_nothing_up_at_nodes(&files);
        assert_eq!(!violations.is_empty(), caught, "{path}: {text}");
    }
}
