//! Splits an inline command into words, with the quoting rules of `redis-cli`. Pure.

use std::ops::Range;

/// Appends the unescaped words of `line` to `words`, and their positions to `spans`. Returns `None` if a quote is not
/// closed, or is not followed by whitespace.
pub(super) fn split(line: &[u8], words: &mut Vec<u8>, spans: &mut Vec<Range<usize>>) -> Option<()> {
    let mut rest = line.trim_ascii_start();
    while !rest.is_empty() {
        let start = words.len();
        rest = word(rest, words)?.trim_ascii_start();
        spans.push(start..words.len());
    }
    Some(())
}

/// Appends one word, and returns the input after it.
fn word<'a>(mut input: &'a [u8], out: &mut Vec<u8>) -> Option<&'a [u8]> {
    loop {
        match input {
            [quote @ (b'"' | b'\''), rest @ ..] => {
                let rest = quoted(rest, *quote, out)?;
                return rest
                    .first()
                    .is_none_or(u8::is_ascii_whitespace)
                    .then_some(rest);
            }
            [byte, rest @ ..] if !byte.is_ascii_whitespace() => {
                out.push(*byte);
                input = rest;
            }
            _ => return Some(input),
        }
    }
}

/// Appends the text up to the closing `quote`, and returns the input after that.
fn quoted<'a>(mut input: &'a [u8], quote: u8, out: &mut Vec<u8>) -> Option<&'a [u8]> {
    loop {
        let (byte, rest) = match (quote, input) {
            (b'"', [b'\\', b'x', high, low, rest @ ..])
                if high.is_ascii_hexdigit() && low.is_ascii_hexdigit() =>
            {
                (hex(*high) << 4 | hex(*low), rest)
            }
            (b'"', [b'\\', escaped, rest @ ..]) => (unescape(*escaped), rest),
            (b'\'', [b'\\', b'\'', rest @ ..]) => (b'\'', rest),
            (_, [byte, rest @ ..]) if *byte == quote => return Some(rest),
            (_, [byte, rest @ ..]) => (*byte, rest),
            (_, []) => return None,
        };
        out.push(byte);
        input = rest;
    }
}

fn hex(digit: u8) -> u8 {
    match digit {
        b'0'..=b'9' => digit - b'0',
        _ => digit.to_ascii_lowercase() - b'a' + 10,
    }
}

fn unescape(byte: u8) -> u8 {
    match byte {
        b'n' => b'\n',
        b'r' => b'\r',
        b't' => b'\t',
        b'b' => 0x08,
        b'a' => 0x07,
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(line: &str) -> Option<Vec<String>> {
        let (mut words, mut spans) = (Vec::new(), Vec::new());
        split(line.as_bytes(), &mut words, &mut spans)?;
        let text = |span: Range<usize>| String::from_utf8(words[span].to_vec()).unwrap();
        Some(spans.into_iter().map(text).collect())
    }

    #[test]
    fn quotes_group_words_and_only_double_quotes_have_escapes() {
        let line = r#"a:"b c" "\x4A\xg\"\t" 'd\'\n' e\f"#;
        assert_eq!(words(line).unwrap(), ["a:b c", "Jxg\"\t", "d'\\n", "e\\f"]);
        for unbalanced in ["\"a", "'a", "\"a\"b", "\"a\\\""] {
            assert_eq!(words(unbalanced), None, "{unbalanced}");
        }
    }
}
