//! Reduces SQL to its shape and its values, with a lexer only. Pure.
//!
//! Texts with the same shape and values must have the same result. A literal is therefore a value only where a
//! parameter means the same, and texts whose whitespace matters in unusual ways have no shape.

use std::ops::Range;

use crate::sql_lexer::{Kind, Token, tokenize};

/// Longer text is not examined. This leaves room for the comments and lists of the longest listed statement.
const MAX_TEXT_BYTES: usize = 64 << 10;

/// The tokens after which a literal is a value.
const BEFORE_VALUE: [&str; 11] = [
    "=", "<", ">", "<=", ">=", "<>", "!=", "like", "ilike", "limit", "offset",
];

/// A statement without its values.
#[derive(Debug)]
pub(crate) struct Shape {
    /// The normalized tokens, each followed by NUL. A hole is an empty token.
    pub(crate) text: String,
    pub(super) holes: Vec<Hole>,
}

/// The place of a value, or of an `IN` list of values.
#[derive(Debug)]
pub(super) struct Hole {
    pub(super) values: Vec<Value>,
    pub(super) list: Option<List>,
    /// The bytes of the statement that the hole replaces.
    span: Range<usize>,
}

#[derive(Debug)]
pub(super) struct List {
    is_negated: bool,
    /// The type to which every element is cast.
    pub(super) cast: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Value {
    /// Zero-based.
    Parameter(usize),
    Integer(String),
    Text(String),
}

impl Shape {
    /// Takes time linear in the length of `sql`. `None` if the text is too long or has no shape.
    pub(crate) fn of(sql: &str) -> Option<Self> {
        let tokens = tokens(sql)?;
        let mut shape = Self {
            text: String::with_capacity(2 * sql.len()),
            holes: Vec::new(),
        };
        let mut index = 0;
        while index < tokens.len() {
            let (before, rest) = tokens.split_at(index);
            let Some((values, list, length)) = list(before, rest).or_else(|| scalar(before, rest))
            else {
                shape.push_token(&rest[0]);
                index += 1;
                continue;
            };
            match &list {
                Some(list) => {
                    for token in tokenize(&list.as_array("$1")) {
                        shape.push_token(&token);
                    }
                }
                None => shape.text.push('\0'),
            }
            let span = rest[0].start..rest[length - 1].end();
            shape.holes.push(Hole { values, list, span });
            index += length;
        }
        Some(shape)
    }

