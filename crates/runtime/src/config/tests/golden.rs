//! Golden tests: each TOML file in `tests/data/config` has an `.expected` file with its output or errors.

use std::fmt::Write as _;
use std::path::Path;

use super::super::{Layers, SourceFile, load_layers, parse_groups};

/// Loads a file and returns its printed form or errors. A name that starts with `groups` denotes a groups file.
fn outcome(path: &Path) -> String {
    let name = path.file_name().unwrap().to_str().unwrap();
    let text = std::fs::read_to_string(path).unwrap();
    let source = SourceFile { name, text: &text };
    let mut out = String::new();
    let error = if name.starts_with("groups") {
        parse_groups(source)
            .map(|groups| write!(out, "{groups:#?}"))
            .err()
    } else {
        let layers = Layers {
            file: Some(source),
            ..Layers::default()
        };
        load_layers(&layers)
            .map(|loaded| write!(out, "{}", loaded.printed))
            .err()
    };
    error.map_or(out, |error| error.to_string()) + "\n"
}

/// `GCACHE_BLESS=1 cargo test` regenerates the expected files.
#[test]
fn files_produce_the_expected_output() {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/data/config");
    let bless = std::env::var_os("GCACHE_BLESS").is_some();
    let mut checked = 0;
    for entry in std::fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.extension().is_none_or(|extension| extension != "toml") {
            continue;
        }
        let expected = path.with_extension("expected");
        let outcome = outcome(&path);
        if bless {
            std::fs::write(&expected, &outcome).unwrap();
        }
        let expected_text = std::fs::read_to_string(&expected).unwrap_or_default();
        assert_eq!(outcome, expected_text, "{}", path.display());
        checked += 1;
    }
    assert!(checked >= 8, "only {checked} files");
}
