//! Finds the literals that may be a user's data. The driver hooks apply the same rule to recordings. Pure.

use crate::sql_lexer::{Kind, Token};
use crate::statements::shape::is_number;

/// How many tokens before a number can be the rest of its `BETWEEN`.
const BETWEEN_TOKENS: usize = 8;

/// Functions whose first argument is a text search configuration or a unit.
const TAKES_NAME: &str = "to_tsquery to_tsvector plainto_tsquery phraseto_tsquery websearch_to_tsquery \
    json_to_tsvector jsonb_to_tsvector ts_headline date_trunc date_part extract";

/// An open bracket.
#[derive(Clone, Copy, Default)]
struct Bracket<'a> {
    /// The token before it or, for a row in a list, before that list.
    owner: Option<Token<'a>>,
    commas: usize,
}

impl Bracket<'_> {
    fn follows(&self, words: &[&str]) -> bool {
        self.owner.is_some_and(|it| it.is_any(words))
    }

    fn is_list(&self) -> bool {
        self.follows(&["in", "array"])
    }
}

/// Whether a generalized statement has a string, or a compared or listed number, that may be a value.
pub(super) fn has_private_literals(tokens: &[Token<'_>]) -> bool {
    let (mut current, mut outer) = (Bracket::default(), Vec::new());
    tokens.iter().enumerate().any(|(index, token)| {
        let before = &tokens[..index];
        if token.is_any(&["(", "["]) {
            let last = before.last().copied();
            let is_nested = current.is_list() && last.is_some_and(|it| it.is_any(&["(", "[", ","]));
            outer.push(current);
            current = Bracket {
                owner: if is_nested { current.owner } else { last },
                commas: 0,
            };
        } else if token.is_any(&[")", "]"]) {
            current = outer.pop().unwrap_or_default();
        } else if token.is(",") {
            current.commas += 1;
        } else if token.is("select") {
            current.owner = None;
        } else if token.kind == Kind::Literal {
            return !is_public_string(before, &tokens[index..], current);
        } else if is_number(token) && !token.is_any(&["0", "0.0", "."]) {
            return current.is_list() || is_compared(before, token);
        }
        false
    })
}

fn is_public_string(before: &[Token<'_>], rest: &[Token<'_>], bracket: Bracket<'_>) -> bool {
    let is_after = |texts: &[&str]| before.last().is_some_and(|it| it.is_any(texts));
    let is_key = is_after(&["->", "->>", "#>", "#>>", "?"])
        || bracket.follows(&["json_build_object", "jsonb_build_object"])
            && bracket.commas.is_multiple_of(2)
            && is_after(&["(", ","]);
    let is_name = match rest {
        [_, cast, name, ..] if cast.is("::") => name.is("regconfig"),
        [_, next, ..] if next.is_any(&[",", "from"]) => {
            is_after(&["("]) && TAKES_NAME.split(' ').any(|it| bracket.follows(&[it]))
        }
        _ => false,
    };
    let quoted = rest[0]
        .text
        .trim_start_matches(['e', 'E'])
        .strip_prefix('\'');
    let has_only = |is_allowed: fn(char) -> bool| {
        quoted
            .and_then(|it| it.strip_suffix('\''))
            .is_some_and(|it| it.chars().all(is_allowed))
    };
    is_key
        || is_name && has_only(|it| it.is_ascii_lowercase() || it == '_')
        || has_only(|it| it.is_ascii_punctuation() || it.is_ascii_whitespace())
}

fn is_compared(mut before: &[Token<'_>], number: &Token<'_>) -> bool {
    // As in the `1=1` of ORMs.
    if number.text.len() == 1 && matches!(before, [.., left, _] if is_number(left)) {
        return false;
    }
    if let [rest @ .., sign] = before
        && sign.is("-")
    {
        before = rest;
    }
    before.last().is_some_and(|last| {
        let mut recent = before.iter().rev().take(BETWEEN_TOKENS);
        last.text.chars().all(|it| "<>=!".contains(it))
            || last.is_any(&["between", "limit", "offset"])
            || last.is("and") && recent.any(|it| it.is("between"))
    })
}
