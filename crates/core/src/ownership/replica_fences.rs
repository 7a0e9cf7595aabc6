//! WAL fences, which keep loads off read replicas that lag behind an invalidation. Pure.
//!
//! A client that changes a row and then deletes its key must not read the old row again. The owner therefore *fences*
//! invalidated keys and newly acquired partitions. A replica may serve a fenced key only once it has replayed to a WAL
//! position that was queried from the primary after the fence was set. Until that position is known, loads use the
//! primary.
//!
//! A fence is the sequence number of the next position query, and one result resolves all earlier fences. Setting a
//! fence therefore never waits, and fence numbers never decrease.
//!
//! | Scope | Set |
//! |---|---|
//! | Key | Before this member or the previous owner acknowledges its invalidation |
//! | Partition | On the first load or position query of a tenure, to cover the previous owner's invalidations |
//! | Group | On the first load of a generation, to cover the reset |
//! | All keys | When a key's fence is evicted, or the primary changes |
//!
//! Fences are neither replicated nor transferred; a new owner sets its own.

use std::collections::{HashMap, VecDeque};

use gcache_types::hash::KeyHash;
use gcache_types::ids::{Generation, GroupId, Partition, Tenure};

/// Maximum number of per-key fences. Beyond it, the oldest is merged into the global fence.
pub const FENCED_KEYS_MAX: usize = 65_536;

/// Maximum number of retained query results. Older fences use the oldest retained result.
const MAX_RESULTS: usize = 64;

/// A position in the primary's WAL.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    /// The timeline ID, which each promotion increases.
    pub timeline: u32,
    /// The log sequence number: a byte offset into the WAL.
    pub lsn: u64,
}

/// The requirement on the server that handles a load.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServerRequirement {
    /// It must be the primary.
    Primary,
    /// It must have replayed the WAL to this position.
    Replayed(Position),
}

impl ServerRequirement {
    /// Whether a replica qualifies, given the position that it reported *before* reading the row.
    ///
    /// The timeline must match: a replica that missed a promotion can have a higher LSN and still lack later writes.
    #[must_use]
    pub fn is_met(self, replayed: Position) -> bool {
        match self {
            Self::Primary => false,
            Self::Replayed(needed) => {
                replayed.timeline == needed.timeline && replayed.lsn >= needed.lsn
            }
        }
    }
}

/// The key and stamps of a load.
#[derive(Clone, Copy, Debug)]
pub struct LoadKey {
    /// The hash of the key.
    pub hash: KeyHash,
    /// The tenure of the key's partition.
    pub tenure: Tenure,
    /// The key's group.
    pub group: GroupId,
    /// The generation of the group.
    pub generation: Generation,
}

/// The fences of one member.
#[derive(Debug)]
pub struct Fences {
    keys: HashMap<KeyHash, u64>,
    /// Keys in fence order. An element is obsolete if its number differs from that in `keys`.
    order: VecDeque<(u64, KeyHash)>,
    max_keys: usize,
    partitions: HashMap<Partition, (Tenure, u64)>,
    groups: HashMap<GroupId, (Generation, u64)>,
    /// The global fence.
    floor: u64,
    /// The number of the last position query.
    last_query: u64,
    /// The highest query number that a fence requires.
    required_query: u64,
    /// Query numbers and their resulting LSNs, in ascending order.
    results: VecDeque<(u64, u64)>,
    timeline: u32,
}

impl Fences {
    /// Creates an empty set with at most `max_keys` per-key fences; see [`FENCED_KEYS_MAX`].
    #[must_use]
    pub fn new(max_keys: usize) -> Self {
        Self {
            keys: HashMap::new(),
            order: VecDeque::new(),
            max_keys,
            partitions: HashMap::new(),
            groups: HashMap::new(),
            floor: 0,
            last_query: 0,
            required_query: 0,
            results: VecDeque::new(),
            timeline: 0,
        }
    }

