//! Finds the parts of `WHERE` and `ON` that can be evaluated on a row of one table alone. Pure.

use std::collections::BTreeSet;
use std::ops;

use pg_query::protobuf::{BoolExprType, Node, ParseResult};
use pg_query::{DeparseOptions, NodeEnum};

use super::narrow::Fact;
use super::scope::{Operand, Scope};
use super::{Refusal, Walker};

/// The limit of conjuncts per statement. Ignoring one is always sound.
const MAX_CONJUNCTS: usize = 64;

/// The limit of a conjunct's nodes, which also limits the recursion in printing it.
const MAX_CONJUNCT_STEPS: usize = 256;

/// A condition that a row of the occurrence must satisfy to affect the result.
#[derive(Debug)]
pub struct Conjunct {
    /// An index into [`Analysis::reads`](super::Analysis::reads).
    pub occurrence: usize,
    /// The indexes of the columns that it reads.
    pub columns: BTreeSet<usize>,
    /// The name with which it qualifies columns, if it does.
    pub qualifier: Option<String>,
    /// The condition as an SQL expression.
    pub sql: String,
}

/// A column of a table in the current query's own `FROM`.
pub(super) struct Reference {
    occurrence: usize,
    column: usize,
    qualifier: Option<String>,
}

/// What holds wherever a clause is true.
#[derive(Default)]
pub(super) struct Clause {
    pub(super) facts: Vec<Fact>,
    conjuncts: Vec<Conjunct>,
}

impl Walker<'_> {
    /// Walks `WHERE` or `ON`.
    pub(super) fn clause<'t>(
        &mut self,
        node: Option<&'t NodeEnum>,
        scope: &Scope<'t>,
    ) -> Result<Clause, Refusal> {
        let mut clause = Clause::default();
        if let Some(NodeEnum::BoolExpr(it)) = node
            && it.boolop() == BoolExprType::AndExpr
        {
            for arm in &it.args {
                let Clause { facts, conjuncts } = self.clause(arm.node.as_ref(), scope)?;
                clause.facts.extend(facts);
                clause.conjuncts.extend(conjuncts);
            }
            return Ok(clause);
        }
        let (first, steps) = (self.references.len(), self.steps);
        clause.facts = self.condition(node, scope)?;
        let references = self.references.split_off(first);
        if self.steps - steps <= MAX_CONJUNCT_STEPS && self.printed < MAX_CONJUNCTS {
            (clause.conjuncts).extend(node.and_then(|node| self.conjunct(node, references)));
        }
        Ok(clause)
    }

    /// Keeps what the clause says about these occurrences.
    pub(super) fn keep(&mut self, mut clause: Clause, occurrences: &ops::Range<usize>) {
        (clause.conjuncts).retain(|it| occurrences.contains(&it.occurrence));
        self.conjuncts.extend(clause.conjuncts);
        self.restrict(clause.facts, occurrences);
    }

    /// Ignores later conjuncts of these occurrences.
    pub(super) fn exclude(&mut self, occurrences: ops::Range<usize>) {
        self.depths[occurrences].fill(None);
    }

    pub(super) fn note_reference(&mut self, parts: &[&str], scope: &Scope<'_>) {
        let reference = match (scope.column(parts), parts) {
            (
                Some(Operand::Column {
                    occurrence, column, ..
                }),
                [qualifier @ .., _],
            ) if qualifier.len() <= 1 && self.depths.get(occurrence) == Some(&Some(self.depth)) => {
                Some(Reference {
                    occurrence,
                    column,
                    qualifier: qualifier.first().map(|it| (*it).to_owned()),
                })
            }
            _ => None,
        };
        self.references.push(reference);
    }

    fn conjunct(
        &mut self,
        node: &NodeEnum,
        references: Vec<Option<Reference>>,
    ) -> Option<Conjunct> {
        let references: Vec<Reference> = references.into_iter().collect::<Option<_>>()?;
        let occurrence = references.first()?.occurrence;
        if references.iter().any(|it| it.occurrence != occurrence) {
            return None;
        }
        self.printed += 1;
        Some(Conjunct {
            occurrence,
            columns: references.iter().map(|it| it.column).collect(),
            qualifier: references.into_iter().find_map(|it| it.qualifier),
            sql: print(node)?,
        })
    }
}

