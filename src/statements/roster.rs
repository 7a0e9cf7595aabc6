//! The reader's decisions to admit and withdraw single statements. Pure.
//!
//! A dependency must be extracted from before its admission until its withdrawal is committed.
//! docs/internals/change-stream.md has the argument. The simulator includes this file by its path, because the public
//! API is frozen.

use std::collections::{BTreeMap, BTreeSet};

use super::admission::{Admission, Admissions};

/// Statements that read different columns get at most this many IDs for one dependency, because an insert invalidates
/// a version for each.
const MAX_IDS_PER_DEPENDENCY: usize = 4;

/// The columns that a statement reads of a table, or `None` for all.
pub(crate) type ColumnSet = Option<BTreeSet<String>>;

/// What the reader has found in the catalog for one statement.
pub(crate) trait Analysis: Clone {
    /// See [`Admission::fingerprint`].
    fn fingerprint(&self) -> u64;
    /// For each binding, a hash of its dependency and of the state of its table.
    fn signatures(&self) -> Vec<u64>;
    /// The columns of each binding. The rule of an ID covers those of all its statements.
    fn column_sets(&self) -> Vec<ColumnSet>;
    /// The OIDs of its tables.
    fn relations(&self) -> Vec<u32>;
}

/// The transactions that hold a write lock, by table.
pub(crate) type TableWriters = BTreeMap<u32, BTreeSet<String>>;

enum Phase<A> {
    /// Waits for these transactions, whose earlier changes were not extracted. `None` until they are listed.
    Waiting(Option<BTreeSet<String>>),
    Admitted,
    /// Withdrawn, but still extracted, so that it can return with its results. Has the analysis of those.
    Suspended(A),
}

struct Entry<A> {
    analysis: A,
    admission: Admission,
    /// The signature and the column set of each binding.
    bindings: Vec<(u64, ColumnSet)>,
    phase: Phase<A>,
}

fn bindings(analysis: &impl Analysis) -> Vec<(u64, ColumnSet)> {
    analysis
        .signatures()
        .into_iter()
        .zip(analysis.column_sets())
        .collect()
}

/// The statements of one group whose dependencies the reader extracts.
pub(crate) struct Roster<A> {
    entries: BTreeMap<String, Entry<A>>,
    /// Removed statements that nodes may still serve, each with the revision that withdraws it.
    removed: Vec<(u64, Entry<A>)>,
    /// Increases with each change that must be committed.
    revision: u64,
    last_withdrawal: u64,
    committed: u64,
}

impl<A: Analysis> Roster<A> {
    /// An empty roster. Its first revision withdraws whatever it does not restore.
    pub(crate) fn new() -> Self {
        Self {
            entries: BTreeMap::new(),
            removed: Vec::new(),
            revision: 1,
            last_withdrawal: 1,
            committed: 0,
        }
    }

    /// Adds or replaces a statement, without any results. `new_id` must never repeat itself.
    ///
    /// It is admitted at once if admitted statements have all its dependencies.
    pub(crate) fn add(&mut self, name: &str, analysis: A, mut new_id: impl FnMut() -> u64) {
        self.remove(name);
        let wanted = bindings(&analysis).into_iter();
        let shared: Vec<_> = wanted.map(|it| self.shared_dependency(it)).collect();
        let is_covered = shared.iter().all(|it| matches!(it, Some((true, _))));
        let admission = Admission {
            id: new_id(),
            fingerprint: analysis.fingerprint(),
            dependencies: (shared.iter())
                .map(|it| it.map_or_else(&mut new_id, |(_, id)| id))
                .collect(),
        };
        self.restore(name, analysis, &admission, is_covered);
    }

