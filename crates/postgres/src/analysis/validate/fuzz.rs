//! Properties of the code that reads statements and query plans.

use serde_json::{Value, json};

use super::batch_dependence::Probe;
use super::plan_tree::PlanTree;
use super::scans::{compared_operands, wasted_rows};
use super::spellings::KeyUsage;
use super::sql_text::{References, has_locking_clause, replace_parameters};
use gcache_types::sql_lexer::tokenize;

pub(crate) fn plan_seeds() -> Vec<Vec<u8>> {
    let keys = "(current_setting('gcache.keys1'::text, true))::text[]";
    let filter = format!(
        "((lower(t.k) = ANY (({keys})::citext[])) AND (t.k = current_setting('gcache.one_key'::text, true)))"
    );
    let scan =
        json!({"Node Type": "Seq Scan", "Alias": "t", "Relation Name": "t", "Filter": filter});
    let call = format!("unnest({keys})");
    let keys = json!({"Node Type": "Function Scan", "Alias": "k", "Function Call": call});
    let join = json!({"Node Type": "Nested Loop", "Plans": [keys, scan]});
    let plan = json!([{"Plan": {"Node Type": "Limit", "Plans": [join]}}]);
    vec![plan.to_string().into()]
}

/// No plan causes a panic, and an empty plan never proves batch independence.
pub(crate) fn query_plan(input: &[u8]) {
    let json: Value = serde_json::from_slice(input).unwrap_or_default();
    let plan = PlanTree::from_json(&json);
    let _ = (plan.limits_final_result(), KeyUsage::from_plan(&plan));
    let dependence = Probe::new("$1", "text").dependence(&plan);
    assert!(dependence.is_some() || !plan.nodes.is_empty());
    for node in &plan.nodes {
        assert!(wasted_rows(&plan, node, 5_000.0) <= 5_000.0);
        let _ = compared_operands(&plan, node);
    }
}

/// Tokens are ordered, non-empty parts of the input, and no statement causes a panic.
pub(crate) fn statement(input: &[u8]) {
    let sql = String::from_utf8_lossy(input);
    let mut end = 0;
    for token in tokenize(&sql) {
        assert!(end <= token.start && !token.text.is_empty());
        end = token.end();
        assert_eq!(&sql[token.start..end], token.text);
    }
    assert_eq!(replace_parameters(&sql, |_| None), sql);
    let _ = (References::parse(&sql), has_locking_clause(&sql));
    let _ = Probe::new(&sql, "text");
}
