//! Checks that search a query's whole parse tree, and need no catalog. Pure.
//!
//! They read the tree as JSON, so that they reach every kind of node, including those that `derive` refuses.

pub mod grouping;
pub mod references;

use serde_json::{Value, json};

use super::derive::{Refusal, parse_read_only};

/// Needs a stack of [`STACK_BYTES`](super::derive::STACK_BYTES).
fn parse(sql: &str) -> Result<Value, Refusal> {
    let mut tree = json!({});
    tree["SelectStmt"] =
        serde_json::to_value(parse_read_only(sql)?).map_err(|it| it.to_string())?;
    Ok(tree)
}

/// Calls `visit` for each object below `tree` in the order of the JSON, with its node type or the name of its field. Its
/// result is whether to descend.
fn walk<'t>(tree: &'t Value, visit: &mut dyn FnMut(&'t str, &'t Value) -> bool) {
    items(tree).iter().for_each(|item| walk(item, visit));
    for (kind, child) in tree.as_object().into_iter().flatten() {
        if !child.is_object() || visit(kind, child) {
            walk(child, visit);
        }
    }
}

fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// The parts of a qualified name, or a list of names. `*` becomes an empty string.
fn names(list: &Value) -> Vec<&str> {
    items(list)
        .iter()
        .map(|it| text(&it["node"]["String"]["sval"]))
        .collect()
}

fn last_name(list: &Value) -> &str {
    names(list).pop().unwrap_or_default()
}

#[cfg(test)]
mod tests;
