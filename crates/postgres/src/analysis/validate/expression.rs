//! Parses the expressions that `EXPLAIN (VERBOSE)` prints. Pure.
//!
//! PostgreSQL puts parentheses around every operation and qualifies every column, so no precedence rules are needed.

use gcache_types::sql_lexer::{Kind, Token, tokenize};

/// The prefix of the settings that stand for key arrays. They are never set; see [`placeholder`].
pub(super) const KEYS: &str = "gcache.keys";

/// The setting that stands for one key.
pub(super) const ONE_KEY: &str = "gcache.one_key";

/// Returns an expression of a built-in type that the planner cannot fold to a constant, and prints recognizably.
pub(super) fn placeholder(setting: &str, type_name: &str) -> String {
    format!("(pg_catalog.current_setting('{setting}', true)::pg_catalog.{type_name})")
}

/// Tokenizes an expression. Each placeholder becomes one parameter token, whose text is the name of its setting.
pub(super) fn parse(expression: &str) -> Vec<Token<'_>> {
    let tokens = tokenize(expression);
    let (mut parsed, mut rest) = (Vec::new(), &tokens[..]);
    while let [first, after @ ..] = rest {
        rest = after;
        // current_setting('name'::text, true)
        if let [_, name, _, _, _, _, _, after @ ..] = after
            && first.is("current_setting")
            && let text = name.text.trim_matches('\'')
            && (text.starts_with(KEYS) || text == ONE_KEY)
        {
            let (kind, start) = (Kind::Parameter, first.start);
            parsed.push(Token { kind, text, start });
            rest = after;
        } else {
            parsed.push(*first);
        }
    }
    parsed
}

pub(super) fn is_keys(token: &Token<'_>) -> bool {
    token.kind == Kind::Parameter && token.text.starts_with(KEYS)
}

pub(super) fn is_same(a: &[Token<'_>], b: &[Token<'_>]) -> bool {
    let texts = a.iter().map(|token| token.text);
    texts.eq(b.iter().map(|token| token.text))
}

/// The positions of the tokens outside all parentheses and brackets, including the outermost delimiters themselves.
fn top_level(tokens: &[Token<'_>]) -> Vec<usize> {
    let (mut positions, mut depth) = (Vec::new(), 0_usize);
    for (index, token) in tokens.iter().enumerate() {
        depth = depth.saturating_sub(usize::from(token.is_any(&[")", "]"])));
        if depth == 0 {
            positions.push(index);
        }
        depth += usize::from(token.is_any(&["(", "["]));
    }
    positions
}

/// Removes one pair of parentheses around the whole expression.
fn parenthesized<'t, 'a>(tokens: &'t [Token<'a>]) -> Option<&'t [Token<'a>]> {
    match tokens {
        [open, inner @ .., close] if open.is("(") && close.is(")") => {
            (top_level(tokens).len() == 2).then_some(inner)
        }
        _ => None,
    }
}

/// The operands of a top-level AND, or else the whole condition.
pub(super) fn conjuncts<'t, 'a>(condition: &'t [Token<'a>]) -> Vec<&'t [Token<'a>]> {
    let inner = parenthesized(condition).unwrap_or(condition);
    let (mut parts, mut start) = (Vec::new(), 0);
    for index in top_level(inner) {
        if inner[index].is("AND") {
            parts.push(&inner[start..index]);
            start = index + 1;
        }
    }
    parts.push(&inner[start..]);
    parts
}

/// The two sides of `a = b`. For `a = ANY (b)`, the second side includes `ANY`.
pub(super) fn equality<'t, 'a>(condition: &'t [Token<'a>]) -> Option<[&'t [Token<'a>]; 2]> {
    let inner = parenthesized(condition).unwrap_or(condition);
    let mut positions = top_level(inner).into_iter();
    let index = positions.find(|index| inner[*index].is("="))?;
    Some([&inner[..index], &inner[index + 1..]])
}

/// The argument of `name(argument)`.
pub(super) fn argument<'t, 'a>(name: &str, tokens: &'t [Token<'a>]) -> Option<&'t [Token<'a>]> {
    let (first, rest) = tokens.split_first()?;
    parenthesized(rest).filter(|_| first.is(name))
}

/// An expression without the parentheses and casts around it.
pub(super) struct Uncast<'t, 'a> {
    pub(super) operand: &'t [Token<'a>],
    /// The target types, innermost first.
    pub(super) types: Vec<String>,
}

