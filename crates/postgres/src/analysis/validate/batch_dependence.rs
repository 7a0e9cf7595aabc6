//! Decides whether a query's result for one key can depend on the other keys in `$1`. Pure.
//!
//! PostgreSQL plans `SELECT * FROM (query) q WHERE q.key = one_key`, and pushes that condition down only where this
//! preserves the result: through joins and through grouping or windows by the key, but not through a LIMIT. If the
//! condition reaches every plan node that uses `$1`, each use merely tests that `one_key` is in the array, so the other
//! keys cannot matter. Any other query is treated as dependent.

use std::collections::BTreeSet;

use super::expression::{
    KEYS, ONE_KEY, Uncast, argument, as_column, columns, equality, is_keys, is_same, placeholder,
    uncast,
};
use super::plan_tree::{Node, PlanTree};
use super::sql_text::{inline_ctes, replace_parameters};
use gcache_types::sql_lexer::Token;

/// The reason if `$1` is used in an unknown way.
pub(super) const OPAQUE_USE: &str = "the query uses $1 other than in `= ANY($1)` or `unnest($1)`";

/// Settings that keep the conditions of a scan in one plan node.
pub(super) const SETTINGS: &[&str] = &[
    "enable_bitmapscan = off",
    "enable_indexscan = off",
    "enable_seqscan = on",
];

/// The statement that is planned to detect batch dependence.
pub(super) struct Probe {
    pub(super) statement: String,
    /// The number of times that the query names `$1`.
    uses: usize,
}

impl Probe {
    /// `key_type` is the name of the built-in type of one key.
    pub(super) fn new(query: &str, key_type: &str) -> Self {
        let mut uses = 0;
        let query = replace_parameters(&inline_ctes(query), |_| {
            uses += 1;
            let array = format!("{key_type}[]");
            Some(placeholder(&format!("{KEYS}{uses}"), &array))
        });
        let key = placeholder(ONE_KEY, key_type);
        let statement = format!("SELECT * FROM (\n{query}\n) AS q (k, v) WHERE q.k = {key}");
        Self { statement, uses }
    }

