//! Computes how many rows a generic plan can read at most, whatever its arguments are. Pure.
//!
//! The bound rests on the statistics, so a custom plan could not foresee a larger number either.

use std::collections::HashMap;

use serde::Deserialize;
use serde_json::Value;

use crate::sql_lexer::{Kind, Token, tokenize};

/// A row of `plan_bound.sql`.
#[derive(Debug, Deserialize)]
pub(super) struct Table {
    schema: String,
    name: String,
    rows: f64,
    /// Its B-tree and hash indexes, by name.
    indexes: HashMap<String, Index>,
}

#[derive(Debug, Deserialize)]
struct Index {
    is_unique: bool,
    /// Each key column with the share of the rows that has its most common value. An expression has no name.
    columns: Vec<(Option<String>, f64)>,
}

/// The worst case of one execution of a plan node.
#[derive(Clone, Copy)]
struct Bound {
    read: f64,
    returned: f64,
}

impl Bound {
    fn of_scan(rows: f64) -> Self {
        Self {
            read: rows.max(1.0),
            returned: rows.max(1.0),
        }
    }
}

/// The nodes of `EXPLAIN (VERBOSE, FORMAT JSON)`, each before its children.
pub(super) fn nodes(node: &Value) -> Vec<&Value> {
    let descendants = children(node).flat_map(nodes);
    [node].into_iter().chain(descendants).collect()
}

fn children(node: &Value) -> impl Iterator<Item = &Value> {
    node["Plans"].as_array().into_iter().flatten()
}

/// The bound for lists of up to `list_length` elements. It is infinite for a plan with an unknown kind of node.
pub(super) fn max_rows_read(plan: &Value, tables: &[Table], list_length: usize) -> f64 {
    let subplans = nodes(plan)
        .into_iter()
        .filter_map(|it| it["Subplan Name"].as_str());
    let estimator = Estimator {
        tables,
        subplan_names: subplans.collect(),
        list_length: list_length as f64,
    };
    estimator
        .bound(plan, None)
        .map_or(f64::INFINITY, |it| it.read)
}

struct Estimator<'a> {
    tables: &'a [Table],
    /// Before PostgreSQL 17, these name the parameters that subqueries set, as in `InitPlan 1 (returns $0)`.
    subplan_names: String,
    list_length: f64,
}

impl<'a> Estimator<'a> {
    /// `parent_table` is that of the enclosing scan, which a bitmap's nodes do not repeat.
    fn bound(&self, node: &Value, parent_table: Option<&'a Table>) -> Option<Bound> {
        let is_scanned =
            |it: &&Table| node["Schema"] == it.schema && node["Relation Name"] == it.name;
        let table = match node.get("Relation Name") {
            Some(_) => Some(self.tables.iter().find(is_scanned)?),
            None => parent_table,
        };
        let (mut inputs, mut once, mut per_row) = (Vec::new(), 0.0, 0.0);
        for child in children(node) {
            let bound = self.bound(child, table)?;
            match child["Parent Relationship"].as_str()? {
                "InitPlan" => once += bound.read,
                "SubPlan" => per_row += bound.read,
                _ => inputs.push(bound),
            }
        }
        let all = Bound {
            read: inputs.iter().map(|it| it.read).sum(),
            returned: inputs.iter().map(|it| it.returned).sum::<f64>().max(1.0),
        };
        let own = match (node["Node Type"].as_str()?, &inputs[..]) {
            // The NULL arguments of EXPLAIN have pruned partitions.
            _ if node["Subplans Removed"].as_u64() > Some(0) => return None,
            ("Seq Scan", []) => Bound::of_scan(table?.rows),
            ("Index Scan" | "Index Only Scan" | "Bitmap Index Scan", []) => {
                Bound::of_scan(self.index_rows(node, table?))
            }
            (kind @ ("Nested Loop" | "Hash Join" | "Merge Join"), [outer, inner]) => {
                let is_to_one = node["Inner Unique"] == true
                    || matches!(node["Join Type"].as_str(), Some("Semi" | "Anti"));
                let returned = outer.returned * if is_to_one { 1.0 } else { inner.returned };
                if kind == "Nested Loop" {
                    let read = outer.read + outer.returned * inner.read;
                    Bound { read, returned }
                } else {
                    Bound {
                        read: all.read + returned,
                        returned: returned.max(inner.returned),
                    }
                }
            }
            (
                "Aggregate" | "Append" | "Bitmap Heap Scan" | "BitmapAnd" | "BitmapOr" | "Group"
                | "Hash" | "Incremental Sort" | "Limit" | "Materialize" | "Memoize"
                | "Merge Append" | "Result" | "SetOp" | "Sort" | "Subquery Scan" | "Unique"
                | "WindowAgg",
                _,
            ) => all,
            _ => return None,
        };
        Some(Bound {
            read: own.read + once + own.returned * per_row,
            ..own
        })
    }