pub(super) fn uncast<'t, 'a>(mut operand: &'t [Token<'a>]) -> Uncast<'t, 'a> {
    let mut types = Vec::new();
    loop {
        if let Some(inner) = parenthesized(operand) {
            operand = inner;
        } else if let [_, close, colons, ..] = top_level(operand)[..]
            && let Some(inner) = parenthesized(&operand[..=close])
            && operand[colons].is("::")
            && type_length(&operand[colons + 1..]) == operand.len() - colons - 1
        {
            types.insert(0, type_name(&operand[colons + 1..]));
            operand = inner;
        } else {
            return Uncast { operand, types };
        }
    }
}

/// The number of tokens in the type name at the start of `tokens`, such as `character varying(3)[]`.
pub(super) fn type_length(tokens: &[Token<'_>]) -> usize {
    let mut depth = 0_usize;
    let is_part = |token: &&Token<'_>| {
        if token.is_any(&["(", "["]) {
            depth += 1;
        } else if depth > 0 {
            depth -= usize::from(token.is_any(&[")", "]"]));
        } else {
            // Keywords are printed in upper case, and identifiers with an upper-case letter are quoted.
            let is_keyword = token.text.starts_with(|c: char| c.is_ascii_uppercase());
            return token.is(".") || (token.identifier().is_some() && !is_keyword);
        }
        true
    };
    tokens.iter().take_while(is_part).count()
}

/// A column of a plan node.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct ColumnRef {
    pub(super) alias: String,
    /// `*` for the whole row.
    pub(super) name: String,
}

/// The column that starts at position `index`. Qualified functions and types are not columns.
pub(super) fn column_at(tokens: &[Token<'_>], index: usize) -> Option<ColumnRef> {
    let [alias, dot, name, rest @ ..] = tokens.get(index..)? else {
        return None;
    };
    let is_call = rest.first().is_some_and(|next| next.is("("));
    if !dot.is(".") || is_call || (index > 0 && tokens[index - 1].is("::")) {
        return None;
    }
    Some(ColumnRef {
        alias: alias.identifier()?,
        name: name.identifier().unwrap_or_else(|| name.text.to_owned()),
    })
}

pub(super) fn columns(tokens: &[Token<'_>]) -> Vec<ColumnRef> {
    let positions = 0..tokens.len();
    positions
        .filter_map(|index| column_at(tokens, index))
        .collect()
}

/// Returns the column if the expression is a bare column reference.
pub(super) fn as_column(tokens: &[Token<'_>]) -> Option<ColumnRef> {
    column_at(tokens, 0).filter(|_| tokens.len() == 3)
}

/// The expression as SQL, with unqualified columns.
pub(super) fn unqualified(tokens: &[Token<'_>]) -> String {
    let is_column = |index| column_at(tokens, index).is_some();
    join(tokens, |index| {
        is_column(index) || (index > 0 && is_column(index - 1))
    })
}

/// The type name at the start of `tokens`.
pub(super) fn type_name(tokens: &[Token<'_>]) -> String {
    join(&tokens[..type_length(tokens)], |_| false)
}

fn join(tokens: &[Token<'_>], is_skipped: impl Fn(usize) -> bool) -> String {
    let mut text = String::new();
    for (index, token) in tokens.iter().enumerate() {
        if index > 0 && tokens[index - 1].end() < token.start {
            text.push(' ');
        }
        if !is_skipped(index) {
            text += token.text;
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_top_level_and_is_split() {
        let count = |condition| conjuncts(&parse(condition)).len();
        assert_eq!(count("((t.a = 1) AND (t.b OR (t.c AND t.d)) AND t.e)"), 3);
        assert_eq!(count("((t.a AND t.b) OR t.c)"), 1);
        assert_eq!(count("(t.a = ' AND '::text)"), 1);
    }

    #[test]
    fn casts_are_removed_only_around_the_whole_expression() {
        let keys = parse(
            "(((current_setting('gcache.keys'::text, true))::text[])::character varying(3)[])::app.mail[]",
        );
        let Uncast { operand, types } = uncast(&keys);
        assert!(matches!(operand, [only] if is_keys(only)));
        assert_eq!(types, ["text[]", "character varying(3)[]", "app.mail[]"]);
        let sum = parse("((t.a)::bigint + t.b)");
        assert!(uncast(&sum).types.is_empty());
        assert_eq!(unqualified(&sum), "((a)::bigint + b)");
    }
}
