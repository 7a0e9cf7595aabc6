//! The tables that a plan reads, and how many rows it examines regardless of the keys. Pure.

use std::collections::BTreeSet;

use super::expression::{as_column, columns, equality, is_keys, uncast, unqualified};
use super::plan_tree::{Node, PlanTree};
use gcache_types::sql_lexer::{Kind, Token};

/// Settings under which the cost of a scan is the number of rows and index entries that it examines, and under which a
/// join uses an index if one exists.
pub(super) const SETTINGS: &[&str] = &[
    "seq_page_cost = 0",
    "random_page_cost = 0",
    "cpu_operator_cost = 0",
    "cpu_tuple_cost = 1",
    "cpu_index_tuple_cost = 1",
    "enable_seqscan = on",
    "enable_hashjoin = off",
    "enable_mergejoin = off",
];

/// With this ratio N, an index lookup is inefficient if it examines more than N entries per returned row and more than
/// 1/N of the table's rows. The key is then not a leading column of the index.
const POOR_LOOKUP_RATIO: f64 = 10.0;

/// Scans up to this cost are ignored: the planner assumes ten keys, so an index lookup costs up to twenty rows.
const TRIVIAL_ROWS: f64 = 25.0;

/// The schema and name of each table that the plan reads.
pub(super) fn relations<'a>(plan: &PlanTree<'a>) -> BTreeSet<(&'a str, &'a str)> {
    let scans = plan.nodes.iter().filter_map(relation);
    scans.collect()
}

/// The schema and name of the table that a node reads.
pub(super) fn relation<'a>(node: &Node<'a>) -> Option<(&'a str, &'a str)> {
    let table = node.text("Relation Name");
    (!table.is_empty()).then(|| (node.text("Schema"), table))
}

/// Estimates how many of `table_rows` a scan examines needlessly: zero if the key narrows it. The plan must have been
/// made with [`SETTINGS`].
pub(super) fn wasted_rows<'a>(plan: &PlanTree<'a>, scan: &Node<'a>, table_rows: f64) -> f64 {
    let limits = plan.path(scan).filter(|node| node.kind() == "Limit");
    let cost = scan.total_cost() - scan.subplan_cost();
    let examined = limits.map(Node::total_cost).fold(cost, f64::min);
    let alias = scan.text("Alias");
    let mut lookups = scan.field("Index Cond").chain(scan.field("Recheck Cond"));
    let is_narrowed = lookups.any(|condition| varies(condition, alias))
        && (examined <= scan.rows() * POOR_LOOKUP_RATIO
            || examined <= table_rows / POOR_LOOKUP_RATIO);
    if is_narrowed || examined <= TRIVIAL_ROWS {
        0.0
    } else {
        examined.min(table_rows)
    }
}

/// Whether an expression depends on the keys, a subquery or a table other than `alias`.
fn varies(tokens: &[Token<'_>], alias: &str) -> bool {
    let is_input =
        |token: &Token<'_>| token.kind == Kind::Parameter || token.is_any(&["InitPlan", "SubPlan"]);
    tokens.iter().any(is_input) || columns(tokens).iter().any(|column| column.alias != alias)
}

/// A column or expression that a scan would need an index on.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Operand {
    /// In `CREATE INDEX` syntax.
    pub(super) sql: String,
    /// Set if the operand is a column, with or without a cast.
    pub(super) column: Option<String>,
    pub(super) is_cast: bool,
}

/// The expressions of a scanned table that are compared with the keys or, failing that, with the nearest joined table.
pub(super) fn compared_operands<'a>(plan: &PlanTree<'a>, scan: &Node<'a>) -> Vec<Operand> {
    let scan_alias = scan.text("Alias");
    // A join names a partitioned table `t`, and the scans of its partitions `t_1`, `t_2` and so on.
    let is_partition = plan.path(scan).any(|node| node.kind().ends_with("Append"));
    let parent = scan_alias.rsplit_once('_').filter(|_| is_partition);
    let is_scan_alias =
        |alias: &str| alias == scan_alias || parent.is_some_and(|(parent, _)| alias == parent);
    let key_aliases = plan.key_aliases();
    let (mut by_key, mut by_join) = (Vec::new(), Vec::new());
    for node in plan.path(scan) {
        let is_nearest_join = by_join.is_empty();
        let sides = node.conjuncts().filter_map(equality);
        for [side, other] in sides.flat_map(|[left, right]| [[left, right], [right, left]]) {
            let (inputs, others) = (columns(side), columns(other));
            let is_indexable = !inputs.is_empty()
                && inputs.iter().all(|column| is_scan_alias(&column.alias))
                && !side.iter().any(|token| is_keys(token) || token.is("ANY"))
                && !others.iter().any(|column| is_scan_alias(&column.alias));
            let is_key = other.iter().any(is_keys)
                || others
                    .iter()
                    .any(|column| key_aliases.contains(&&*column.alias));
            if is_indexable && is_key {
                by_key.push(operand(side));
            } else if is_indexable && is_nearest_join && varies(other, scan_alias) {
                by_join.push(operand(side));
            }
        }
    }
    let mut candidates = if by_key.is_empty() { by_join } else { by_key };
    candidates.sort_by_key(|candidate| candidate.is_cast);
    let mut operands: Vec<Operand> = Vec::new();
    for candidate in candidates {
        let is_repeated = |existing: &Operand| {
            existing.sql == candidate.sql
                || (existing.column.is_some() && existing.column == candidate.column)
        };
        if !operands.iter().any(is_repeated) {
            operands.push(candidate);
        }
    }
    operands
}

fn operand(tokens: &[Token<'_>]) -> Operand {
    let inner = uncast(tokens);
    let column = as_column(inner.operand).map(|column| column.name);
    let is_cast = column.is_some() && !inner.types.is_empty();
    let sql = match &column {
        Some(name) if !is_cast => quote(name),
        _ => format!("({})", unqualified(tokens)),
    };
    Operand {
        sql,
        column,
        is_cast,
    }
}

pub(super) fn quote(identifier: &str) -> String {
    format!("\"{}\"", identifier.replace('"', "\"\""))
}
