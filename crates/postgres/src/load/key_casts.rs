//! Finds the conversions that a group's query applies to its keys. Pure.
//!
//! This reads tokens, not a syntax tree, and only proposes candidates: PostgreSQL evaluates them. They consist of
//! casts, literals and built-in functions, so that no row of a table can make them fail.

use gcache_types::sql_lexer::tokenize;

/// The maximum number of conversions returned per query.
const CASTS_MAX: usize = 16;

/// The maximum number of nested conversions around one use of the keys.
const NESTING_MAX: usize = 8;

/// The maximum number of tokens in a type name, or in the arguments on one side of a key.
const RUN_MAX: usize = 16;

/// Keywords and functions that consume the keys, so that their parentheses are not part of a conversion.
const CONSUMERS: &str = "any all some in unnest values";

/// Keywords after which parentheses only group an expression.
const KEYWORDS: &str = "select where and or not on when then else";

/// Words that continue a type name.
const TYPE_WORDS: &str = "precision varying with without time zone";

/// An expression over `$1`, and the tokens of the query that it stands for.
struct Operand {
    start: usize,
    end: usize,
    sql: String,
}

struct Tokens<'a>(Vec<&'a str>);

/// Returns SQL expressions that convert the one-element array `$1` as `query` converts its keys.
pub(crate) fn key_casts(query: &str) -> Vec<String> {
    let tokens = Tokens::new(query);
    let mut casts = Vec::new();
    for start in (0..tokens.0.len()).filter(|position| tokens.at(*position) == "$1") {
        let array = Operand {
            start,
            end: start + 1,
            sql: "$1".to_owned(),
        };
        let array = tokens.follow(array, &mut casts);
        for element in tokens.elements(&array) {
            tokens.follow(element, &mut casts);
        }
        if casts.len() == CASTS_MAX {
            break;
        }
    }
    casts
}

fn is_one_of(token: &str, words: &str) -> bool {
    words
        .split(' ')
        .any(|word| token.eq_ignore_ascii_case(word))
}

fn is_name(token: &str) -> bool {
    token.starts_with(|c: char| c.is_alphabetic() || c == '_' || c == '"')
}

fn is_constant(token: &str) -> bool {
    token == "," || token.starts_with(|c: char| c.is_ascii_digit() || c == '\'')
}

impl<'a> Tokens<'a> {
    fn new(query: &'a str) -> Self {
        Self(tokenize(query).iter().map(|token| token.text).collect())
    }

