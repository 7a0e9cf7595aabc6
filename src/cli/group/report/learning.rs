//! The part of the report on what a group has learned, queued and refused. Pure.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use serde_json::{Value, json};

use super::{MAX_SHOWN_STATEMENTS, abbreviated};
use crate::cli::changes::status::items;
use crate::cli::group::init::shell_word;
use crate::cli::print::plain;
use gcache_core::topology::model::group::CacheGroup;
use gcache_rpc::changes::wire::GetRefusalsResponse;

/// Null unless the group learns.
pub(super) fn summarize(group: &CacheGroup, offers: &GetRefusalsResponse) -> Value {
    if group.definition.learning().is_none() {
        return Value::Null;
    }
    let learned = group
        .learned
        .iter()
        .flat_map(|it| it.learned())
        .map(|(name, sql)| {
            let dependencies = group
                .derivation
                .as_ref()
                .and_then(|it| it.dependencies_of(name));
            json!({ "name": name, "sql": sql, "dependencies": dependencies })
        });
    let (refused, queued) = (&offers.statements, offers.queued.iter());
    let queued = queued.map(|it| json!({ "name": it.name, "sql": it.sql }));
    let missing: BTreeSet<&String> = refused.iter().flat_map(|it| &it.missing_tables).collect();
    let tables: Vec<String> = missing.iter().map(|it| shell_word(it)).collect();
    let command = format!(
        "gcache setup --origin ADMIN_URL --group {} -- {}",
        group.name,
        tables.join(" ")
    );
    let refused = refused
        .iter()
        .map(|it| json!({ "name": it.name, "sql": it.sql, "reason": it.reason }));
    json!({
        "learned": learned.collect::<Vec<_>>(),
        "queued": queued.collect::<Vec<_>>(),
        "refused": refused.collect::<Vec<_>>(),
        "missing_tables": missing,
        "command": (!tables.is_empty()).then_some(command),
    })
}

pub(super) fn text(learning: &Value) -> String {
    let mut text = String::new();
    if learning.is_null() {
        return text;
    }
    for (title, list, detail) in [
        ("Learned", "learned", Some("dependencies")),
        ("Queued", "queued", None),
        ("Refused", "refused", Some("reason")),
    ] {
        let statements = items(&learning[list]);
        let _infallible = writeln!(text, "\n{title} statements: {}", statements.len());
        for it in statements.iter().take(MAX_SHOWN_STATEMENTS) {
            let sql = plain(&abbreviated(it["sql"].as_str().unwrap_or_default()).into());
            let _infallible = writeln!(
                text,
                "  {}: {}\n    {sql}",
                plain(&it["name"]),
                detail.map_or_else(
                    || "waiting to be learned".to_owned(),
                    |field| plain(&it[field])
                )
            );
        }
        if statements.len() > MAX_SHOWN_STATEMENTS {
            text += "  --json lists all.\n";
        }
    }
    if !learning["command"].is_null() {
        let tables: Vec<String> = items(&learning["missing_tables"])
            .iter()
            .map(plain)
            .collect();
        let command = plain(&learning["command"]);
        let _infallible = writeln!(
            text,
            "\nThese tables are not in learn: {}. To add them, run this where you ran the setup, and reload the groups:\n  \
             {}\nWith the Debian package, run this instead:\n  {}",
            tables.join(", "),
            command,
            command.replacen("gcache setup --origin", "sudo gcache-setup --learn", 1)
        );
    }
    text
}