/// The SQL of a condition, if it parses to the same tree again.
fn print(condition: &NodeEnum) -> Option<String> {
    const PREFIX: &str = "SELECT WHERE ";
    let mut tree = pg_query::parse(&format!("{PREFIX}true"), 0).ok()?.protobuf;
    *where_clause(&mut tree)? = Node {
        node: Some(condition.clone()),
    };
    let sql = pg_query::deparse(&tree, DeparseOptions::default()).ok()?;
    let mut parsed = pg_query::parse(&sql, 0).ok()?.protobuf;
    let is_same = without_locations(where_clause(&mut parsed)?.node.as_ref()?)
        == without_locations(condition);
    (sql.strip_prefix(PREFIX).filter(|_| is_same)).map(str::to_owned)
}

fn where_clause(tree: &mut ParseResult) -> Option<&mut Node> {
    match tree.stmts.first_mut()?.stmt.as_mut()?.node.as_mut()? {
        NodeEnum::SelectStmt(query) => query.where_clause.as_deref_mut(),
        _ => None,
    }
}

/// The tree has no comparison that ignores offsets in the text. This format has a line for each field.
fn without_locations(node: &NodeEnum) -> String {
    let is_location = |line: &str| {
        let name = line.split(':').next().unwrap_or_default();
        ["location", "list_start", "list_end"]
            .iter()
            .any(|it| name.ends_with(it))
    };
    let text = format!("{node:#?}");
    (text
        .lines()
        .filter(|line| !is_location(line))
        .map(str::trim_start))
    .collect()
}

#[cfg(test)]
mod tests {
    use crate::dependencies::derive::{Relation, Symbols, derive};
    use crate::{ParameterType, ValueType};

    /// The conjuncts of a statement over `t (a, b)` and `u (c, d)`, each after the number of its occurrence.
    fn conjuncts(from: &str) -> String {
        let table = |name: &str, columns: [&str; 2]| Relation {
            schema: "public".into(),
            name: name.into(),
            is_visible: true,
            columns: columns.map(|it| (it.into(), ValueType::Integer)).into(),
            types: columns.map(|it| (it.into(), 23)).into(),
            ..Relation::default()
        };
        let tables = [table("t", ["a", "b"]), table("u", ["c", "d"])];
        let parameters = [ParameterType {
            element: ValueType::Integer,
            is_array: false,
        }];
        let sql = format!("SELECT FROM {from}");
        let analysis = derive(&sql, &parameters, &tables, &Symbols::default()).unwrap();
        let found = analysis.conjuncts.iter();
        let found: Vec<_> = found
            .map(|it| format!("{}: {}", it.occurrence, it.sql))
            .collect();
        found.join("; ")
    }

    #[test]
    fn a_conjunct_reads_only_parameters_and_one_row_that_no_outer_join_can_replace() {
        for (from, expected) in [
            (
                "t x WHERE x.a > $1 AND (b < 2 OR b IN (3, 4)) AND 1 = 1",
                "0: x.a > $1; 0: b < 2 OR b IN (3, 4)",
            ),
            (
                "t, u WHERE a > c AND (a > 1 OR c > 1) AND d > 1",
                "1: d > 1",
            ),
            (
                "t WHERE a > (SELECT 1) AND t IS NULL AND public.t.a > 1",
                "",
            ),
            (
                "t WHERE EXISTS (SELECT FROM u WHERE c > 1 AND a > 1 AND d > b)",
                "1: c > 1",
            ),
            ("t JOIN u ON a > 1 AND c > 1", "0: a > 1; 1: c > 1"),
            (
                "t LEFT JOIN u ON a > 1 AND c > 1 WHERE b > 1 AND d IS NULL",
                "1: c > 1; 0: b > 1",
            ),
            (
                "t RIGHT JOIN u ON a > 1 AND c > 1 WHERE b IS NULL AND d > 1",
                "0: a > 1; 1: d > 1",
            ),
            (
                "t FULL JOIN u ON a > 1 AND c > 1 WHERE b IS NULL AND d IS NULL",
                "",
            ),
            ("t LEFT JOIN u ON a = c JOIN t z ON d IS NULL", ""),
            ("(SELECT * FROM t LIMIT 1) s WHERE a > 1", ""),
            (
                "(SELECT * FROM t) s, LATERAL (SELECT FROM u WHERE s.a > 1) l",
                "",
            ),
            ("t x (b, a) WHERE a > 1", ""),
        ] {
            assert_eq!(conjuncts(from), expected, "{from}");
        }
    }
}
