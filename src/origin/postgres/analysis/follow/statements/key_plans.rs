//! Combines a statement's lookups with the narrowed dependencies of its other tables.

use super::Batch;
use crate::statements::derive::{Analysis, Narrowed};
use crate::statements::key_plan::{KeyPlan, KeyValues, WatchedKey};

impl Batch {
    /// The plan of a statement that reads these tables. `None` unless a lookup would otherwise depend on any change.
    pub(super) fn key_plan(&self, analysis: &Analysis, tables: &[u32]) -> Option<KeyPlan> {
        let lookups = &analysis.lookups;
        let is_wide = |read: &Narrowed| read.dependencies.iter().any(Vec::is_empty);
        let mut joined = lookups.keys.keys().map(|it| &analysis.reads[*it]);
        let keys_of = |table: &u32| {
            let mut keys = Vec::new();
            for (occurrence, read) in analysis.reads.iter().enumerate() {
                match lookups.keys.get(&occurrence) {
                    _ if self.catalog.oids[read.relation] != *table => {}
                    Some(key) => keys.push(key.clone()),
                    None => keys.extend(self.narrowing_keys(read)),
                }
            }
            // The walk has missed this table.
            if keys.is_empty() {
                keys.push(by_arguments(Vec::new()));
            }
            keys
        };
        joined.any(is_wide).then(|| KeyPlan {
            width: lookups.width,
            tables: tables.iter().map(keys_of).collect(),
            outer_joins: lookups.outer_joins.clone(),
        })
    }

    fn narrowing_keys(&self, read: &Narrowed) -> impl Iterator<Item = WatchedKey> {
        let columns = &self.catalog.relations[read.relation].columns;
        read.dependencies.iter().map(move |equalities| {
            let named = equalities.iter().map(|it| (columns[it.0].0.clone(), it.1));
            by_arguments(named.collect())
        })
    }
}

/// The key whose columns equal these parameters.
fn by_arguments(mut equalities: Vec<(String, usize)>) -> WatchedKey {
    equalities.sort();
    let (columns, parameters) = equalities.into_iter().unzip();
    WatchedKey {
        columns,
        values: KeyValues::Arguments(parameters),
        events: Vec::new(),
    }
}
