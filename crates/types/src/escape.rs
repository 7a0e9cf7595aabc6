//! Escapes the characters that control a terminal or disguise the text around them. Pure.
//!
//! Backslashes are not escaped, so escaping is idempotent and output may pass through several escaping layers.

use std::fmt::Write as _;

/// Whether `c` is a control character, a line separator, a bidirectional control or an invisible filler.
///
/// The zero-width joiner and non-joiner count as printable, because Persian text and emoji need them.
pub fn is_unprintable(c: char) -> bool {
    c.is_control()
        || matches!(
            c,
            '\u{61c}'
                | '\u{200b}'
                | '\u{200e}'..='\u{200f}'
                | '\u{2028}'..='\u{202e}'
                | '\u{2060}'..='\u{206f}'
                | '\u{feff}'
                | '\u{fff9}'..='\u{fffb}'
        )
}

/// Escapes a value that must stay on one line, such as a table cell: `\n`, `\t`, `\u{1b}`.
pub fn line(value: &str) -> String {
    let mut escaped = String::with_capacity(value.len());
    for c in value.chars() {
        if is_unprintable(c) {
            escaped.extend(c.escape_default());
        } else {
            escaped.push(c);
        }
    }
    escaped
}

/// Like [`line()`], but keeps line feeds and tabs. CRLF becomes a line feed.
pub fn text(value: &str) -> String {
    let value = value.replace("\r\n", "\n");
    let mut escaped = String::with_capacity(value.len());
    for part in value.split_inclusive(['\n', '\t']) {
        let content = part.trim_end_matches(['\n', '\t']);
        escaped.push_str(&line(content));
        escaped.push_str(&part[content.len()..]);
    }
    escaped
}

/// Escapes serialized JSON or TOML with `\uXXXX`, which keeps the value of their double-quoted strings.
pub fn serialized(document: &str) -> String {
    let mut escaped = String::with_capacity(document.len());
    for c in document.chars() {
        if is_unprintable(c) && !matches!(c, '\n' | '\t') {
            let _infallible = write!(escaped, "\\u{:04x}", u32::from(c));
        } else {
            escaped.push(c);
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;

    const INPUT: &str = "ä\\日\u{1b}[2J\r\u{9b}\u{7f}\u{202e}\u{2066}\t\r\n.";

    #[test]
    fn only_text_keeps_line_feeds_and_tabs() {
        let start = r"ä\日\u{1b}[2J\r\u{9b}\u{7f}\u{202e}\u{2066}";
        assert_eq!(line(INPUT), format!(r"{start}\t\r\n."));
        assert_eq!(text(INPUT), format!("{start}\t\n."));
        assert_eq!(text(&line(INPUT)), line(INPUT));
    }

    #[test]
    fn escaped_json_has_the_same_value() {
        let value = serde_json::json!([INPUT]);
        let escaped = serialized(&value.to_string());
        assert!(!escaped.contains(is_unprintable), "{escaped}");
        let parsed: serde_json::Value = serde_json::from_str(&escaped).unwrap();
        assert_eq!(parsed, value);
    }
}
