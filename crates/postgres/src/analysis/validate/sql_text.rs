//! Finds names and clauses in the text of a statement, and rewrites it for EXPLAIN. Pure.

use std::collections::BTreeSet;

use gcache_types::sql_lexer::{Kind, Token, tokenize};

/// An object name as the catalog stores it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Name {
    /// Empty for an unqualified name, which is resolved through the search path.
    pub(crate) schema: String,
    pub(crate) name: String,
}

/// The objects that a statement or a function body names.
#[derive(Debug, Default)]
pub(crate) struct References {
    /// The items of FROM clauses. This includes common table expressions.
    pub(crate) relations: BTreeSet<Name>,
    /// Every name before a parenthesis. This includes some keywords.
    pub(crate) functions: BTreeSet<Name>,
    pub(super) collations: BTreeSet<Name>,
}

/// The clause that one level of parentheses is in.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Clause {
    /// Not a query, such as the arguments of `extract(year FROM t)`.
    Expression,
    From,
    Other,
}

/// Keywords that start a clause other than FROM. `PERFORM` is PL/pgSQL's SELECT.
const CLAUSES: [&str; 9] = [
    "select", "perform", "with", "values", "where", "group", "having", "window", "order",
];

impl References {
    pub(crate) fn parse(sql: &str) -> Self {
        let tokens = tokenize(sql);
        let mut references = Self::default();
        let (mut clause, mut outer) = (Clause::Expression, Vec::new());
        let mut expects_relation = false;
        for (index, token) in tokens.iter().enumerate() {
            let follows = |text| index > 0 && tokens[index - 1].is(text);
            let is_from_item = std::mem::take(&mut expects_relation);
            if token.is("(") {
                outer.push(clause);
                expects_relation = is_from_item;
                clause = if is_from_item {
                    Clause::From
                } else {
                    Clause::Expression
                };
            } else if token.is(")") {
                clause = outer.pop().unwrap_or(Clause::Expression);
            } else if token.is(";") {
                clause = Clause::Expression;
            } else if follows(".") {
                // Part of a qualified name, even if it is spelled like a keyword.
            } else if token.is_any(&CLAUSES) && !tokens.get(index + 1).is_some_and(is_ordinality) {
                clause = Clause::Other;
            } else if token.is_any(&["join", "table"])
                // A PL/pgSQL expression is a query without the word SELECT.
                || (token.is("from")
                    && (clause != Clause::Expression || outer.is_empty())
                    && !follows("distinct"))
            {
                (clause, expects_relation) = (Clause::From, true);
            } else if token.is_any(&[",", "only"]) {
                expects_relation = clause == Clause::From;
            } else if let Some((name, rest)) = qualified_name(&tokens[index..]) {
                if follows("collate") {
                    references.collations.insert(name);
                } else if rest.first().is_some_and(|next| next.is("(")) {
                    references.functions.insert(name);
                } else if is_from_item {
                    references.relations.insert(name);
                }
            }
        }
        references
    }
}

fn is_ordinality(token: &Token<'_>) -> bool {
    token.is("ordinality")
}

/// The name at the start of `tokens`, without its database, and the tokens after it.
fn qualified_name<'t, 'a>(tokens: &'t [Token<'a>]) -> Option<(Name, &'t [Token<'a>])> {
    let (first, mut rest) = tokens.split_first()?;
    let (mut schema, mut name) = (String::new(), first.identifier()?);
    while let [dot, part, after @ ..] = rest
        && dot.is(".")
    {
        schema = std::mem::replace(&mut name, part.identifier()?);
        rest = after;
    }
    Some((Name { schema, name }, rest))
}

/// Whether the statement contains `FOR UPDATE`, `FOR SHARE` or one of their variants.
pub(crate) fn has_locking_clause(sql: &str) -> bool {
    let is_clause =
        |pair: &[Token<'_>]| pair[0].is("for") && pair[1].is_any(&["update", "share", "no", "key"]);
    tokenize(sql).windows(2).any(is_clause)
}

/// Replaces each parameter for whose number `replacement` returns a text.
pub(crate) fn replace_parameters(
    sql: &str,
    mut replacement: impl FnMut(usize) -> Option<String>,
) -> String {
    let (mut result, mut copied) = (String::new(), 0);
    for token in tokenize(sql) {
        if token.kind == Kind::Parameter
            && let Some(text) = token.text[1..].parse().ok().and_then(&mut replacement)
        {
            result.extend([&sql[copied..token.start], &text]);
            copied = token.end();
        }
    }
    result + &sql[copied..]
}

/// Marks every common table expression `NOT MATERIALIZED`, so that the planner can push conditions into it.
pub(super) fn inline_ctes(sql: &str) -> String {
    let tokens = tokenize(sql);
    let (mut result, mut copied) = (String::new(), 0);
    for (index, token) in tokens.iter().enumerate() {
        if !token.is("as") {
            continue;
        }
        let rest = &tokens[index + 1..];
        let is_materialized = rest.first().is_some_and(|next| next.is("materialized"));
        if let [open, first, ..] = &rest[usize::from(is_materialized)..]
            && open.is("(")
            && first.is_any(&["select", "with", "("])
        {
            result.extend([&sql[copied..token.end()], " NOT MATERIALIZED "]);
            copied = open.start;
        }
    }
    result + &sql[copied..]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(names: &BTreeSet<Name>) -> String {
        let names = names
            .iter()
            .map(|object| format!("{}.{}", object.schema, object.name));
        names.collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn only_from_items_count_as_relations() {
        let references = References::parse(
            "SELECT x, extract(year FROM y), (SELECT z, w FROM ONLY A) \
             FROM app.f(x, y) WITH ORDINALITY, \"B\" b, (db.s.c JOIN d ON x IS DISTINCT FROM y AND d.order), e \
             WHERE x IN (y, z) AND 'FROM q' = y COLLATE blind ORDER BY x, y",
        );
        assert_eq!(names(&references.relations), ".B .a .d .e s.c");
        assert_eq!(names(&references.functions), ".extract .in app.f");
        assert_eq!(names(&references.collations), ".blind");
    }

    #[test]
    fn only_real_parameters_are_replaced() {
        let replaced = replace_parameters("a$1 '$1' $10 ANY($1::uuid[]) -- $1", |number| {
            (number == 1).then(|| "(keys)".to_owned())
        });
        assert_eq!(replaced, "a$1 '$1' $10 ANY((keys)::uuid[]) -- $1");
    }

    #[test]
    fn only_common_table_expressions_are_inlined() {
        assert_eq!(
            inline_ctes("a AS (SELECT), b AS MATERIALIZED (select), f() AS (x int), w AS (ORDER"),
            "a AS NOT MATERIALIZED (SELECT), b AS NOT MATERIALIZED (select), f() AS (x int), w AS (ORDER"
        );
    }
}