    fn push_token(&mut self, token: &Token<'_>) {
        let start = self.text.len();
        self.text.push_str(match token.kind {
            Kind::Parameter => "",
            Kind::Symbol if token.text == "!=" => "<>",
            _ => token.text,
        });
        if token.kind == Kind::Word {
            self.text[start..].make_ascii_lowercase();
        }
        self.text.push('\0');
    }
}

impl List {
    /// The equivalent comparison with an array.
    fn as_array(&self, parameter: &str) -> String {
        let operator = if self.is_negated { "<> ALL" } else { "= ANY" };
        match &self.cast {
            Some(cast) => format!("{operator}({parameter}::{cast}[])"),
            None => format!("{operator}({parameter})"),
        }
    }
}

/// Rewrites `sql` as the statement that matches it with any values. Comments are dropped, since they can hold values.
pub(crate) fn generalize(sql: &str) -> Option<String> {
    let shape = Shape::of(sql)?;
    let mut holes = shape.holes.iter().peekable();
    // For each new parameter, the one of `sql` that it stands for, if any.
    let mut parameters: Vec<Option<usize>> = Vec::new();
    let (mut text, mut end) = (String::new(), 0);
    for token in tokens(sql)? {
        if token.start < end {
            continue;
        }
        let hole = holes.next_if(|hole| hole.span.start == token.start);
        let would_merge =
            hole.is_some_and(|hole| hole.list.is_some() || text.ends_with(char::is_alphanumeric));
        if !text.is_empty() && (token.start > end || would_merge) {
            text.push(' ');
        }
        end = hole.map_or(token.end(), |hole| hole.span.end);
        let Some(hole) = hole else {
            text.push_str(token.text);
            continue;
        };
        let original = match (&hole.list, &hole.values[0]) {
            (None, Value::Parameter(index)) => Some(*index),
            _ => None,
        };
        let index = parameters
            .iter()
            .position(|known| known.is_some() && *known == original);
        let index = index.unwrap_or_else(|| {
            parameters.push(original);
            parameters.len() - 1
        });
        let parameter = format!("${}", index + 1);
        text.push_str(
            &hole
                .list
                .as_ref()
                .map_or(parameter.clone(), |list| list.as_array(&parameter)),
        );
        if sql[end..]
            .starts_with(|next: char| next.is_alphanumeric() || next == '_' || !next.is_ascii())
        {
            text.push(' ');
        }
    }
    Some(text)
}

/// The tokens as PostgreSQL delimits them, without trailing semicolons.
fn tokens(sql: &str) -> Option<Vec<Token<'_>>> {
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
            .filter(|operator| BEFORE_VALUE[..6].contains(operator))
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

fn is_number(token: &Token<'_>) -> bool {
    token.kind == Kind::Word
        && token
            .text
            .starts_with(|first: char| first.is_ascii_digit() || first == '.')
}

fn is_literal(token: &Token<'_>) -> bool {
    token.kind == Kind::Literal || is_number(token)
}

fn parameter_index(token: &Token<'_>) -> Option<usize> {
    usize::from(token.text[1..].parse::<u16>().ok()?).checked_sub(1)
}

/// The parameter, integer or plain string at the start of `tokens`, and its length in tokens.
fn value(tokens: &[Token<'_>]) -> Option<(Value, usize)> {
    let is_integer = |token: &Token<'_>| token.text.bytes().all(|byte| byte.is_ascii_digit());
    Some(match tokens {
        [token, ..] if token.kind == Kind::Parameter => {
            (Value::Parameter(parameter_index(token)?), 1)
        }
        [token, ..] if is_integer(token) => (Value::Integer(token.text.to_owned()), 1),
        [sign, digits, ..] if sign.is("-") && is_integer(digits) => {
            (Value::Integer(format!("-{}", digits.text)), 2)
        }
        _ => {
            let text = tokens
                .first()?
                .text
                .strip_prefix('\'')?
                .strip_suffix('\'')?;
            (Value::Text(text.replace("''", "'")), 1)
        }
    })
}

/// The values of a hole, its list syntax, and its length in tokens.
type Found = (Vec<Value>, Option<List>, usize);

fn scalar(before: &[Token<'_>], rest: &[Token<'_>]) -> Option<Found> {
    let (value, length) = value(rest)?;
    let is_text = matches!(value, Value::Text(_));
    let is_compared = match before {
        [.., quantifier, open] if open.is("(") => is_text && quantifier.is_any(&["any", "all"]),
        [.., left, operator] => {
            operator.is_any(&BEFORE_VALUE)
                && (!is_literal(left) || operator.is_any(&["limit", "offset"]))
        }
        _ => false,
    };
    // As an operand, a literal can have another type than a parameter. An interval's fields affect only a literal.
    let is_whole = match &rest[length..] {
        [cast, name, ..] if cast.is("::") => {
            is_text && name.kind == Kind::Word && !name.is_any(&["interval", "pg_catalog"])
        }
        [next, ..] => next.kind == Kind::Word && !is_number(next) || next.is_any(&[")", ","]),
        [] => true,
    };
    (matches!(value, Value::Parameter(_)) || is_compared && is_whole)
        .then(|| (vec![value], None, length))
}

fn list(before: &[Token<'_>], rest: &[Token<'_>]) -> Option<Found> {
    let is_negated = rest[0].is("not");
    let mut index = usize::from(is_negated) + 2;
    let [.., keyword, open] = rest.get(..index)? else {
        return None;
    };
    let left = before.last()?;
    if !keyword.is("in") || !open.is("(") || is_literal(left) || left.is_any(&["not", "."]) {
        return None;
    }
    let (mut values, mut common_cast) = (Vec::new(), None);
    loop {
        let (value, length) = value(&rest[index..])?;
        index += length;
        let cast = match &rest[index..] {
            [cast, name, ..] if cast.is("::") && name.kind == Kind::Word && length == 1 => {
                Some(name.identifier()?)
            }
            _ => None,
        };
        index += 2 * usize::from(cast.is_some()) + 1;
        if values.is_empty() {
            common_cast = cast;
        } else if common_cast != cast {
            return None;
        }
        values.push(value);
        match rest.get(index - 1)?.text {
            "," => {}
            ")" => {
                return Some((
                    values,
                    Some(List {
                        is_negated,
                        cast: common_cast,
                    }),
                    index,
                ));
            }
            _ => return None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(sql: &str) -> Option<String> {
        Shape::of(sql).map(|shape| shape.text)
    }

    #[test]
    fn values_become_parameters() {
        for (sql, expected) in [
            (
                "SELECT 1 /* id 7 */ FROM t\nWHERE a=-7 AND 1=0 LIMIT 5 OFFSET 2;",
                "SELECT 1 FROM t WHERE a=$1 AND 1=0 LIMIT $2 OFFSET $3",
            ),
            ("a LIKE'x''y'AND b IN(1,2)", "a LIKE $1 AND b = ANY($2)"),
            (
                "a NOT IN ($2::int4, $3::INT4) OR b = $1 OR c = $1",
                "a <> ALL($1::int4[]) OR b = $2 OR c = $2",
            ),
            (
                "a = 'x'::uuid AND b = ANY('{1}')",
                "a = $1::uuid AND b = ANY($2)",
            ),
        ] {
            assert_eq!(generalize(sql).unwrap(), expected);
            assert_eq!(text(sql), text(expected));
        }
    }

    #[test]
    fn other_literals_belong_to_the_shape() {
        for sql in [
            "a = 1.5",
            "a = 1e-3",
            "a = 0x1f",
            "a = 7 / 2",
            "a = 7::text",
            "a = E'x'",
            "a = x'f'",
            "a = $$x$$",
            "a = '1'::interval hour",
            "a IN (1, NULL)",
            "a IN (1::int2, 2)",
            "f(a => 1)",
            "f(a := 1)",
            "1 NOT IN (1)",
        ] {
            assert_eq!(generalize(sql).unwrap(), sql);
        }
    }

    #[test]
    fn significant_whitespace_and_case_are_kept() {
        for (one, other) in [
            ("x'f'", "x 'f'"),
            ("1.e5", "1. e5"),
            ("1e+5", "1e +5"),
            ("\"A\"", "\"a\""),
            ("n'A'", "n'a'"),
        ] {
            assert_ne!(text(one), text(other));
        }
        for sql in [
            "",
            "a /* b",
            "a = 'b",
            "a = 'b''",
            "'a'\n'b'",
            "U&'a'",
            "a = $0",
            "$1a",
            "a\0",
            &"a ".repeat(40_000),
        ] {
            assert_eq!(text(sql), None, "{sql}");
        }
    }
}
