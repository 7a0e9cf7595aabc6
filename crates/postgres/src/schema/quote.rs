//! Quotes names and text for SQL that a user copies from a terminal. Pure.
//!
//! The result is one line without control characters, which would be escaped when printed and so change the SQL. It
//! contains no dollar sign either, so it can be embedded in a dollar-quoted block.

use std::fmt::Write as _;

use gcache_types::escape::is_unprintable;

pub(crate) fn identifier(name: &str) -> String {
    let name = name.replace('"', "\"\"");
    if name.contains(needs_escape) {
        format!("U&\"{}\"", escaped(&name, "\\"))
    } else {
        format!("\"{name}\"")
    }
}

/// A string constant that does not depend on `standard_conforming_strings`.
pub(crate) fn literal(text: &str) -> String {
    format!("E'{}'", escaped(&text.replace('\'', "''"), "\\u"))
}

fn needs_escape(c: char) -> bool {
    c == '$' || is_unprintable(c)
}

/// Every character that needs an escape fits in four hexadecimal digits.
fn escaped(text: &str, prefix: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for c in text.chars() {
        if c == '\\' {
            escaped.push_str("\\\\");
        } else if needs_escape(c) {
            let _infallible = write!(escaped, "{prefix}{:04x}", u32::from(c));
        } else {
            escaped.push(c);
        }
    }
    escaped
}

/// A PL/pgSQL block that runs `statement` and ignores the error `condition`.
pub(crate) fn ignoring(condition: &str, statement: &str) -> String {
    format!("BEGIN {statement} EXCEPTION WHEN {condition} THEN NULL; END;")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quoted_text_is_one_printable_line_without_dollar_signs() {
        assert_eq!(identifier(r#"a"\b"#), r#""a""\b""#);
        assert_eq!(identifier("$$\n\\\""), r#"U&"\0024\0024\000a\\""""#);
        assert_eq!(literal("it's\\\n"), r"E'it''s\\\u000a'");
    }
}