    /// Whether an admitted statement has this dependency with the same columns, and the ID to share.
    fn shared_dependency(&self, (signature, columns): (u64, ColumnSet)) -> Option<(bool, u64)> {
        let (mut same, mut ids) = (None, BTreeSet::new());
        for entry in self.entries.values() {
            let is_admitted = match entry.phase {
                Phase::Admitted => true,
                Phase::Waiting(_) => false,
                // Its rules may lack a new partition.
                Phase::Suspended(_) => continue,
            };
            let bindings = entry.bindings.iter().zip(&entry.admission.dependencies);
            for ((_, other_columns), id) in bindings.filter(|((it, _), _)| *it == signature) {
                ids.insert(*id);
                if *other_columns == columns {
                    same = same.max(Some((is_admitted, *id)));
                }
            }
        }
        // The ID's rule gains columns, whose updates by current writers it may have ignored.
        let other = ids.first().filter(|_| ids.len() >= MAX_IDS_PER_DEPENDENCY);
        same.or(other.map(|id| (false, *id)))
    }

    /// The ID of an admitted dependency whose statement reads all these columns.
    fn covering_dependency(&self, (signature, columns): &(u64, ColumnSet)) -> Option<u64> {
        let entries = self.entries.values();
        let admitted = entries.filter(|it| matches!(it.phase, Phase::Admitted));
        let mut bindings =
            admitted.flat_map(|it| it.bindings.iter().zip(&it.admission.dependencies));
        let covers = |other: &ColumnSet| {
            (other.as_ref())
                .is_none_or(|other| columns.as_ref().is_some_and(|it| it.is_subset(other)))
        };
        let found = bindings.find(|((it, other), _)| it == signature && covers(other));
        found.map(|(_, id)| *id)
    }

    /// Adds a statement under its published IDs, unless its schema has changed. With `is_covered`, the stream has all
    /// its unfinished changes. Otherwise the group must begin a new generation.
    pub(crate) fn restore(
        &mut self,
        name: &str,
        analysis: A,
        admission: &Admission,
        is_covered: bool,
    ) {
        if analysis.fingerprint() != admission.fingerprint {
            return;
        }
        let entry = Entry {
            bindings: bindings(&analysis),
            analysis,
            admission: admission.clone(),
            phase: if is_covered {
                Phase::Admitted
            } else {
                Phase::Waiting(None)
            },
        };
        self.entries.insert(name.to_owned(), entry);
        self.revision += u64::from(is_covered);
    }

    /// The tables of the statements that wait for writers, or `None` if no statement does.
    pub(crate) fn awaited_relations(&self) -> Option<Vec<u32>> {
        let entries = self.entries.values();
        let mut waiting = entries
            .filter(|it| matches!(it.phase, Phase::Waiting(_)))
            .peekable();
        waiting.peek()?;
        let relations: BTreeSet<u32> = waiting.flat_map(|it| it.analysis.relations()).collect();
        Some(relations.into_iter().collect())
    }

    /// Admits the statements whose first writers have ended. The listing must have begun after the extractor got the
    /// rules of all waiting statements.
    pub(crate) fn writers_listed(&mut self, writers: &TableWriters) {
        let mut delayed = Vec::new();
        for (name, entry) in &mut self.entries {
            let Phase::Waiting(awaited) = &mut entry.phase else {
                continue;
            };
            let is_first_listing = awaited.is_none();
            let relations = entry.analysis.relations();
            let current = relations.iter().filter_map(|it| writers.get(it)).flatten();
            let remaining = current.filter(|id| awaited.as_ref().is_none_or(|it| it.contains(*id)));
            let remaining: BTreeSet<String> = remaining.cloned().collect();
            if awaited.insert(remaining).is_empty() {
                entry.phase = Phase::Admitted;
                self.revision += 1;
            } else if !is_first_listing {
                delayed.push(name.clone());
            }
        }
        // More invalidations are better than waiting for a long transaction.
        for name in delayed {
            let bindings = self.entries[&name].bindings.iter();
            let ids: Option<Vec<u64>> = bindings.map(|it| self.covering_dependency(it)).collect();
            if let (Some(ids), Some(entry)) = (ids, self.entries.get_mut(&name)) {
                (entry.admission.dependencies, entry.phase) = (ids, Phase::Admitted);
                self.revision += 1;
            }
        }
    }

