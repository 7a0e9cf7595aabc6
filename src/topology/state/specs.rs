//! Deduplication of group specs across revisions. Pure.
//!
//! The retained revisions are mostly identical, so each distinct pair of name and spec is counted and encoded once.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::topology::model::group::{GroupSpec, Source, TableValue};

/// Every group of a revision, by name.
pub(super) type Specs = BTreeMap<Arc<str>, Arc<GroupSpec>>;

/// Distinct pairs of name and spec, compared by value.
#[derive(Default)]
pub(super) struct Pool<'a> {
    pairs: Vec<(&'a Arc<str>, &'a Arc<GroupSpec>)>,
    /// For each name, its indexes in `pairs`.
    indices: BTreeMap<&'a str, Vec<usize>>,
}

impl<'a> Pool<'a> {
    /// Adds a pair. Returns its index, and whether it is new.
    pub(super) fn add(&mut self, name: &'a Arc<str>, spec: &'a Arc<GroupSpec>) -> (usize, bool) {
        let indices = self.indices.entry(name).or_default();
        let known = indices.iter().find(|index| self.pairs[**index].1 == spec);
        if let Some(&index) = known {
            return (index, false);
        }
        let index = self.pairs.len();
        indices.push(index);
        self.pairs.push((name, spec));
        (index, true)
    }

    /// The index of this pair, if it was added.
    pub(super) fn index_of(&self, name: &str, spec: &GroupSpec) -> Option<usize> {
        let mut indices = self.indices.get(name)?.iter().copied();
        indices.find(|index| **self.pairs[*index].1 == *spec)
    }

    /// The pairs, in the order in which they were first added.
    pub(super) fn pairs(&self) -> &[(&'a Arc<str>, &'a Arc<GroupSpec>)] {
        &self.pairs
    }
}

/// The total size of a group's text fields, in bytes.
pub(super) fn text_bytes(name: &str, spec: &GroupSpec) -> usize {
    let source = match &spec.source {
        Source::Table {
            table,
            key_columns,
            value,
            key_type: _,
        } => {
            let value = match value {
                TableValue::Column(name) => name.len(),
                TableValue::Row => 0,
            };
            table.len() + key_columns.iter().map(String::len).sum::<usize>() + value
        }
        Source::Query {
            statement,
            key_type: _,
        } => statement.len(),
    };
    name.len() + source + spec.content_type.len()
}
