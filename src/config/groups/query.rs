//! Lexical checks of a group's query: its size, its parameters and its terminator. Pure.

use crate::config::rule::Rule;
use crate::config::value::Given;
use crate::topology::model::rules::{MAX_STATEMENT_BYTES, is_statement};

/// The rule for `query`.
pub(super) struct Query;

impl Rule for Query {
    type Out = String;

    fn read(&self, given: &Given) -> Option<String> {
        let Given::Text(text) = given else {
            return None;
        };
        statement(text).ok()
    }

    fn expects(&self) -> String {
        "a SELECT that returns key and value, with the array of keys $1 as its only parameter"
            .to_owned()
    }

    fn syntax_hint(&self, given: &Given) -> Option<&'static str> {
        let Given::Text(text) = given else {
            return None;
        };
        statement(text).err()
    }

    fn show(&self, value: &String) -> String {
        format!("{value:?}")
    }
}

/// Returns the statement without its terminator, or the rule that it breaks.
fn statement(text: &str) -> Result<String, &'static str> {
    let Scan { parameters, end } = scan(text);
    let text = text[..end]
        .trim_start()
        .trim_end_matches(|c: char| c == ';' || c.is_whitespace());
    if text.len() > MAX_STATEMENT_BYTES {
        Err("the query is longer than the limit of 16 KiB; move part of it into a view")
    } else if text.contains('\0') {
        Err("the query contains a NUL character")
    } else if is_statement(text) {
        Ok(text.to_owned())
    } else if parameters.iter().any(|number| *number != "1") {
        Err("the query has a parameter other than $1")
    } else if parameters.is_empty() {
        Err("the query does not use $1, as in WHERE id = ANY($1)")
    } else {
        Ok(text.to_owned())
    }
}

/// What a query contains outside comments, strings and quoted identifiers.
struct Scan<'a> {
    /// The digits of each parameter.
    parameters: Vec<&'a str>,
    /// The offset of the first semicolon that only comments and semicolons follow, or else the length.
    end: usize,
}

fn scan(text: &str) -> Scan<'_> {
    let (mut parameters, mut terminator, mut at) = (Vec::new(), None, 0);
    while at < text.len() {
        let rest = &text[at..];
        if let Some(length) = blank_length(rest) {
            at += length;
            continue;
        }
        let token = &rest[..token_length(rest)];
        terminator = (token == ";").then(|| terminator.unwrap_or(at));
        let number = token.strip_prefix('$');
        parameters.extend(number.filter(|number| number.starts_with(|c: char| c.is_ascii_digit())));
        at += token.len();
    }
    Scan {
        parameters,
        end: terminator.unwrap_or(text.len()),
    }
}

/// The length of the whitespace character or comment at the start of `text`, if there is one.
fn blank_length(text: &str) -> Option<usize> {
    if text.starts_with("--") {
        return Some(text.find(['\n', '\r']).unwrap_or(text.len()));
    }
    if !text.starts_with("/*") {
        let first = text.chars().next();
        return first.filter(|c| c.is_whitespace()).map(char::len_utf8);
    }
    // Block comments nest.
    let (mut depth, mut at) = (0_usize, 0);
    while let Some(pair) = text.as_bytes().get(at..at + 2) {
        match pair {
            b"/*" => (depth, at) = (depth + 1, at + 2),
            b"*/" if depth == 1 => return Some(at + 2),
            b"*/" => (depth, at) = (depth - 1, at + 2),
            _ => at += 1,
        }
    }
    Some(text.len())
}

/// The length of the first token of `text`, which is not empty. An unterminated token extends to the end.
fn token_length(text: &str) -> usize {
    let is_word = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'_' || !byte.is_ascii();
    let run = |from: usize, accepts: &dyn Fn(u8) -> bool| {
        let bytes = text.bytes().skip(from);
        from + bytes.take_while(|byte| accepts(*byte)).count()
    };
    let through = |from: usize, closer: &str| {
        let found = text[from..].find(closer);
        found.map_or(text.len(), |at| from + at + closer.len())
    };
    match text.as_bytes() {
        [b'\'' | b'"', ..] => through(1, &text[..1]),
        [b'e' | b'E', b'\'', ..] => escape_string_length(text.as_bytes()),
        [b'$', b'0'..=b'9', ..] => run(1, &|byte| byte.is_ascii_digit()),
        [b'$', ..] => {
            let tag = run(1, &is_word);
            if text[tag..].starts_with('$') {
                through(tag + 1, &text[..=tag])
            } else {
                1
            }
        }
        [first, ..] if is_word(*first) => run(0, &|byte| is_word(byte) || byte == b'$'),
        _ => 1,
    }
}

/// The length of an `E'…'` string, in which a backslash escapes a quote.
fn escape_string_length(text: &[u8]) -> usize {
    let mut at = 2;
    while at < text.len() {
        match &text[at..] {
            [b'\\', ..] | [b'\'', b'\'', ..] => at += 2,
            [b'\'', ..] => return at + 1,
            _ => at += 1,
        }
    }
    text.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    const QUERY: &str = "SELECT k, v FROM t WHERE k = ANY($1)";

    #[test]
    fn a_dollar_sign_in_a_comment_string_or_name_is_no_parameter() {
        for tail in [
            "-- costs $5",
            "/* $5 /* $6 */ $7 */",
            "AND v <> 'it''s $2'",
            r"AND v <> E'it\'s '' \' $2'",
            r"AND v <> '\' AND w <> '$2'",
            "AND v <> $$ $2 $$",
            "AND v <> $é$ $$ $2 $é$",
            "AND \"$2\" AND price$2 > 0",
            "AND v <> '; -- kept'",
            "AND $1 IS NOT NULL",
        ] {
            let query = format!("{QUERY} {tail}");
            assert_eq!(statement(&query), Ok(query));
        }
    }

    #[test]
    fn the_terminator_is_removed_with_the_comments_after_it() {
        for tail in [";", " ;\n", "; -- note", "; /* $2 */ ;\r\n-- a; b\n"] {
            let read = statement(&format!("  {QUERY}{tail}"));
            assert_eq!(read.as_deref(), Ok(QUERY), "{tail:?}");
        }
    }

    #[test]
    fn a_refusal_names_the_rule() {
        let long = format!("{QUERY} -- {}", "x".repeat(MAX_STATEMENT_BYTES));
        for (text, rule) in [
            ("", "does not use $1"),
            (";", "does not use $1"),
            ("SELECT 1", "does not use $1"),
            ("SELECT '$1', '$2'", "does not use $1"),
            ("SELECT $2", "other than $1"),
            ("SELECT $1, /* */ $2", "other than $1"),
            ("SELECT $11", "other than $1"),
            ("a\0$1", "NUL"),
            (&long, "16 KiB"),
        ] {
            assert!(statement(text).unwrap_err().contains(rule), "{text:?}");
        }
    }
}
