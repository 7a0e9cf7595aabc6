//! The project conventions that can be checked automatically, applied to the text of the source tree.
//!
//! `source` parses Rust well enough to separate code from comments and strings. `layers`, `shape` and `names`
//! each have one family of rules; each rule is a function from files to violations. `pages` has the rules for
//! the pages in Markdown. Each rule has a test that it catches a violation: a check that cannot fail is a
//! defect.
//!
//! These files use only the standard library, so that CI can run them before it builds any dependency.

mod experiments;
mod frontend;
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
        files.iter().any(|file| file.path == "src/lib.rs"),
        "the tree was not found"
    );
    let rules: [Rule; 13] = [
        layers::imports_go_downwards,
        layers::pure_code_is_pure,
        layers::crates_stay_where_they_belong,
        layers::nodes_look_nothing_up_at_nodes,
        frontend::the_request_core_is_protocol_neutral,
        experiments::imports_have_no_cycles,
        shape::files_say_what_they_are,
        shape::no_test_is_ignored,
        names::metrics_are_well_named,
        names::metrics_use_every_component,
        names::metrics_are_counted_once,
        names::read_metrics_are_declared,
        names::messages_are_phrases,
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
