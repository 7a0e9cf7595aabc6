//! Combines a statement's lookups with the narrowed dependencies of its other tables.

use super::Batch;
use super::catalog::primary_key;
use crate::schema::fingerprint::Watched;
use gcache_sql::dependencies::derive::{Analysis, Narrowed};
use gcache_sql::dependencies::key_plan::{KeyColumns, KeyPlan, KeyValues, WatchedKey};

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
                    None => keys.extend(self.other_keys(analysis, occurrence)),
                }
            }
            // The walk has missed this table.
            if keys.is_empty() {
                keys.push(by_arguments(Vec::new(), None));
            }
            keys
        };
        joined.any(is_wide).then(|| KeyPlan {
            width: lookups.width,
            tables: tables.iter().map(keys_of).collect(),
            outer_joins: lookups.outer_joins.clone(),
        })
    }

    /// The indexes without which the plan would be wrong.
    pub(super) fn required_indexes(&self, analysis: &Analysis) -> Vec<Watched> {
        let indexes = analysis.lookups.unique.iter().filter_map(|occurrence| {
            let oid = self.catalog.oids[analysis.reads[*occurrence].relation];
            let relation = self.relations.get(oid)?;
            let index = primary_key(relation)?;
            Some(Watched::Name(relation.table.sibling(&index.name)))
        });
        indexes.collect()
    }

    /// The keys of an occurrence that is not a lookup.
    fn other_keys(&self, analysis: &Analysis, occurrence: usize) -> Vec<WatchedKey> {
        let read = &analysis.reads[occurrence];
        let columns = &self.catalog.relations[read.relation].columns;
        let lost = (self.relations).lost_defaults(self.catalog.oids[read.relation]);
        let guard = (analysis.lookups.guards.get(&occurrence))
            .filter(|guard| !guard.columns.iter().any(|it| lost.contains(&**it)));
        let narrowing = read.dependencies.iter().map(|equalities| {
            let named = equalities.iter().map(|it| (columns[it.0].0.clone(), it.1));
            by_arguments(named.collect(), guard.map(|it| it.columns.clone()))
        });
        narrowing.chain(guard.map(|it| it.row.clone())).collect()
    }
}

/// The key whose columns equal these parameters.
fn by_arguments(mut equalities: Vec<(String, usize)>, guard: Option<Vec<String>>) -> WatchedKey {
    equalities.sort();
    let (names, parameters) = equalities.into_iter().unzip();
    WatchedKey {
        columns: KeyColumns { names, guard },
        values: KeyValues::Arguments(parameters),
        events: Vec::new(),
    }
}