    /// Replaces a statement's analysis with one that has the same dependencies.
    pub(crate) fn update(&mut self, name: &str, analysis: A) {
        if let Some(entry) = self.entries.get_mut(name) {
            entry.admission.fingerprint = analysis.fingerprint();
            (entry.bindings, entry.analysis) = (bindings(&analysis), analysis);
            self.revision += 1;
        }
    }

    /// Withdraws a statement until a new analysis shows whether a schema change has affected its results.
    pub(crate) fn suspend(&mut self, name: &str) {
        let Some(entry) = self.entries.get_mut(name) else {
            return;
        };
        match entry.phase {
            Phase::Suspended(_) => {}
            Phase::Waiting(_) => self.remove(name),
            Phase::Admitted => {
                entry.phase = Phase::Suspended(entry.analysis.clone());
                self.revision += 1;
                self.last_withdrawal = self.revision;
            }
        }
    }

    /// The analysis from before a statement was suspended, if it is.
    pub(crate) fn suspended(&self, name: &str) -> Option<&A> {
        match &self.entries.get(name)?.phase {
            Phase::Suspended(earlier) => Some(earlier),
            Phase::Waiting(_) | Phase::Admitted => None,
        }
    }

    /// Admits a suspended statement again, with its results.
    pub(crate) fn resume(&mut self, name: &str) {
        if let Some(entry) = self.entries.get_mut(name)
            && matches!(entry.phase, Phase::Suspended(_))
        {
            entry.phase = Phase::Admitted;
            self.revision += 1;
        }
    }

    /// Withdraws a statement and its results.
    pub(crate) fn remove(&mut self, name: &str) {
        if let Some(entry) = self.entries.remove(name) {
            self.revision += 1;
            self.last_withdrawal = self.revision;
            self.removed.push((self.revision, entry));
        }
    }

    /// Removes the statements that have this dependency, and returns their names.
    pub(crate) fn reset(&mut self, dependency: u64) -> Vec<String> {
        let entries = self.entries.iter();
        let users = entries.filter(|(_, it)| it.admission.dependencies.contains(&dependency));
        let names: Vec<String> = users.map(|(name, _)| name.clone()).collect();
        for name in &names {
            self.remove(name);
        }
        names
    }

    pub(crate) fn get(&self, name: &str) -> Option<&A> {
        Some(&self.entries.get(name)?.analysis)
    }

    /// The statements whose schema must be checked.
    pub(crate) fn analyses(&self) -> impl Iterator<Item = (&String, &A)> {
        self.entries.iter().map(|(name, it)| (name, &it.analysis))
    }

    /// The statements whose changes must be extracted, each with the IDs of its dependencies.
    pub(crate) fn extracted(&self) -> impl Iterator<Item = (&A, &[u64])> {
        let entries = self
            .entries
            .values()
            .chain(self.removed.iter().map(|(_, it)| it));
        entries.map(|it| (&it.analysis, &it.admission.dependencies[..]))
    }

    /// The admissions of the current revision.
    pub(crate) fn admissions(&self) -> Admissions {
        let admission = |name: &String| Some((name.clone(), self.admitted(name)?.1.clone()));
        self.entries.keys().filter_map(admission).collect()
    }

    /// The analysis and the IDs of a statement that may be cached.
    pub(crate) fn admitted(&self, name: &str) -> Option<(&A, &Admission)> {
        let entry = self.entries.get(name)?;
        matches!(entry.phase, Phase::Admitted).then_some((&entry.analysis, &entry.admission))
    }

    /// Starts a revision for a change that is committed together with the admissions.
    pub(crate) fn mark_changed(&mut self) {
        self.revision += 1;
    }

    pub(crate) fn revision(&self) -> u64 {
        self.revision
    }

    /// The revision that must be committed before a reset or a schema check is finished.
    pub(crate) fn last_withdrawal(&self) -> u64 {
        self.last_withdrawal
    }

    pub(crate) fn is_committed(&self, revision: u64) -> bool {
        revision <= self.committed
    }

    /// Records that all further barriers require an epoch that includes `revision`.
    pub(crate) fn committed(&mut self, revision: u64) {
        self.committed = revision;
        self.removed
            .retain(|(withdrawal, _)| *withdrawal > revision);
    }
}
