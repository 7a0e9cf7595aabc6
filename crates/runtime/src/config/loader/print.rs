//! Prints the effective configuration as TOML, with the source of each value. Pure.
//!
//! The output is a valid `--config` file, except that credentials are redacted.

use std::fmt::Write as _;

use super::settings::Settings;

/// Writes every setting, in the order of the schema.
pub(in crate::config) fn print(settings: &Settings) -> String {
    let mut out = String::new();
    let mut section = "";
    for row in settings.rows() {
        if row.section != section {
            let gap = if section.is_empty() { "" } else { "\n" };
            let _ = writeln!(out, "{gap}[{}]", row.section);
            section = row.section;
        }
        let value = row
            .raw
            .as_ref()
            .and_then(|raw| row.key.rule.show_raw(raw))
            .expect("default.toml has every setting, and only valid values are applied");
        let _ = writeln!(
            out,
            "{} = {value}  # {}",
            row.key.name,
            one_line(&row.location.to_string())
        );
    }
    out
}

/// Replaces control characters, because a line break in a file name would end the TOML comment.
fn one_line(text: &str) -> String {
    text.chars()
        .map(|c| if c.is_control() { '?' } else { c })
        .collect()
}
