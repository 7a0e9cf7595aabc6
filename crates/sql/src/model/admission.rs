//! The replicated IDs under which a group's statements are cached. Pure.

use std::collections::BTreeMap;

/// Permits caching one statement, because the reader invalidates its dependencies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Admission {
    /// Part of its result keys.
    pub id: u64,
    /// The hash of its derivation and of the catalog rows that it depends on.
    pub fingerprint: u64,
    /// For each binding, the ID in its version keys. Statements can share one.
    pub dependencies: Vec<u64>,
}

/// The admitted statements of a group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Admissions {
    statements: BTreeMap<String, Admission>,
    /// The IDs of the statements and their dependencies, sorted.
    ids: Vec<u64>,
}

impl FromIterator<(String, Admission)> for Admissions {
    fn from_iter<I: IntoIterator<Item = (String, Admission)>>(statements: I) -> Self {
        let statements = BTreeMap::from_iter(statements);
        let mut ids = Vec::new();
        for admission in statements.values() {
            ids.push(admission.id);
            ids.extend(&admission.dependencies);
        }
        ids.sort_unstable();
        ids.dedup();
        Self { statements, ids }
    }
}

impl Admissions {
    /// The admission of a statement.
    pub fn get(&self, name: &str) -> Option<&Admission> {
        self.statements.get(name)
    }

    /// The IDs of the statements.
    pub fn statement_ids(&self) -> impl Iterator<Item = u64> {
        self.statements.values().map(|it| it.id)
    }

    /// Whether a node may serve keys with this ID.
    pub fn contains(&self, id: u64) -> bool {
        self.ids.binary_search(&id).is_ok()
    }

    /// Whether nothing has been withdrawn since `earlier`.
    pub fn includes(&self, earlier: &Self) -> bool {
        earlier.ids.iter().all(|id| self.contains(*id))
    }

    /// Whether any admission is new or has changed since `earlier`.
    pub fn extends(&self, earlier: &Self) -> bool {
        self.statements
            .iter()
            .any(|(name, it)| earlier.get(name) != Some(it))
    }

    /// Withdraws the statements whose names do not satisfy `keep`.
    pub fn retain(&mut self, keep: impl Fn(&str) -> bool) {
        let statements = std::mem::take(&mut self.statements).into_iter();
        *self = statements.filter(|(name, _)| keep(name)).collect();
    }
}
