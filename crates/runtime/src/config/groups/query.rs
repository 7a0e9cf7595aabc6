//! Lexical checks of a group's query: its size, its parameters and its terminator. Pure.

use crate::config::syntax::rule::Rule;
use crate::config::syntax::value::RawValue;
use gcache_core::topology::model::rules::{MAX_STATEMENT_BYTES, is_statement};
use gcache_types::sql_lexer::{Kind, tokenize};

/// SQL in a TOML string.
pub(super) struct Sql {
    pub(super) expects: &'static str,
    /// Returns the SQL to store, or why the text is invalid.
    pub(super) parse: fn(&str) -> Result<String, &'static str>,
}

impl Rule for Sql {
    type Out = String;

    fn read(&self, raw: &RawValue) -> Option<String> {
        match raw {
            RawValue::Text(text) => (self.parse)(text).ok(),
            _ => None,
        }
    }

    fn expects(&self) -> String {
        self.expects.to_owned()
    }

    fn syntax_hint(&self, raw: &RawValue) -> Option<&'static str> {
        match raw {
            RawValue::Text(text) => (self.parse)(text).err(),
            _ => None,
        }
    }

    fn show(&self, value: &String) -> String {
        format!("{value:?}")
    }
}

/// The rule for `query`.
pub(super) const QUERY: Sql = Sql {
    expects: "a SELECT that returns key and value, with the array of keys $1 as its only parameter",
    parse: statement,
};

/// The rule for `keys` in a `follow` list.
pub(super) const MAPPING: Sql = Sql {
    expects: "a SELECT that returns the group's keys, with the array of changed values $1 as its only parameter",
    parse: statement,
};

/// Returns the statement without its terminator, or the rule that it breaks.
fn statement(text: &str) -> Result<String, &'static str> {
    let tokens = tokenize(text);
    let terminator = tokens.iter().rev().take_while(|token| token.is(";")).last();
    let end = terminator.map_or(text.len(), |token| token.start);
    let parameters = tokens.iter().filter(|token| token.kind == Kind::Parameter);
    let parameters: Vec<&str> = parameters.map(|token| token.text).collect();
    let text = text[..end]
        .trim_start()
        .trim_end_matches(|c: char| c == ';' || c.is_whitespace());
    if text.len() > MAX_STATEMENT_BYTES {
        Err("the query is longer than the limit of 16 KiB; move part of it into a view")
    } else if text.contains('\0') {
        Err("the query contains a NUL character")
    } else if is_statement(text) {
        Ok(text.to_owned())
    } else if parameters.iter().any(|parameter| *parameter != "$1") {
        Err("the query has a parameter other than $1")
    } else if parameters.is_empty() {
        Err("the query does not use $1, as in WHERE id = ANY($1)")
    } else {
        Ok(text.to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const QUERY: &str = "SELECT k, v FROM t WHERE k = ANY($1)";

    #[test]
    fn a_dollar_sign_in_a_comment_string_or_name_is_not_a_parameter() {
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
            let parsed = statement(&format!("  {QUERY}{tail}"));
            assert_eq!(parsed.as_deref(), Ok(QUERY), "{tail:?}");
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
