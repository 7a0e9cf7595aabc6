//! The reader's decisions to admit and withdraw single statements. Pure.
//!
//! A dependency must be extracted from before its admission until its withdrawal is committed.
//! docs/internals/change-stream.md has the argument.

use std::collections::{BTreeMap, BTreeSet};

use crate::model::admission::{Admission, Admissions};

/// Statements that read different columns get at most this many IDs for one dependency, because an insert invalidates
/// a version for each.
const MAX_IDS_PER_DEPENDENCY: usize = 4;

/// The limit of a table's IDs in addition to one for each dependency.
const MAX_EXTRA_IDS_PER_TABLE: usize = 4;

/// The columns that a statement reads of a table, or `None` for all.
pub type ColumnSet = Option<BTreeSet<String>>;

/// What the reader has found in the catalog for one statement.
pub trait Analysis: Clone {
    /// See [`Admission::fingerprint`].
    fn fingerprint(&self) -> u64;
    /// For each binding, a hash of its dependency and of the state of its table.
    fn signatures(&self) -> Vec<u64>;
    /// The name of each binding's table.
    fn tables(&self) -> Vec<String>;
    /// The columns of each binding. The rule of an ID covers those of all its statements.
    fn column_sets(&self) -> Vec<ColumnSet>;
    /// The OIDs of its tables.
    fn relations(&self) -> Vec<u32>;
}

impl<T: Analysis> Analysis for std::sync::Arc<T> {
    fn fingerprint(&self) -> u64 {
        T::fingerprint(self)
    }

    fn signatures(&self) -> Vec<u64> {
        T::signatures(self)
    }

    fn tables(&self) -> Vec<String> {
        T::tables(self)
    }

    fn column_sets(&self) -> Vec<ColumnSet> {
        T::column_sets(self)
    }

    fn relations(&self) -> Vec<u32> {
        T::relations(self)
    }
}

/// The transactions that hold a write lock, by table.
pub type TableWriters = BTreeMap<u32, BTreeSet<String>>;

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
    bindings: Vec<Binding>,
    phase: Phase<A>,
}

/// See [`Analysis`].
#[derive(PartialEq)]
struct Binding {
    table: String,
    signature: u64,
    columns: ColumnSet,
}

impl Binding {
    /// Whether it has the same dependency as `other`, and reads all its columns.
    fn covers(&self, other: &Self) -> bool {
        self.signature == other.signature
            && (self.columns.as_ref())
                .is_none_or(|own| other.columns.as_ref().is_some_and(|it| it.is_subset(own)))
    }
}

fn bindings(analysis: &impl Analysis) -> Vec<Binding> {
    let parts = analysis
        .tables()
        .into_iter()
        .zip(analysis.signatures())
        .zip(analysis.column_sets());
    parts
        .map(|((table, signature), columns)| Binding {
            table,
            signature,
            columns,
        })
        .collect()
}

/// A binding with its ID.
struct Assigned<'a> {
    binding: &'a Binding,
    id: u64,
    is_admitted: bool,
}

