//! Writes arbitrary text as TOML strings and comments that are also safe to print on a terminal. Pure.

use std::fmt::Write as _;

use gcache_types::escape::{self, is_unprintable};

/// The maximum line width of an array.
const LINE_WIDTH: usize = 120;

/// A one-line comment.
pub(in crate::cli) fn comment(text: &str) -> String {
    format!("# {}\n", escape::line(text))
}

/// A string, in the form that needs the fewest escapes.
pub(in crate::cli) fn string(text: &str) -> String {
    if text.contains('"') && !text.contains(is_unprintable) {
        if !text.contains('\'') {
            return format!("'{text}'");
        }
        if !text.contains("'''") && !text.ends_with('\'') {
            return format!("'''{text}'''");
        }
    }
    let mut quoted = String::from('"');
    for c in text.chars() {
        match c {
            '"' | '\\' => quoted.extend(['\\', c]),
            _ if is_unprintable(c) => {
                let _infallible = write!(quoted, "\\U{:08X}", u32::from(c));
            }
            _ => quoted.push(c),
        }
    }
    quoted + "\""
}

/// A line `field = "value"`.
pub(in crate::cli) fn field(name: &str, value: &str) -> String {
    format!("{name} = {}\n", string(value))
}

/// A field with an array of strings, wrapped if it is long.
pub(in crate::cli) fn array_field(name: &str, values: impl Iterator<Item = String>) -> String {
    let mut lines = vec![format!("{name} = [")];
    for (index, value) in values.enumerate() {
        let (value, line) = (
            string(&value),
            lines.last_mut().expect("lines starts with one element"),
        );
        if index == 0 {
            line.push_str(&value);
        } else if line.len() + value.len() + 3 <= LINE_WIDTH {
            line.extend([", ", value.as_str()]);
        } else {
            line.push(',');
            lines.push(format!("  {value}"));
        }
    }
    lines.join("\n") + "]\n"
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn any_text_stays_text(text in "([\"'\\\\\n\r\u{1b}\u{7f}\u{202e}#]|'''|.){0,40}") {
            let items = std::iter::repeat_n(text.clone(), 5);
            let file = comment(&text) + &field("a", &text) + &array_field("b", items);
            prop_assert_eq!(&escape::text(&file), &file);
            let parsed: toml::Table = file.parse().unwrap();
            prop_assert_eq!(parsed.len(), 2);
            prop_assert_eq!(parsed["a"].as_str(), Some(&*text));
            prop_assert_eq!(&parsed["b"], &toml::Value::from(vec![text; 5]));
        }
    }
}