    /// Only equalities on an index's first columns limit its scan.
    fn index_rows(&self, node: &Value, table: &Table) -> f64 {
        let Some(index) = node["Index Name"]
            .as_str()
            .and_then(|it| table.indexes.get(it))
        else {
            return table.rows;
        };
        let condition = tokenize(node["Index Cond"].as_str().unwrap_or_default());
        let equal: Vec<String> = equal_columns(&condition).collect();
        let prefix = index.columns.iter();
        let prefix =
            prefix.take_while(|(name, _)| name.as_ref().is_some_and(|it| equal.contains(it)));
        let shares: Vec<f64> = prefix.map(|(_, share)| *share).collect();
        let per_value = if index.is_unique && shares.len() == index.columns.len() {
            1.0
        } else {
            table.rows * shares.into_iter().fold(1.0, f64::min)
        };
        let lists = condition.split(|it| it.is("any")).skip(1);
        let rows = lists.fold(per_value, |rows, list| rows * self.elements(list));
        rows.min(table.rows)
    }

    /// The most elements that the array at the start of `tokens` can have.
    fn elements(&self, tokens: &[Token<'_>]) -> f64 {
        match tokens.iter().find(|it| !it.is("(")) {
            Some(it) if it.kind == Kind::Parameter && !self.subplan_names.contains(it.text) => {
                self.list_length
            }
            Some(it) if it.kind == Kind::Literal || it.is("array") => {
                let commas: usize = tokens.iter().map(|it| it.text.matches(',').count()).sum();
                commas as f64 + 1.0
            }
            _ => f64::INFINITY,
        }
    }
}

/// The columns in `t.column = …` and `(t.column)::type = …`.
fn equal_columns<'t>(condition: &'t [Token<'_>]) -> impl Iterator<Item = String> + 't {
    (0..condition.len()).filter_map(|end| match &condition[..=end] {
        [.., dot, column, close, cast, _, equals]
            if close.is(")") && cast.is("::") && equals.is("=") =>
        {
            column.identifier().filter(|_| dot.is("."))
        }
        [.., dot, column, equals] if dot.is(".") && equals.is("=") => column.identifier(),
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn scan(index: &str, condition: &str) -> Value {
        json!({"Node Type": "Index Scan", "Schema": "s", "Relation Name": "t", "Index Name": index,
            "Index Cond": condition, "Parent Relationship": "Outer"})
    }

    fn rows(plan: &Value) -> f64 {
        let table = json!({"schema": "s", "name": "t", "rows": 1e6, "indexes": {
            "key": {"is_unique": true, "columns": [["a", 0.5], ["B", 1e-5]]},
        }});
        max_rows_read(plan, &[serde_json::from_value(table).unwrap()], 3)
    }

    #[test]
    fn a_scan_is_bounded_by_equalities_on_a_prefix_of_its_index() {
        for (index, condition, expected) in [
            ("key", r#"((t.a = $1) AND ((t."B")::text = $2))"#, 1.0),
            ("key", r#"((t.a = $1) AND (t."B" = ANY ($2)))"#, 3.0),
            (
                "key",
                r#"((t.a = $1) AND (t."B" = ANY ('{1,2}'::int[])))"#,
                2.0,
            ),
            (
                "key",
                r#"((t.a = $1) AND (t."B" = ANY (ARRAY[($2)[1]])))"#,
                1.0,
            ),
            ("key", r#"((t.a = $1) AND (t."B" = ANY (other.ids)))"#, 1e6),
            ("key", r#"((t.a = $1) AND (t."B" >= $2))"#, 5e5),
            ("key", r#"(t."B" = $1)"#, 1e6),
            ("key", "", 1e6),
            ("gin", "(t.a = $1)", 1e6),
        ] {
            assert_eq!(rows(&scan(index, condition)), expected, "{condition}");
        }
    }

    #[test]
    fn loops_multiply_and_a_limit_or_an_unknown_node_gives_no_bound() {
        let list = scan("key", r#"((t.a = $1) AND (t."B" = ANY ($2)))"#);
        let over =
            |kind: &str, children: &[&Value]| rows(&json!({"Node Type": kind, "Plans": children}));
        let mut subplan = list.clone();
        subplan["Parent Relationship"] = "SubPlan".into();
        assert_eq!(over("Nested Loop", &[&list, &list]), 3.0 + 3.0 * 3.0);
        assert_eq!(over("Result", &[&list, &subplan]), 3.0 + 3.0 * 3.0);
        assert_eq!(over("Limit", &[&scan("key", "")]), 1e6);
        assert_eq!(over("ProjectSet", &[&list]), f64::INFINITY);
        assert_eq!(rows(&Value::Null), f64::INFINITY);
    }
}
