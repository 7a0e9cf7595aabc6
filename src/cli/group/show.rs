//! `gcache group show`: the definition of one group.

use std::fmt::Write as _;

use serde_json::{Value, json};

use crate::cli::args::OperatorArgs;
use crate::cli::cluster_client::Cluster;
use crate::cli::failure::Failure;
use crate::cli::print::{plain, print_json, write};
use gcache_core::topology::model::follow::{Follow, FollowAction, FollowedTable};
use gcache_core::topology::model::group::{GroupDefinition, GroupSource, GroupValue};
use gcache_runtime::config::show_duration;
use gcache_types::escape;
use gcache_types::sql_names::spelling;

/// The width of the column of field names.
const NAME_WIDTH: usize = 16;

pub(super) async fn show(name: &str, operator: &OperatorArgs) -> Result<(), Failure> {
    let state = Cluster::from_args(operator).await?.state().await?;
    let group = state.cache_groups().find(|group| *group.name == *name);
    let group = group.ok_or_else(|| Failure::Failed(format!("group {name:?} does not exist")))?;
    let follow = group.definition.follow.as_ref();
    let learning = group.definition.learning();
    let report = json!({
        "name": name,
        "id": group.id.0,
        "generation": group.generation.0,
        "source": source(&group.definition.source),
        "columns": columns(&group.definition.source),
        "statements": group.definition.statements().map(|it| it.texts()),
        "learn": learning.map(|it| &it.tables),
        "learn_secrets": learning.map(|it| it.includes_secrets),
        "learn_exclude": learning.map(|it| &it.excluded),
        "uuid_columns": uuid_columns(&group.definition),
        "content_type": group.definition.content_type.as_str(),
        "ttl": show_duration(group.definition.ttl),
        "ttl_jitter": group.definition.ttl_jitter,
        "stale": show_duration(group.definition.stale),
        "stale_if_error": show_duration(group.definition.stale_if_error),
        "negative_ttl": show_duration(group.definition.negative_ttl),
        "error_ttl": show_duration(group.definition.error_ttl),
        "max_value_bytes": group.definition.max_value_bytes,
        "on_oversize": group.definition.on_oversize.name(),
        "on_isolated": group.definition.on_isolated.name(),
        "on_primary_down": group.definition.on_primary_down.name(),
        "copies": group.definition.copies,
        "max_age_ms": gcache_types::ids::as_millis(group.definition.max_age),
        "admission": group.definition.admission.name(),
        "memory_share": group.definition.memory_share,
        "near_cache": group.definition.near_cache,
        "tokens": group.definition.tokens.len(),
        "follow": follow.map_or(Value::Bool(false), followed_tables),
        "max_staleness": follow.map(|follow| show_duration(follow.max_staleness)),
        "on_behind": follow.map(|follow| follow.on_behind.name()),
        "consistency": follow.map(|follow| follow.consistency.name()),
        "on_change": follow.map(|follow| follow.on_change.name()),
    });
    if operator.json {
        return print_json(&report);
    }
    let mut text = String::new();
    for (field, value) in report.as_object().into_iter().flatten() {
        // Line breaks and tabs are kept, so that a query can be pasted into psql.
        let lines =
            |text: &str| escape::text(text).replace('\n', &format!("\n{:NAME_WIDTH$} ", ""));
        let formatted = match (&group.definition.source, follow) {
            (GroupSource::Query { statement, .. }, _) if field == "source" => {
                lines(statement.trim())
            }
            (GroupSource::Statements(listed), _) if field == "statements" => {
                let entries: Vec<_> = listed
                    .texts()
                    .iter()
                    .map(|(name, sql)| format!("{name}: {sql}"))
                    .collect();
                lines(&entries.join("\n"))
            }
            (_, Some(follow)) if field == "follow" && value.is_array() => {
                let entries: Vec<_> = follow.tables.iter().map(describe_entry).collect();
                lines(&entries.join("\n"))
            }
            _ => plain(value),
        };
        let _infallible = writeln!(text, "{field:<NAME_WIDTH$} {formatted}");
    }
    write(text.as_bytes(), false)
}

/// The value of `follow` in the notation of the groups file.
fn followed_tables(follow: &Follow) -> Value {
    if follow.tables.is_empty() {
        return Value::Bool(true);
    }
    let entry = |FollowedTable { table, action }: &FollowedTable| match action {
        FollowAction::Keys { columns } => json!({ "table": table, "columns": columns }),
        FollowAction::Mapping { columns, query } => {
            json!({ "table": table, "columns": columns, "keys": query })
        }
        FollowAction::Reset => json!({ "table": table, "reset": true }),
        FollowAction::Ignore => json!({ "table": table, "ignore": true }),
    };
    follow.tables.iter().map(entry).collect()
}

fn describe_entry(FollowedTable { table, action }: &FollowedTable) -> String {
    let columns: Vec<_> = action.columns().iter().map(|name| spelling(name)).collect();
    let columns = columns.join(", ");
    match action {
        FollowAction::Keys { .. } => format!("{table} ({columns})"),
        FollowAction::Mapping { query, .. } => format!("{table} ({columns}) through {query}"),
        FollowAction::Reset => format!("{table} resets the group"),
        FollowAction::Ignore => format!("{table} is ignored"),
    }
}

/// The group's `columns` list, if it has one.
fn columns(source: &GroupSource) -> Option<&[String]> {
    let GroupSource::Table { value, .. } = source else {
        return None;
    };
    match value {
        GroupValue::Columns(names) => Some(names),
        GroupValue::Column(_) | GroupValue::Row => None,
    }
}

/// The group's `uuid_columns` list, if it has one.
fn uuid_columns(definition: &GroupDefinition) -> Option<Vec<&String>> {
    let GroupSource::Table { key_columns, .. } = &definition.source else {
        return None;
    };
    let bits = definition.uuid_columns;
    let listed = key_columns.iter().enumerate();
    let listed = listed.filter(|(index, _)| bits & (1 << index) != 0);
    (bits != 0).then(|| listed.map(|(_, name)| name).collect())
}

/// The query, or a description of the table and its columns.
fn source(source: &GroupSource) -> String {
    match source {
        GroupSource::Table {
            table,
            key_columns,
            value,
            ..
        } => {
            let value = match value {
                GroupValue::Column(name) => spelling(name),
                GroupValue::Row => "the row".to_owned(),
                GroupValue::Columns(names) => {
                    let names: Vec<_> = names.iter().map(|name| spelling(name)).collect();
                    format!("the columns ({})", names.join(", "))
                }
            };
            let keys: Vec<_> = key_columns.iter().map(|name| spelling(name)).collect();
            format!("{value} by {} of {table}", keys.join(", "))
        }
        GroupSource::Query { statement, .. } => statement.clone(),
        GroupSource::Statements(_) => "statements".to_owned(),
    }
}
