//! Masks the private literals in the SQL that reports show. Pure.

use crate::Statements;
use crate::matching::shape::literals::{Outline, has_many_digits, has_private_literals};
use crate::matching::shape::{Generality, generalize, is_number, tokens};
use gcache_types::sql_lexer::Kind;

/// The generalization of `sql` with `?` for each private number, also one in a string. `None` if it has none.
pub fn mask_numbers(sql: &str) -> Option<String> {
    let sql = generalize(sql, Generality::Widest)?;
    let tokens = tokens(&sql)?;
    let (outline, mut masked, mut end) = (Outline::new(&tokens), String::new(), 0);
    for (index, token) in tokens.iter().enumerate() {
        if outline.is_private(index) && (is_number(token) || has_many_digits(token.text)) {
            // The spaces keep it apart from an operator.
            masked.extend([&sql[end..token.start], " ? "]);
            end = token.end();
        }
    }
    (end > 0).then(|| masked + &sql[end..])
}

/// The SQL that the proxy reports: generalized, and with `?` for each literal if one of them is private.
pub fn reported_sql(sql: &str) -> String {
    let sql = generalize(sql, Generality::Widest).unwrap_or_default();
    let Some(tokens) = tokens(&sql).filter(|it| has_private_literals(it)) else {
        return sql;
    };
    let (mut masked, mut end) = (String::new(), 0);
    for token in tokens
        .iter()
        .filter(|it| it.kind == Kind::Literal || is_number(it))
    {
        masked.extend([&sql[end..token.start], " ? "]);
        end = token.end();
    }
    masked + &sql[end..]
}

/// Masks the private numbers in the SQL of a client's report, unless the group lists that statement.
pub fn mask_reported(sql: &mut String, known: Option<&Statements>) {
    let is_listed = |it: &Statements| it.name_of(sql).is_some_and(|name| !it.is_learned(name));
    if let Some(masked) = mask_numbers(sql).filter(|_| !known.is_some_and(is_listed)) {
        *sql = masked;
    }
}
