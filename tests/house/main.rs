//! The project conventions that can be checked automatically, applied to the text of the source tree.
//!
//! `source` parses Rust well enough to separate code from comments and strings. Each other module has one family of
//! rules, and each rule is a function from files or pages to violations. Each rule has a test that it catches one.
//!
//! These files use only the standard library, so that CI can run them before it builds any dependency.

mod cycles;
mod layers;
mod names;
mod pages;
mod shape;
mod source;

use pages::Page;
use source::File;

/// A rule: returns the violations in these files, one line each.
type Rule = fn(&[File]) -> Vec<String>;

/// A rule about pages.
type PageRule = fn(&[Page]) -> Vec<String>;

#[test]
fn the_source_tree_follows_the_rules() {
    let files = source::tree();
    assert!(
        files.iter().any(|file| file.path == "src/main.rs"),
        "the tree was not found"
    );
    let rules: [Rule; 9] = [
        cycles::directories_have_no_import_cycles,
        layers::pure_code_is_pure,
        layers::nodes_look_nothing_up_at_nodes,
        shape::files_say_what_they_are,
        shape::no_test_is_ignored,
        names::metrics_are_well_named,
        names::metrics_use_every_component,
        names::metrics_are_counted_once,
        names::read_metrics_are_declared,
    ];
    let violations: Vec<String> = rules.iter().flat_map(|rule| rule(&files)).collect();
    assert!(violations.is_empty(), "\n{}\n", violations.join("\n"));
}

#[test]
fn the_pages_follow_the_rules() {
    let pages = pages::pages();
    assert!(
        pages.iter().any(|page| page.path == "docs/README.md"),
        "the pages were not found"
    );
    let rules: [PageRule; 2] = [pages::links_lead_somewhere, pages::named_paths_are_there];
    let violations: Vec<String> = rules.iter().flat_map(|rule| rule(&pages)).collect();
    assert!(violations.is_empty(), "\n{}\n", violations.join("\n"));
}
