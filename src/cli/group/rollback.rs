//! `gcache group rollback`: restores an earlier revision of the groups, but not its tokens or its wider access.

use super::apply::{commit_difference, difference};
use crate::cli::args::OperatorArgs;
use crate::cli::cluster_client::Cluster;
use crate::cli::failure::Failure;
use gcache_core::topology::model::follow::OnBehind;
use gcache_core::topology::model::group::{GroupDefinition, GroupSource, GroupValue};
use gcache_sql::Learning;

pub(super) async fn rollback(
    number: u64,
    is_forced: bool,
    operator: &OperatorArgs,
) -> Result<(), Failure> {
    let cluster = Cluster::from_args(operator).await?;
    let state = cluster.state().await?;
    let revisions = state.group_revisions();
    let revision = revisions.iter().find(|it| it.number == number);
    let revision = revision.ok_or_else(|| {
        let available: Vec<_> = revisions.iter().map(|it| it.number).collect();
        Failure::Failed(format!(
            "revision {number} not found; available revisions: {available:?}"
        ))
    })?;
    let (mut desired, mut risks) = (Vec::new(), Vec::new());
    for (name, old) in revision.groups.iter() {
        let current = state.cache_groups().find(|group| group.name == *name);
        let current = current.map(|group| &group.definition);
        let risk = added_access(old, current).or_else(|| added_staleness(old, current?));
        risks.extend(risk.map(|risk| format!("group {name} would {risk}")));
        let mut restored = GroupDefinition::clone(old);
        if let Some(current) = current.filter(|it| it.has_token() && old.statements().is_some()) {
            restored.tokens.clone_from(&current.tokens);
        }
        desired.push((name.to_string(), restored));
    }
    if !risks.is_empty() && !is_forced {
        return Err(Failure::Failed(format!(
            "revision {number} is less strict than the current one: {}; no changes applied: apply a groups file \
             instead, or pass --force",
            risks.join(", ")
        )));
    }
    let difference = difference(&state, desired, true);
    let note = format!("back to revision {number}");
    // Validation is skipped: the statements have been in use before, and a rollback is usually urgent.
    commit_difference(&cluster, &state, difference, note, None, operator).await
}

/// Describes the access that restoring `old` would add, if it keeps the `current` tokens.
fn added_access(old: &GroupDefinition, current: Option<&GroupDefinition>) -> Option<String> {
    let has_token = current.is_some_and(GroupDefinition::has_token);
    if old.has_token() && !has_token {
        return Some("accept a token that has been removed".to_owned());
    }
    let Some(current) = current else {
        return Some("be served again".to_owned());
    };
    if has_token {
        let Some((old, current)) = old.statements().zip(current.statements()) else {
            return Some("lose its token".to_owned());
        };
        let is_listed = |sql: &String| current.texts().values().any(|it| it == sql);
        if let Some((name, _)) = old.texts().iter().find(|(_, sql)| !is_listed(sql)) {
            return Some(format!("let its token run the earlier statement {name}"));
        }
    }
    if let Some(learning) = old.learning() {
        let nothing = Learning::default();
        return added_learning(learning, current.learning().map_or(&nothing, |it| &**it));
    }
    added_columns(&old.source, &current.source)
}

/// `serve` was once the default, so a revision can have it without anyone's choice.
fn added_staleness(old: &GroupDefinition, current: &GroupDefinition) -> Option<String> {
    let [old, current] = [old, current].map(|it| it.follow.as_ref().map(|it| it.on_behind));
    (old? == OnBehind::Serve && current? != OnBehind::Serve)
        .then(|| "serve stale values while it is behind".to_owned())
}

fn added_learning(old: &Learning, current: &Learning) -> Option<String> {
    if let Some(table) = old.tables.difference(&current.tables).next() {
        Some(format!("learn statements on the table {table}"))
    } else if old.includes_secrets && !current.includes_secrets {
        Some("learn statements that read secrets".to_owned())
    } else {
        let name = current.excluded.difference(&old.excluded).next()?;
        Some(format!("learn the excluded statement {name}"))
    }
}

fn added_columns(old: &GroupSource, current: &GroupSource) -> Option<String> {
    let (GroupSource::Table { value: old, .. }, GroupSource::Table { value: current, .. }) =
        (old, current)
    else {
        return None;
    };
    let current = match (old, current) {
        // Another single column replaces the value, and does not widen it.
        (_, GroupValue::Row) | (GroupValue::Column(_), GroupValue::Column(_)) => return None,
        (_, GroupValue::Column(name)) => std::slice::from_ref(name),
        (_, GroupValue::Columns(names)) => names.as_slice(),
    };
    let old = match old {
        GroupValue::Row => return Some("serve all columns".to_owned()),
        GroupValue::Column(name) => std::slice::from_ref(name),
        GroupValue::Columns(names) => names.as_slice(),
    };
    let name = old.iter().find(|name| !current.contains(name))?;
    Some(format!("serve the column {name:?}"))
}