    /// Fences a key. Call this before acknowledging its invalidation.
    pub fn key(&mut self, hash: KeyHash) {
        let number = self.next();
        if self.keys.insert(hash, number) != Some(number) {
            self.order.push_back((number, hash));
        }
        while self.order.len() > self.max_keys {
            let Some((number, hash)) = self.order.pop_front() else {
                return;
            };
            if self.keys.get(&hash) == Some(&number) {
                self.keys.remove(&hash);
                self.floor = self.floor.max(number);
            }
        }
    }

    /// Fences a partition if `tenure` is new, and returns its fence. Call this for every owned partition before
    /// [`ask`](Self::ask), so that the result also covers partitions without a load so far.
    pub fn acts(&mut self, partition: Partition, tenure: Tenure) -> u64 {
        let next = self.last_query + 1;
        let fence = self.partitions.entry(partition).or_insert((tenure, next));
        if fence.0 != tenure {
            *fence = (tenure, next);
        }
        fence.1
    }

    /// Returns the requirement for an owner's load that starts now.
    pub fn need(&mut self, load: &LoadKey) -> ServerRequirement {
        let partition_fence = self.acts(load.hash.partition(), load.tenure);
        let next = self.last_query + 1;
        let group_fence = self
            .groups
            .entry(load.group)
            .or_insert((load.generation, next));
        if group_fence.0 != load.generation {
            *group_fence = (load.generation, next);
        }
        let key_fence = self.keys.get(&load.hash).copied().unwrap_or(0);
        let fence = partition_fence
            .max(group_fence.1)
            .max(key_fence)
            .max(self.floor);
        self.required_query = self.required_query.max(fence);
        // The results are sorted, so the first match has the lowest sufficient LSN.
        let result = self.results.iter().find(|(number, _)| *number >= fence);
        match result {
            Some((_, lsn)) => ServerRequirement::Replayed(Position {
                timeline: self.timeline,
                lsn: *lsn,
            }),
            None => ServerRequirement::Primary,
        }
    }

    /// Whether a fence requires a new position query.
    #[must_use]
    pub fn has_question(&self) -> bool {
        self.required_query > self.last_query
    }

    /// Returns the next query number. Call this before querying the primary's WAL position.
    pub fn ask(&mut self) -> u64 {
        self.last_query += 1;
        self.last_query
    }

    /// Records a query result: the primary's WAL position at or after the start of the query.
    ///
    /// A result from an earlier timeline comes from a former primary and is ignored.
    pub fn answered(&mut self, number: u64, position: Position) {
        if position.timeline < self.timeline {
            // Schedule a retry.
            self.required_query = self.required_query.max(self.last_query + 1);
            return;
        }
        if position.timeline > self.timeline {
            self.timeline = position.timeline;
            self.results.clear();
            // Positions on the earlier timeline are no longer valid.
            self.floor = self.floor.max(number);
        }
        if self.results.back().is_none_or(|(last, _)| *last < number) {
            self.results.push_back((number, position.lsn));
        }
        if self.results.len() > MAX_RESULTS {
            self.results.pop_front();
        }
    }

    /// Records a failed query and schedules a retry.
    pub fn unanswered(&mut self) {
        self.required_query = self.required_query.max(self.last_query + 1);
    }

    /// Returns the number of per-key fences.
    #[must_use]
    pub fn keys(&self) -> usize {
        self.keys.len()
    }