    /// Returns why the result can depend on the batch, or `None` if `plan` proves that it does not.
    pub(super) fn dependence(&self, plan: &PlanTree<'_>) -> Option<&'static str> {
        // No rows for any key, as when row-level security hides a table.
        if matches!(&plan.nodes[..], [only] if only.text("One-Time Filter") == "false") {
            return None;
        }
        let reason = plan.nodes.iter().find_map(|node| check_node(plan, node));
        // EXPLAIN omits some expressions, such as LIMIT counts and VALUES lists.
        let tokens = plan.expressions().flat_map(|expression| &expression.tokens);
        let seen: BTreeSet<&str> = tokens
            .filter(|token| is_keys(token))
            .map(|token| token.text)
            .collect();
        reason.or((seen.len() != self.uses).then_some(OPAQUE_USE))
    }
}

fn check_node<'a>(plan: &PlanTree<'a>, node: &Node<'a>) -> Option<&'static str> {
    let has_keys = |tokens: &[Token<'_>]| tokens.iter().any(is_keys);
    for conjunct in node.conjuncts().filter(|tokens| has_keys(tokens)) {
        let Some(member) = membership_operand(conjunct) else {
            return Some(OPAQUE_USE);
        };
        let is_member = |candidate: &Uncast<'_, '_>| {
            is_same(candidate.operand, member.operand) && candidate.types == member.types
        };
        if !pinned(node).iter().any(is_member) {
            return Some(pushdown_barrier(plan, node));
        }
    }
    let others = node
        .expressions
        .iter()
        .filter(|expression| !expression.is_condition());
    let mut uses = others.filter(|expression| has_keys(&expression.tokens));
    uses.find_map(|expression| {
        let Some(types) = argument("unnest", &expression.tokens).and_then(key_array_types) else {
            return Some(OPAQUE_USE);
        };
        check_unnest(plan, node).or_else(|| {
            let is_converted = types.first().is_some_and(|first| first == "text[]")
                && !types.iter().all(|name| is_text(name));
            is_converted.then_some("two spellings of a key in `unnest($1)` can return the same row")
        })
    })
}

/// Checks that the node that evaluates `unnest($1)` yields only the single key.
fn check_unnest<'a>(plan: &PlanTree<'a>, node: &Node<'a>) -> Option<&'static str> {
    let scan = match node.kind() {
        "Function Scan" => Some(node),
        // `SELECT unnest($1)`, whose conditions are in the Subquery Scan above it.
        "ProjectSet" if node.field("Output").count() == 1 => plan.path(node).nth(1),
        _ => return Some(OPAQUE_USE),
    };
    let mut exact = scan
        .into_iter()
        .flat_map(pinned)
        .filter(|candidate| candidate.types.is_empty());
    let Some(key) = exact.find_map(|candidate| as_column(candidate.operand)) else {
        return Some(pushdown_barrier(plan, node));
    };
    let mut used = plan
        .expressions()
        .flat_map(|expression| columns(&expression.tokens));
    used.any(|column| column.alias == key.alias && column != key)
        .then_some("WITH ORDINALITY numbers the keys of a batch")
}

/// Whether the type is an array of unbounded text.
pub(super) fn is_text(array_type: &str) -> bool {
    matches!(array_type, "text[]" | "character varying[]")
}

/// The types that a key array is cast to, if the expression is only a key array with optional casts.
fn key_array_types(tokens: &[Token<'_>]) -> Option<Vec<String>> {
    let Uncast { operand, types } = uncast(tokens);
    matches!(operand, [only] if is_keys(only)).then_some(types)
}

/// The `x` of `x = ANY($1)`.
fn membership_operand<'t, 'a>(condition: &'t [Token<'a>]) -> Option<Uncast<'t, 'a>> {
    let [left, right] = equality(condition)?;
    key_array_types(argument("ANY", right)?)?;
    (!left.iter().any(is_keys)).then(|| with_lossy_casts(left))
}

/// The expressions that the node compares with the single key.
fn pinned<'t, 'a>(node: &'t Node<'a>) -> Vec<Uncast<'t, 'a>> {
    let is_key =
        |side: &[Token<'_>]| matches!(uncast(side).operand, [only] if only.text == ONE_KEY);
    let mut pinned = Vec::new();
    for [left, right] in node.conjuncts().filter_map(equality) {
        if is_key(left) {
            pinned.push(with_lossy_casts(right));
        } else if is_key(right) {
            pinned.push(with_lossy_casts(left));
        }
    }
    pinned
}

/// Keeps the casts that can turn one key into another, such as `varchar(3)` or `date`.
fn with_lossy_casts<'t, 'a>(tokens: &'t [Token<'a>]) -> Uncast<'t, 'a> {
    // An integer cast rounds only fractions, and no integer key has one.
    const EXACT: [&str; 6] = [
        "text",
        "character varying",
        "numeric",
        "bigint",
        "integer",
        "smallint",
    ];
    let mut expression = uncast(tokens);
    expression
        .types
        .retain(|name| !EXACT.contains(&name.as_str()));
    expression
}

/// Returns the most likely reason why the single-key predicate was not pushed down to `node`.
fn pushdown_barrier<'a>(plan: &PlanTree<'a>, node: &Node<'a>) -> &'static str {
    // The outermost obstacle blocks the pushdown first.
    let reasons = plan.path(node).filter_map(|node| match node.kind() {
        _ if node.is_subplan() => Some("a subquery reads the rows of all keys"),
        "Limit" => Some("a LIMIT or OFFSET applies to the rows of all keys"),
        "WindowAgg" => Some("a window function is not partitioned by the key"),
        "Aggregate" | "Group" | "Unique" | "SetOp" => {
            Some("an aggregate, DISTINCT or EXCEPT combines the rows of several keys")
        }
        _ => None,
    });
    let outermost = reasons.last();
    outermost.unwrap_or("the query compares $1 with something other than the key that it returns")
}
