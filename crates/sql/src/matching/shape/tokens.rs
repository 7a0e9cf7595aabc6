//! Corrects the lexer's tokens where PostgreSQL delimits them differently. Pure.

use gcache_types::sql_lexer::{Kind, Token, tokenize};

/// Longer text is not examined. This leaves room for the comments and lists of the longest listed statement.
const MAX_TEXT_BYTES: usize = 64 << 10;

/// The operators after which a literal is a value.
pub(super) const COMPARISONS: [&str; 9] = ["=", "<", ">", "<=", ">=", "<>", "!=", "like", "ilike"];

/// The tokens as PostgreSQL delimits them, without trailing semicolons.
pub(crate) fn tokens(sql: &str) -> Option<Vec<Token<'_>>> {
    if sql.len() > MAX_TEXT_BYTES || sql.contains('\0') {
        return None;
    }
    let lexed = tokenize(sql);
    // An unterminated quote or comment would swallow a further token.
    let tail = format!("{}\n;", &sql[lexed.last()?.start..]);
    if tokenize(&tail).len() != 2 {
        return None;
    }
    let mut tokens: Vec<Token<'_>> = Vec::with_capacity(lexed.len());
    for token in lexed {
        if token.kind == Kind::Parameter && parameter_index(&token).is_none() {
            return None;
        }
        if let Some(last) = tokens.last_mut() {
            let is_adjacent = last.end() == token.start;
            // A string continues after a line break, and `U&` starts a quote with its own escapes.
            if (last.kind, token.kind) == (Kind::Literal, Kind::Literal)
                || is_adjacent
                    && (last.is("u") && token.is("&")
                        || (last.kind, token.kind) == (Kind::Parameter, Kind::Word))
            {
                return None;
            }
            if is_adjacent && continues(last, &token) {
                last.text = &sql[last.start..token.end()];
                last.kind = if token.kind == Kind::Literal {
                    Kind::Literal
                } else {
                    Kind::Word
                };
                continue;
            }
        }
        match token
            .text
            .strip_suffix('-')
            .filter(|operator| COMPARISONS[..6].contains(operator))
        {
            Some(text) => tokens.extend([
                Token { text, ..token },
                Token {
                    text: "-",
                    start: token.end() - 1,
                    ..token
                },
            ]),
            None => tokens.push(token),
        }
    }
    while tokens.pop_if(|last| last.is(";")).is_some() {}
    Some(tokens)
}

/// Whether two adjacent tokens of the lexer are one for PostgreSQL, as in `1.5e-3`, `x'ff'` and `:=`.
fn continues(last: &Token<'_>, next: &Token<'_>) -> bool {
    if is_number(last) {
        next.kind == Kind::Word
            || next.is(".")
            || last.text.ends_with(['e', 'E']) && next.is_any(&["+", "-"])
    } else {
        last.is(".") && is_number(next)
            || last.is(":") && next.text.starts_with('=')
            || last.is_any(&["b", "n", "x"]) && next.text.starts_with('\'')
    }
}

pub(crate) fn is_number(token: &Token<'_>) -> bool {
    token.kind == Kind::Word
        && token
            .text
            .starts_with(|first: char| first.is_ascii_digit() || first == '.')
}

pub(super) fn is_literal(token: &Token<'_>) -> bool {
    token.kind == Kind::Literal || is_number(token)
}

pub(super) fn parameter_index(token: &Token<'_>) -> Option<usize> {
    usize::from(token.text[1..].parse::<u16>().ok()?).checked_sub(1)
}
