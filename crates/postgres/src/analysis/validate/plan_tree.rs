//! The nodes of a plan that `EXPLAIN (VERBOSE, FORMAT JSON)` printed. Pure.

use serde_json::Value;

use super::expression::{conjuncts, is_keys, parse};
use gcache_types::sql_lexer::Token;

/// A plan. It has no nodes if the JSON is not a plan or is nested too deeply.
pub(super) struct PlanTree<'a> {
    /// Each node comes before its descendants.
    pub(super) nodes: Vec<Node<'a>>,
}

pub(super) struct Node<'a> {
    fields: &'a Value,
    /// A position in [`PlanTree::nodes`].
    parent: Option<usize>,
    pub(super) expressions: Vec<Expression<'a>>,
}

/// One text property of a node, or one element of a list such as `Output`.
pub(super) struct Expression<'a> {
    pub(super) field: &'a str,
    pub(super) tokens: Vec<Token<'a>>,
}

impl Expression<'_> {
    pub(super) fn is_condition(&self) -> bool {
        self.field.ends_with("Cond") || self.field.ends_with("Filter")
    }
}

impl<'a> PlanTree<'a> {
    pub(super) fn from_json(explain_output: &'a Value) -> Self {
        let (mut nodes, mut pending) = (Vec::new(), vec![(&explain_output[0]["Plan"], None)]);
        while let Some((fields, parent)) = pending.pop() {
            let Some(properties) = fields.as_object() else {
                continue;
            };
            let children = fields["Plans"].as_array().into_iter().flatten();
            pending.extend(children.rev().map(|child| (child, Some(nodes.len()))));
            let mut expressions = Vec::new();
            for (field, value) in properties {
                let values = value.as_array().map(Vec::as_slice);
                let texts = values.unwrap_or(std::slice::from_ref(value)).iter();
                let parsed = texts.filter_map(Value::as_str).map(parse);
                expressions.extend(parsed.map(|tokens| Expression { field, tokens }));
            }
            nodes.push(Node {
                fields,
                parent,
                expressions,
            });
        }
        Self { nodes }
    }

    /// The node itself, then its ancestors up to the root.
    pub(super) fn path<'t>(&'t self, node: &'t Node<'a>) -> impl Iterator<Item = &'t Node<'a>> {
        std::iter::successors(Some(node), |node| self.nodes.get(node.parent?))
    }

    pub(super) fn expressions(&self) -> impl Iterator<Item = &Expression<'a>> {
        self.nodes.iter().flat_map(|node| &node.expressions)
    }

    /// The aliases of the function scans that take a key array, such as `unnest($1)`.
    pub(super) fn key_aliases(&self) -> Vec<&'a str> {
        let is_source = |node: &&Node<'a>| node.field("Function Call").flatten().any(is_keys);
        let sources = self.nodes.iter().filter(is_source);
        sources.map(|node| node.text("Alias")).collect()
    }

    /// Whether the plan locks rows, which a read-only transaction refuses.
    pub(super) fn locks_rows(&self) -> bool {
        self.nodes.iter().any(|node| node.kind() == "LockRows")
    }

    /// Whether a LIMIT or OFFSET above every join applies to rows that the keys select.
    pub(super) fn limits_final_result(&self) -> bool {
        let is_above_all_joins = |node: &Node<'a>| {
            let inputs =
                |parent: &Node<'a>| parent.children().filter(|child| !is_subplan(child)).count();
            let mut ancestors = self.path(node).skip(1);
            !self.path(node).any(Node::is_subplan)
                && ancestors.all(|ancestor| inputs(ancestor) == 1)
        };
        let users = self.nodes.iter().filter(|node| node.uses_keys());
        let mut above_keys = users.flat_map(|node| self.path(node));
        above_keys.any(|node| node.kind() == "Limit" && is_above_all_joins(node))
    }
}

impl<'a> Node<'a> {
    /// A text property; empty if it is missing.
    pub(super) fn text(&self, field: &str) -> &'a str {
        self.fields[field].as_str().unwrap_or_default()
    }

    pub(super) fn kind(&self) -> &'a str {
        self.text("Node Type")
    }

    pub(super) fn rows(&self) -> f64 {
        self.fields["Plan Rows"].as_f64().unwrap_or_default()
    }

    pub(super) fn total_cost(&self) -> f64 {
        self.fields["Total Cost"].as_f64().unwrap_or_default()
    }

    pub(super) fn is_subplan(&self) -> bool {
        is_subplan(self.fields)
    }

    /// The cost of the subqueries that the node evaluates, assuming that a correlated one runs for each output row.
    pub(super) fn subplan_cost(&self) -> f64 {
        let cost = |child: &Value| {
            let once = child["Total Cost"].as_f64().unwrap_or_default();
            match child["Parent Relationship"].as_str() {
                Some("InitPlan") => once,
                Some("SubPlan") => once * self.rows(),
                _ => 0.0,
            }
        };
        self.children().map(cost).sum()
    }

    /// The expressions of one property.
    pub(super) fn field(&self, field: &str) -> impl Iterator<Item = &[Token<'a>]> {
        let matching = self
            .expressions
            .iter()
            .filter(move |expression| expression.field == field);
        matching.map(|expression| expression.tokens.as_slice())
    }

    /// The conditions that every row of the node meets.
    pub(super) fn conjuncts(&self) -> impl Iterator<Item = &[Token<'a>]> {
        let conditions = self
            .expressions
            .iter()
            .filter(|expression| expression.is_condition());
        conditions.flat_map(|expression| conjuncts(&expression.tokens))
    }

    fn uses_keys(&self) -> bool {
        let mut tokens = self
            .expressions
            .iter()
            .flat_map(|expression| &expression.tokens);
        tokens.any(is_keys)
    }

    fn children(&self) -> impl Iterator<Item = &'a Value> {
        self.fields["Plans"].as_array().into_iter().flatten()
    }
}

fn is_subplan(fields: &Value) -> bool {
    let relationship = fields["Parent Relationship"].as_str();
    matches!(relationship, Some("InitPlan" | "SubPlan"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn over(kind: &str, children: &[Value]) -> Value {
        json!({ "Node Type": kind, "Plans": children })
    }

    #[test]
    fn only_a_limit_above_the_keys_and_all_joins_limits_the_result() {
        let keyed =
            || json!({"Filter": "(t.k = ANY (current_setting('gcache.keys'::text, true)))"});
        let limit = |input| over("Limit", &[input]);
        let mut subquery = limit(keyed());
        subquery["Parent Relationship"] = "InitPlan".into();
        let mut view = keyed();
        view["Plans"] = json!([limit(over("Seq Scan", &[]))]);
        for (plan, is_limited) in [
            (over("Subquery Scan", &[limit(keyed())]), true),
            (limit(over("Nested Loop", &[keyed(), keyed()])), true),
            (over("Nested Loop", &[keyed(), limit(keyed())]), false),
            (over("Sort", &[subquery, keyed()]), false),
            (view, false),
        ] {
            let plan = json!([{ "Plan": plan }]);
            let tree = PlanTree::from_json(&plan);
            assert_eq!(tree.limits_final_result(), is_limited, "{plan}");
        }
    }

    #[test]
    fn other_json_has_no_nodes() {
        for json in [
            json!(null),
            json!([]),
            json!({"Plan": 7}),
            json!([{"Plan": 7}]),
        ] {
            assert!(PlanTree::from_json(&json).nodes.is_empty(), "{json}");
        }
    }
}