    /// Schedules the next query and returns its number.
    fn next(&mut self) -> u64 {
        let next = self.last_query + 1;
        self.required_query = self.required_query.max(next);
        next
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn load(key: u64, tenure: u64, generation: u32) -> LoadKey {
        LoadKey {
            hash: KeyHash(key),
            tenure: Tenure(tenure),
            group: GroupId(1),
            generation: Generation(generation),
        }
    }

    fn at(timeline: u32, lsn: u64) -> Position {
        Position { timeline, lsn }
    }

    /// Runs a position query that completes immediately.
    fn settle(fences: &mut Fences, position: Position) {
        assert!(fences.has_question());
        let number = fences.ask();
        fences.answered(number, position);
        assert!(!fences.has_question());
    }

    #[test]
    fn a_deleted_key_is_read_only_from_servers_that_have_replayed_the_delete() {
        let mut fences = Fences::new(9);
        let (first, second) = (load(1, 1, 1), load(2, 1, 1));
        assert_eq!(
            fences.need(&first),
            ServerRequirement::Primary,
            "the partition is newly acquired"
        );
        settle(&mut fences, at(1, 100));
        assert_eq!(fences.need(&first), ServerRequirement::Replayed(at(1, 100)));
        assert!(!fences.has_question());

        let before = fences.ask();
        fences.key(KeyHash(1));
        fences.answered(before, at(1, 200));
        assert_eq!(
            fences.need(&first),
            ServerRequirement::Primary,
            "the query started before the delete"
        );
        assert_eq!(
            fences.need(&second),
            ServerRequirement::Replayed(at(1, 100))
        );
        settle(&mut fences, at(1, 300));
        let need = fences.need(&first);
        assert!(need.is_met(at(1, 300)) && !need.is_met(at(1, 299)));
    }

    #[test]
    fn one_position_query_covers_all_partitions_owned_when_it_starts() {
        let mut fences = Fences::new(9);
        let [first, second, later] = [1 << 61, 1 << 62, 1 << 63].map(|key| load(key, 1, 1));
        fences.need(&first);
        fences.acts(second.hash.partition(), Tenure(1));
        settle(&mut fences, at(1, 100));
        assert_eq!(
            fences.need(&second),
            ServerRequirement::Replayed(at(1, 100))
        );
        assert_eq!(
            fences.need(&later),
            ServerRequirement::Primary,
            "acquired after the query"
        );
    }

    #[test]
    fn a_new_tenure_or_generation_needs_a_new_fence() {
        let mut fences = Fences::new(9);
        fences.need(&load(1, 1, 1));
        settle(&mut fences, at(1, 100));
        for loaded in [load(1, 2, 1), load(1, 2, 2)] {
            assert_eq!(
                fences.need(&loaded),
                ServerRequirement::Primary,
                "{loaded:?}"
            );
            settle(&mut fences, at(1, 200));
            assert_ne!(fences.need(&loaded), ServerRequirement::Primary);
        }
    }

    #[test]
    fn an_evicted_fence_applies_to_all_keys() {
        let mut fences = Fences::new(2);
        fences.need(&load(9, 1, 1));
        settle(&mut fences, at(1, 100));
        for key in 1..=3 {
            fences.key(KeyHash(key));
        }
        assert_eq!(fences.keys(), 2);
        assert_eq!(fences.need(&load(9, 1, 1)), ServerRequirement::Primary);
        settle(&mut fences, at(1, 200));
        assert_eq!(
            fences.need(&load(9, 1, 1)),
            ServerRequirement::Replayed(at(1, 200))
        );
        // Repeated invalidations of a key use one fence.
        for lsn in 3..99 {
            fences.key(KeyHash(3));
            settle(&mut fences, at(1, lsn * 100));
        }
        assert!(fences.order.len() <= 2);
    }

    #[test]
    fn after_a_promotion_only_replicas_on_the_new_timeline_qualify() {
        let mut fences = Fences::new(9);
        let first = load(1, 1, 1);
        fences.need(&first);
        settle(&mut fences, at(1, 100));
        fences.key(KeyHash(2));
        settle(&mut fences, at(2, 150));
        let need = fences.need(&first);
        assert!(need.is_met(at(2, 150)) && !need.is_met(at(1, 999)));
        // The former primary still responds.
        let number = fences.ask();
        fences.answered(number, at(1, 500));
        assert!(fences.has_question());
        assert_eq!(fences.need(&first), need);
    }

    #[test]
    fn fences_older_than_all_retained_positions_use_the_oldest() {
        let mut fences = Fences::new(9);
        let first = load(1, 1, 1);
        fences.need(&first);
        for lsn in 0..200 {
            fences.key(KeyHash(7));
            settle(&mut fences, at(1, lsn));
        }
        assert_eq!(fences.results.len(), MAX_RESULTS);
        assert_eq!(
            fences.need(&first),
            ServerRequirement::Replayed(at(1, 200 - MAX_RESULTS as u64))
        );
    }
}