fn extra_ids(assigned: &[Assigned<'_>], table: &str) -> usize {
    let own = assigned.iter().filter(|it| it.binding.table == table);
    let (ids, signatures): (BTreeSet<_>, BTreeSet<_>) =
        own.map(|it| (it.id, it.binding.signature)).unzip();
    ids.len().saturating_sub(signatures.len())
}

/// The ID that `wanted` shares, if any, and whether an admitted statement already reads all its columns under that ID.
fn shared_id(assigned: &[Assigned<'_>], wanted: &Binding) -> Option<(u64, bool)> {
    let same = || {
        assigned
            .iter()
            .filter(|it| it.binding.signature == wanted.signature)
    };
    let ids: BTreeSet<u64> = same().map(|it| it.id).collect();
    let is_full = ids.len() >= MAX_IDS_PER_DEPENDENCY
        || extra_ids(assigned, &wanted.table) >= MAX_EXTRA_IDS_PER_TABLE;
    let usable = same()
        .filter(|it| it.binding.columns == wanted.columns || is_full && it.binding.covers(wanted));
    let best = usable.min_by_key(|it| {
        (
            it.binding
                .columns
                .as_ref()
                .map_or(usize::MAX, BTreeSet::len),
            !it.is_admitted,
        )
    });
    // Otherwise the ID's rule gains columns, whose updates by current writers it may have ignored.
    best.map(|it| (it.id, it.is_admitted))
        .or(ids.first().filter(|_| is_full).map(|id| (*id, false)))
}

/// The statements of one group whose dependencies the reader extracts.
pub struct Roster<A> {
    entries: BTreeMap<String, Entry<A>>,
    /// Removed statements that nodes may still serve, each with the revision that withdraws it.
    removed: Vec<(u64, Entry<A>)>,
    /// Increases with each change that must be committed.
    revision: u64,
    last_withdrawal: u64,
    committed: u64,
}

impl<A: Analysis> Default for Roster<A> {
    fn default() -> Self {
        Self::new()
    }
}

impl<A: Analysis> Roster<A> {
    /// An empty roster. Its first revision withdraws whatever it does not restore.
    pub fn new() -> Self {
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
    pub fn add(&mut self, name: &str, analysis: A, mut new_id: impl FnMut() -> u64) {
        self.remove(name);
        let (id, wanted, mut assigned) = (new_id(), bindings(&analysis), self.assigned());
        let (mut dependencies, mut is_covered) = (Vec::new(), true);
        for binding in &wanted {
            let (id, is_admitted) =
                shared_id(&assigned, binding).unwrap_or_else(|| (new_id(), false));
            assigned.push(Assigned {
                binding,
                id,
                is_admitted,
            });
            dependencies.push(id);
            is_covered &= is_admitted;
        }
        let admission = Admission {
            id,
            fingerprint: analysis.fingerprint(),
            dependencies,
        };
        self.insert(name, analysis, admission, is_covered);
    }

    /// The bindings whose IDs can be shared. The rules of a suspended statement may lack a new partition.
    fn assigned(&self) -> Vec<Assigned<'_>> {
        let entries = self
            .entries
            .values()
            .filter(|it| !matches!(it.phase, Phase::Suspended(_)));
        let assigned = entries.flat_map(|entry| {
            let pairs = entry.bindings.iter().zip(&entry.admission.dependencies);
            pairs.map(|(binding, &id)| Assigned {
                binding,
                id,
                is_admitted: matches!(entry.phase, Phase::Admitted),
            })
        });
        let mut assigned: Vec<_> = assigned.collect();
        assigned.dedup_by_key(|it| (it.id, it.is_admitted, it.binding));
        assigned
    }

    /// The ID of an admitted dependency whose statement reads all these columns.
    fn covering_dependency(&self, wanted: &Binding) -> Option<u64> {
        let mut assigned = self.assigned().into_iter();
        Some(
            assigned
                .find(|it| it.is_admitted && it.binding.covers(wanted))?
                .id,
        )
    }

    /// Adds a statement under its published IDs, unless its schema has changed or they exceed a limit. With `is_covered`,
    /// the stream has all its unfinished changes. Otherwise the group must begin a new generation.
    pub fn restore(&mut self, name: &str, analysis: A, admission: &Admission, is_covered: bool) {
        let (own, mut assigned) = (bindings(&analysis), self.assigned());
        let pairs = own.iter().zip(&admission.dependencies);
        assigned.extend(pairs.map(|(binding, &id)| Assigned {
            binding,
            id,
            is_admitted: is_covered,
        }));
        let tables: BTreeSet<_> = own.iter().map(|it| &it.table).collect();
        let fits = tables
            .into_iter()
            .all(|it| extra_ids(&assigned, it) <= MAX_EXTRA_IDS_PER_TABLE);
        if fits && analysis.fingerprint() == admission.fingerprint {
            self.insert(name, analysis, admission.clone(), is_covered);
        }
    }

    fn insert(&mut self, name: &str, analysis: A, admission: Admission, is_covered: bool) {
        let entry = Entry {
            bindings: bindings(&analysis),
            analysis,
            admission,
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
    pub fn awaited_relations(&self) -> Option<Vec<u32>> {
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
    pub fn writers_listed(&mut self, writers: &TableWriters) {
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
    pub fn update(&mut self, name: &str, analysis: A) {
        if let Some(entry) = self.entries.get_mut(name) {
            entry.admission.fingerprint = analysis.fingerprint();
            (entry.bindings, entry.analysis) = (bindings(&analysis), analysis);
            self.revision += 1;
        }
    }

    /// Withdraws a statement until a new analysis shows whether a schema change has affected its results.
    pub fn suspend(&mut self, name: &str) {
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
    pub fn suspended(&self, name: &str) -> Option<&A> {
        match &self.entries.get(name)?.phase {
            Phase::Suspended(earlier) => Some(earlier),
            Phase::Waiting(_) | Phase::Admitted => None,
        }
    }

    /// Admits a suspended statement again, with its results.
    pub fn resume(&mut self, name: &str) {
        if let Some(entry) = self.entries.get_mut(name)
            && matches!(entry.phase, Phase::Suspended(_))
        {
            entry.phase = Phase::Admitted;
            self.revision += 1;
        }
    }

    /// Withdraws a statement and its results.
    pub fn remove(&mut self, name: &str) {
        if let Some(entry) = self.entries.remove(name) {
            self.revision += 1;
            self.last_withdrawal = self.revision;
            self.removed.push((self.revision, entry));
        }
    }

    /// Removes the statements that have this dependency, and returns their names.
    pub fn reset(&mut self, dependency: u64) -> Vec<String> {
        let entries = self.entries.iter();
        let users = entries.filter(|(_, it)| it.admission.dependencies.contains(&dependency));
        let names: Vec<String> = users.map(|(name, _)| name.clone()).collect();
        for name in &names {
            self.remove(name);
        }
        names
    }

    /// The analysis of a statement.
    pub fn get(&self, name: &str) -> Option<&A> {
        Some(&self.entries.get(name)?.analysis)
    }

    /// The statements whose schema must be checked.
    pub fn analyses(&self) -> impl Iterator<Item = (&String, &A)> {
        self.entries.iter().map(|(name, it)| (name, &it.analysis))
    }

    /// The statements whose changes must be extracted, each with the IDs of its dependencies.
    pub fn extracted(&self) -> impl Iterator<Item = (&A, &[u64])> {
        let entries = self
            .entries
            .values()
            .chain(self.removed.iter().map(|(_, it)| it));
        entries.map(|it| (&it.analysis, &it.admission.dependencies[..]))
    }

    /// The admissions of the current revision.
    pub fn admissions(&self) -> Admissions {
        let admission = |name: &String| Some((name.clone(), self.admitted(name)?.1.clone()));
        self.entries.keys().filter_map(admission).collect()
    }

    /// The analysis and the IDs of a statement that may be cached.
    pub fn admitted(&self, name: &str) -> Option<(&A, &Admission)> {
        let entry = self.entries.get(name)?;
        matches!(entry.phase, Phase::Admitted).then_some((&entry.analysis, &entry.admission))
    }

    /// Starts a revision for a change that is committed together with the admissions.
    pub fn mark_changed(&mut self) {
        self.revision += 1;
    }

    /// The current revision.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// The revision that must be committed before a reset or a schema check is finished.
    pub fn last_withdrawal(&self) -> u64 {
        self.last_withdrawal
    }

    /// Whether `revision` has been committed.
    pub fn is_committed(&self, revision: u64) -> bool {
        revision <= self.committed
    }

    /// Records that all further barriers require an epoch that includes `revision`.
    pub fn committed(&mut self, revision: u64) {
        self.committed = revision;
        self.removed
            .retain(|(withdrawal, _)| *withdrawal > revision);
    }
}
