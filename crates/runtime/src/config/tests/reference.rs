//! Generates the settings reference in docs/reference/configuration.md from the comments in config/default.toml.

use crate::config::loader::layers::DEFAULTS;

/// Separates the hand-written head of the page from the generated part.
const MARKER: &str = "<!-- generated from config/default.toml -->\n";

/// Starts the last sentence of a setting's comment, on a new line.
const VALID_VALUES: &str = "Valid values: ";

/// Renders every section and setting as Markdown. The comments' line breaks are kept.
fn render() -> String {
    let mut page = String::new();
    let mut section = "";
    let mut comment = String::new();
    for line in DEFAULTS.lines() {
        if let Some(text) = line.strip_prefix('#') {
            comment.push_str(text.trim_start());
            comment.push('\n');
            continue;
        }
        if let Some(header) = line.strip_prefix('[') {
            section = header.trim_end_matches(']');
            page.push_str(&format!("\n## `[{section}]`\n\n{comment}"));
        } else if let Some((key, default)) = line.split_once(" = ") {
            let (description, values) = comment.split_once(VALID_VALUES).expect(line);
            let values = values.trim_end().replace('\n', "\n  ");
            page.push_str(&format!("\n### `{section}.{key}`\n\n{description}\n"));
            page.push_str(&format!(
                "- Default: `{default}`\n- {VALID_VALUES}{values}\n"
            ));
        }
        comment.clear();
    }
    page
}

#[test]
fn the_settings_reference_is_current() {
    let path = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../../docs/reference/configuration.md"
    );
    let page = std::fs::read_to_string(path).unwrap();
    let (head, generated) = page.split_once(MARKER).expect("the page has the marker");
    if std::env::var_os("GCACHE_BLESS").is_some() {
        std::fs::write(path, format!("{head}{MARKER}{}", render())).unwrap();
        return;
    }
    assert!(
        generated == render(),
        "docs/reference/configuration.md is outdated: run GCACHE_BLESS=1 ./justw test settings_reference"
    );
}