    /// The token at an index; empty beyond the end.
    fn at(&self, index: usize) -> &'a str {
        self.0.get(index).copied().unwrap_or_default()
    }

    /// The token `distance` positions before `index`; empty before the start.
    fn before(&self, index: usize, distance: usize) -> &'a str {
        index
            .checked_sub(distance)
            .map_or("", |index| self.at(index))
    }

    /// Whether the token at `index` is inside a `CASE`, where a conversion may not run for every key.
    fn is_conditional(&self, index: usize) -> bool {
        let count = |word: &str| {
            self.0[..index]
                .iter()
                .filter(|token| token.eq_ignore_ascii_case(word))
                .count()
        };
        count("case") > count("end")
    }

    /// Collects the conversions around `operand`, and returns the outermost.
    fn follow(&self, mut operand: Operand, casts: &mut Vec<String>) -> Operand {
        if self.is_conditional(operand.start) {
            return operand;
        }
        for _ in 0..NESTING_MAX {
            let Some(outer) = self.cast(&operand).or_else(|| self.call(&operand)) else {
                break;
            };
            if outer.sql != operand.sql && casts.len() < CASTS_MAX && !casts.contains(&outer.sql) {
                casts.push(outer.sql.clone());
            }
            operand = outer;
        }
        operand
    }

    /// `operand::type` or `CAST(operand AS type)`.
    fn cast(&self, operand: &Operand) -> Option<Operand> {
        let is_cast_call = is_one_of(self.before(operand.start, 2), "cast")
            && self.before(operand.start, 1) == "("
            && is_one_of(self.at(operand.end), "as");
        if !is_cast_call && self.at(operand.end) != "::" {
            return None;
        }
        let first = operand.end + 1;
        let end = self.type_end(first)?;
        let parentheses = usize::from(is_cast_call);
        Some(Operand {
            start: operand.start - 2 * parentheses,
            end: end + parentheses,
            sql: format!("({})::{}", operand.sql, self.0[first..end].join(" ")),
        })
    }

    /// The end of the type name that starts at `first`.
    fn type_end(&self, first: usize) -> Option<usize> {
        let mut end = is_name(self.at(first)).then_some(first + 1)?;
        while end < first + RUN_MAX {
            end += match self.at(end) {
                "." if is_name(self.at(end + 1)) => 2,
                "[" if self.at(end + 1) == "]" => 2,
                "(" => self.closing(end + 1)? + 1 - end,
                word if is_one_of(word, TYPE_WORDS) => 1,
                _ => break,
            };
        }
        Some(end)
    }

    /// The closing parenthesis at or after `from`, if there are only constants before it.
    fn closing(&self, from: usize) -> Option<usize> {
        let close = (from..from + RUN_MAX).find(|position| !is_constant(self.at(*position)))?;
        (self.at(close) == ")").then_some(close)
    }

    /// `(operand)`, or a function of `operand` and constants.
    fn call(&self, operand: &Operand) -> Option<Operand> {
        let mut left = (0..operand.start).rev().take(RUN_MAX);
        let open = left.find(|position| !is_constant(self.at(*position)))?;
        let (close, name) = (self.closing(operand.end)?, self.before(open, 1));
        if self.at(open) != "(" || is_one_of(name, CONSUMERS) {
            return None;
        }
        let (start, sql) = if is_name(name) && !is_one_of(name, KEYWORDS) {
            let is_qualified = self.before(open, 2) == ".";
            if is_qualified && !is_one_of(self.before(open, 3), "pg_catalog") {
                return None;
            }
            let before = self.0[open + 1..operand.start].join(" ");
            let after = self.0[operand.end..close].join(" ");
            let sql = format!("pg_catalog.{name}({before}{}{after})", operand.sql);
            (open - if is_qualified { 3 } else { 1 }, sql)
        } else {
            (open, operand.sql.clone())
        };
        let end = close + 1;
        Some(Operand { start, end, sql })
    }

    /// If `array` is the argument of `unnest`: that call, and each use of its alias.
    fn elements(&self, array: &Operand) -> Vec<Operand> {
        if !is_one_of(self.before(array.start, 2), "unnest") || self.at(array.end) != ")" {
            return Vec::new();
        }
        let element = |start, end| Operand {
            start,
            end,
            sql: format!("({})[1]", array.sql),
        };
        let mut declared = array.end + 1;
        let mut elements = vec![element(array.start - 2, declared)];
        while is_one_of(self.at(declared), "with ordinality as") {
            declared += 1;
        }
        let table = self.at(declared);
        if self.at(declared + 1) == "(" {
            declared += 2;
        }
        let column = self.at(declared);
        let is_use = |position: &usize| {
            *position != declared && self.at(*position).eq_ignore_ascii_case(column)
        };
        for position in (0..self.0.len()).filter(is_use) {
            if !is_name(column) || elements.len() > CASTS_MAX {
                break;
            }
            if self.before(position, 1) != "." {
                elements.push(element(position, position + 1));
            } else if self.before(position, 2).eq_ignore_ascii_case(table) {
                elements.push(element(position - 2, position + 1));
            }
        }
        elements
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conversions_of_keys_are_found_and_those_of_columns_are_not() {
        let cases: [(&str, &[&str]); 10] = [
            ("SELECT id, v::int FROM a WHERE id = ANY($1)", &[]),
            ("-- $1::int[]\nSELECT '$1::date', f(v, $1) FROM a", &[]),
            ("id = ANY($1::s.\"D\"[]) AND x", &["($1)::s . \"D\" [ ]"]),
            (
                "n = ANY(cast($1 as numeric(4,1)[]))",
                &["($1)::numeric ( 4 , 1 ) [ ]"],
            ),
            (
                "FROM unnest($1) k JOIN t ON b = decode(k, 'hex') AND t.k::int > 0",
                &["pg_catalog.decode(($1)[1], 'hex')"],
            ),
            (
                "FROM unnest($1) WITH ORDINALITY AS u (x, n) WHERE (u.x)::int = id",
                &["(($1)[1])::int"],
            ),
            ("id IN (SELECT unnest($1)::int)", &["(($1)[1])::int"]),
            ("SELECT k, app.lookup(k)::int FROM unnest($1) k", &[]),
            (
                "FROM unnest($1) k WHERE id = CASE WHEN k < 9 THEN k::int END",
                &[],
            ),
            ("CAST($1 AS 'unclosed", &[]),
        ];
        for (query, expected) in cases {
            assert_eq!(key_casts(query), expected, "{query}");
        }
    }
}
