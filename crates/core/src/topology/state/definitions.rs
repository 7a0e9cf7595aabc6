//! Deduplication of group specs across revisions. Pure.
//!
//! The retained revisions are mostly identical, so each distinct pair of name and spec is counted and encoded once.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::topology::model::follow::{Follow, FollowedTable};
use crate::topology::model::group::{GroupDefinition, GroupSource, GroupValue};

/// Every group of a revision, by name.
pub(super) type Specs = BTreeMap<Arc<str>, Arc<GroupDefinition>>;

/// Distinct pairs of name and spec, compared by value.
#[derive(Default)]
pub(super) struct Pool<'a> {
    pairs: Vec<(&'a Arc<str>, &'a Arc<GroupDefinition>)>,
    /// For each name, its indexes in `pairs`.
    indices: BTreeMap<&'a str, Vec<usize>>,
}

impl<'a> Pool<'a> {
    /// Adds a pair. Returns its index, and whether it is new.
    pub(super) fn add(
        &mut self,
        name: &'a Arc<str>,
        definition: &'a Arc<GroupDefinition>,
    ) -> (usize, bool) {
        let indices = self.indices.entry(name).or_default();
        let existing = indices
            .iter()
            .find(|index| self.pairs[**index].1 == definition);
        if let Some(&index) = existing {
            return (index, false);
        }
        let index = self.pairs.len();
        indices.push(index);
        self.pairs.push((name, definition));
        (index, true)
    }

    /// The index of this pair, if it was added.
    pub(super) fn index_of(&self, name: &str, definition: &GroupDefinition) -> Option<usize> {
        let mut indices = self.indices.get(name)?.iter().copied();
        indices.find(|index| **self.pairs[*index].1 == *definition)
    }

    /// The pairs, in the order in which they were first added.
    pub(super) fn pairs(&self) -> &[(&'a Arc<str>, &'a Arc<GroupDefinition>)] {
        &self.pairs
    }
}

/// The size of a group, as counted toward the size limits for the current groups and for the revision history.
///
/// Every release must compute the same size for the same options. Otherwise nodes could disagree on whether a Raft
/// entry is refused.
pub(super) fn text_bytes(name: &str, definition: &GroupDefinition) -> usize {
    let source = match &definition.source {
        GroupSource::Table {
            table,
            key_columns,
            value,
            key_type: _,
        } => {
            let value = match value {
                GroupValue::Column(name) => name.len(),
                GroupValue::Columns(names) => list_bytes(names),
                GroupValue::Row => 0,
            };
            table.len() + key_columns.iter().map(String::len).sum::<usize>() + value
        }
        GroupSource::Query {
            statement,
            key_type: _,
        } => statement.len(),
        GroupSource::Statements(statements) => statements
            .texts()
            .iter()
            .map(|(name, sql)| list_bytes(&[name, sql]))
            .sum(),
    };
    let learning = definition.learning().into_iter();
    let entries = learning.flat_map(|it| it.tables.iter().chain(&it.excluded));
    name.len()
        + source
        + entries.map(|it| it.len() + 1).sum::<usize>()
        + definition.content_type.len()
        + definition.follow.as_ref().map_or(0, follow_bytes)
}

fn follow_bytes(follow: &Follow) -> usize {
    let staleness = follow.max_staleness.as_millis().to_string();
    let options = [
        &staleness,
        follow.on_behind.name(),
        follow.consistency.name(),
        follow.on_change.name(),
    ];
    let tables = follow.tables.iter().map(|FollowedTable { table, action }| {
        let count = action.columns().len().to_string();
        list_bytes(&[
            table,
            action.kind(),
            action.query().unwrap_or_default(),
            &count,
        ]) + list_bytes(action.columns())
    });
    list_bytes(&options) + tables.sum::<usize>()
}

/// The total size of `items`, with one byte of overhead per item.
fn list_bytes(items: &[impl AsRef<str>]) -> usize {
    items.iter().map(|item| item.as_ref().len() + 1).sum()
}
