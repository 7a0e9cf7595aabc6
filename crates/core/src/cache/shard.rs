//! One shard: its entries, their accounting and its flights.
//!
//! Everything here runs under the shard lock. Every insertion and removal goes through `insert` or `account_removal`,
//! which keep the byte and group totals consistent.

use std::collections::HashMap;
use std::sync::Arc;

use super::accounts::{Account, RemovalCause};
use super::budget::{Budget, charge};
use super::demand::Stride;
use super::entries::{Cursor, Entries, ExportCursor, History, HitRates, Insertion, SlotValue};
use super::entry::{Entry, Phase, Retention};
use super::flight::Flights;
use super::request::{Request, Role};
use super::shared_metadata::Kind;
use super::stats::{Counts, GroupStats, Stats};
use gcache_types::entry_key::shared_slot;
use gcache_types::hash::KeyHash;
use gcache_types::ids::{GroupId, Millis, Partition};

/// A key with its group and its hash.
pub(super) type Key<'a> = (GroupId, &'a [u8], KeyHash);

impl SlotValue for Entry {
    fn bytes(&self) -> usize {
        charge(self) as usize
    }

    fn prefetch(&self) {
        self.prefetch();
    }
}

/// The action that a lookup takes on a matching entry.
enum LookupAction {
    Serve(Phase),
    Pass,
    Drop(RemovalCause),
}

/// Aligned to two cache lines, so that neighbouring locks do not contend for one.
#[repr(align(128))]
pub(super) struct Shard {
    pub(super) entries: Entries<Entry>,
    pub(super) flights: Flights,
    bytes: u64,
    groups: HashMap<GroupId, (GroupStats, Arc<Account>)>,
    pub(super) counts: Counts,
    /// Samples lookups for the workload estimates.
    pub(super) stride: Stride,
    /// Time of the last lookup, which eviction uses as the current time.
    now: Millis,
}

impl Shard {
    pub(super) fn new(number: usize, hit_rates: Arc<HitRates>) -> Self {
        Self {
            entries: Entries::new(number, hit_rates),
            flights: Flights::default(),
            bytes: 0,
            groups: HashMap::new(),
            counts: Counts::default(),
            stride: Stride::new(number),
            now: Millis(0),
        }
    }

    /// Returns the entry that may serve `request` and its phase, which is never `Dead`.
    ///
    /// Records an access. Removes the entry if it is permanently invalid or expired.
    pub(super) fn lookup(
        &mut self,
        request: &Request<'_>,
        retention: Retention,
        budget: &Budget,
    ) -> Option<(Entry, Phase)> {
        if request.role == Role::LastResort {
            return None;
        }
        self.now = request.now;
        let (group, key) = (request.group, request.key);
        let is_match = |entry: &Entry| entry.is_for(group, key);
        let entry = self.entries.get(request.hash, is_match)?;
        match classify(entry, request, retention) {
            LookupAction::Serve(phase) => Some((entry.clone(), phase)),
            LookupAction::Pass => None,
            LookupAction::Drop(cause) => {
                self.remove((group, key, request.hash), cause, budget);
                None
            }
        }
    }

    /// Returns the fresh value for `request` if its size is at most `max_bytes`. Records an access only on success.
    /// Tries the slot `hint` first.
    #[inline(always)]
    pub(super) fn fresh_value(
        &mut self,
        request: &Request<'_>,
        hint: usize,
        max_bytes: usize,
    ) -> Option<Entry> {
        self.now = request.now;
        let entry = self.entries.get_near(
            request.hash,
            hint,
            #[inline(always)]
            |entry| {
                entry.is_for(request.group, request.key)
                    && entry.kind() == Kind::Value
                    && entry.value().len() <= max_bytes
                    && entry.is_valid(&request.stamps, request.role)
                    && entry.phase(request.now) == Phase::Fresh
            },
        );
        entry.cloned()
    }

    /// Returns the key's entry, servable or not, without recording an access.
    pub(super) fn peek(&self, (group, key, hash): Key<'_>) -> Option<&Entry> {
        self.entries.peek(hash, |entry| entry.is_for(group, key))
    }

    /// Records an access that occurred on another member. Returns false if there is no entry.
    pub(super) fn touch(&mut self, hash: KeyHash) -> bool {
        self.entries.get(hash, |_| true).is_some()
    }

    /// Returns the entry with this hash, without recording an access.
    pub(super) fn peek_hash(&self, hash: KeyHash) -> Option<&Entry> {
        self.entries.peek(hash, |_| true)
    }

    /// Inserts an entry. Its charge must be reserved, and its key must be absent.
    pub(super) fn insert(
        &mut self,
        hash: KeyHash,
        entry: Entry,
        insertion: Insertion,
        budget: &Budget,
    ) {
        while self.entries.is_full() && self.evict(budget) {}
        if let Some(collision) = self.entries.take_collision(hash) {
            self.account_removal(&collision, RemovalCause::Displaced, budget);
        }
        let bytes = charge(&entry);
        self.bytes += bytes;
        let first = || (GroupStats::default(), budget.accounts.get(entry.group()));
        let (group, account) = self.groups.entry(entry.group()).or_insert_with(first);
        account.add(bytes);
        group.bytes += bytes;
        group.entries += 1;
        if entry.is_copy() {
            group.copied_bytes += bytes;
            group.copies += 1;
        }
        self.counts.stored += 1;
        let expires_at = entry.expires_at();
        self.entries.insert(hash, entry, expires_at, insertion);
    }

    /// The admission check for an entry larger than a shard's share of the budget.
    pub(super) fn admits(&mut self, hash: KeyHash, bytes: u64) -> bool {
        self.entries.admits(hash, bytes as usize, self.now)
    }

    /// The lowest score of an entry that an eviction would consider, or `None` if the shard is empty.
    pub(super) fn lowest_score(&mut self) -> Option<f32> {
        self.entries.lowest_score(self.now)
    }

    /// Removes the key's entry. Returns false if there is none.
    pub(super) fn remove(
        &mut self,
        (group, key, hash): Key<'_>,
        cause: RemovalCause,
        budget: &Budget,
    ) -> bool {
        let removed = self.entries.remove(hash, |entry| entry.is_for(group, key));
        self.account_if_removed(removed, cause, budget)
    }

    /// Removes the entry that a new one with this key replaces, which may have another key in the same shared slot.
    #[inline]
    pub(super) fn remove_replaced(&mut self, (group, key, hash): Key<'_>, budget: &Budget) -> bool {
        let Some(slot) = shared_slot(key) else {
            return self.remove((group, key, hash), RemovalCause::Displaced, budget);
        };
        let removed = self.entries.remove(hash, |entry| {
            entry.group() == group && shared_slot(entry.key()) == Some(slot)
        });
        self.account_if_removed(removed, RemovalCause::Displaced, budget)
    }

    /// Evicts one entry. Returns false if there is no candidate.
    pub(super) fn evict(&mut self, budget: &Budget) -> bool {
        self.evict_for(Insertion::Loaded, budget)
    }

    /// As [`evict`](Self::evict), for an insertion of the given kind.
    pub(super) fn evict_for(&mut self, insertion: Insertion, budget: &Budget) -> bool {
        let Some(entry) = self.entries.evict_for(insertion, self.now) else {
            return false;
        };
        self.account_eviction(&entry, budget);
        true
    }

    /// Evicts one entry of `group`. Returns its charge, or 0 if none was found.
    pub(super) fn evict_from(&mut self, group: GroupId, budget: &Budget) -> u64 {
        if !self.groups.contains_key(&group) {
            return 0;
        }
        let evicted = self
            .entries
            .evict_matching(|entry| entry.group() == group, self.now);
        evicted.map_or(0, |entry| {
            self.account_eviction(&entry, budget);
            charge(&entry)
        })
    }

    fn account_eviction(&mut self, entry: &Entry, budget: &Budget) {
        let cause = if entry.expires_at() <= self.now {
            RemovalCause::Expired
        } else {
            let age_ms = self.now.since(entry.filled_at());
            self.counts.evicted_ages.record(age_ms);
            RemovalCause::Evicted
        };
        self.account_removal(entry, cause, budget);
    }

    fn account_if_removed(
        &mut self,
        entry: Option<Entry>,
        cause: RemovalCause,
        budget: &Budget,
    ) -> bool {
        if let Some(entry) = &entry {
            self.account_removal(entry, cause, budget);
        }
        entry.is_some()
    }

    /// Ends the TTL of the key's entry, and removes it if it has no stale windows. Returns false if there is no entry.
    pub(super) fn expire(
        &mut self,
        (group, key, hash): Key<'_>,
        now: Millis,
        budget: &Budget,
    ) -> bool {
        let Some(entry) = self.peek((group, key, hash)).cloned() else {
            return false;
        };
        entry.end_freshness(now);
        if entry.phase(now) == Phase::Dead {
            return self.remove((group, key, hash), RemovalCause::Deleted, budget);
        }
        let expires_at = entry.expires_at();
        self.entries
            .set_expiry(hash, |entry| entry.is_for(group, key), expires_at)
    }

    /// Examines up to `scan_budget` slots and removes up to `max_entries` expired entries. Returns the number removed.
    pub(super) fn sweep_some(
        &mut self,
        cursor: &mut Cursor,
        (max_entries, mut scan_budget): (usize, usize),
        now: Millis,
        budget: &Budget,
    ) -> usize {
        if !self.entries.may_have_expired(now) {
            *cursor = Cursor::END;
            return 0;
        }
        let mut dropped = 0;
        while dropped < max_entries
            && let Some(entry) = self.entries.take_expired(cursor, &mut scan_budget, now)
        {
            self.account_removal(&entry, RemovalCause::Expired, budget);
            dropped += 1;
        }
        if cursor.is_at_end() {
            self.entries.update_earliest_expiry();
        }
        dropped
    }

    /// Examines up to `max` entries and removes those that satisfy `is_obsolete`. Returns their number and total
    /// charge.
    pub(super) fn invalidate_batch(
        &mut self,
        cursor: &mut Cursor,
        mut max: usize,
        is_obsolete: impl Fn(&Entry) -> bool,
        budget: &Budget,
    ) -> (u64, u64) {
        let (before, mut entries) = (self.bytes, 0);
        while let Some(entry) = self.entries.take_next(cursor, &mut max, &is_obsolete) {
            self.account_removal(&entry, RemovalCause::Invalidated, budget);
            entries += 1;
        }
        (entries, before - self.bytes)
    }

    /// See [`Entries::export_batch`].
    pub(super) fn export_batch(
        &self,
        export: &mut ExportCursor,
        limits: (usize, usize),
        is_selected: impl Fn(Partition) -> bool,
        visit: impl FnMut(&Entry, History) -> bool,
    ) -> bool {
        self.entries
            .export_batch(export, limits, is_selected, visit)
    }

    /// The number of entries.
    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    /// Adds this shard's statistics to `stats`.
    pub(super) fn add_to(&self, stats: &mut Stats) {
        stats.bytes += self.bytes;
        stats.entries += self.entries.len() as u64;
        stats.flights += self.flights.len() as u64;
        stats.counts.add(&self.counts);
        for (&group, (shard_stats, _)) in &self.groups {
            let sum = stats.groups.entry(group).or_default();
            sum.bytes += shard_stats.bytes;
            sum.entries += shard_stats.entries;
            sum.copied_bytes += shard_stats.copied_bytes;
            sum.copies += shard_stats.copies;
        }
    }

    /// Updates the accounting for a removed entry.
    fn account_removal(&mut self, entry: &Entry, cause: RemovalCause, budget: &Budget) {
        let bytes = charge(entry);
        self.bytes -= bytes;
        let (group, account) = self
            .groups
            .get_mut(&entry.group())
            .expect("a group with entries has statistics");
        account.remove(bytes, cause);
        group.bytes -= bytes;
        group.entries -= 1;
        if entry.is_copy() {
            group.copied_bytes -= bytes;
            group.copies -= 1;
        }
        if group.entries == 0 {
            self.groups.remove(&entry.group());
        }
        budget.release(bytes);
        let count = match cause {
            RemovalCause::Displaced => &mut self.counts.displaced,
            RemovalCause::Evicted => &mut self.counts.evicted,
            RemovalCause::Expired => &mut self.counts.expired,
            RemovalCause::Invalidated => &mut self.counts.voided,
            RemovalCause::Deleted => &mut self.counts.deleted,
        };
        *count += 1;
    }

    /// Recomputes the accounting from the entries and panics on a mismatch.
    #[cfg(test)]
    pub(super) fn check(&self) {
        let mut groups: HashMap<GroupId, GroupStats> = HashMap::new();
        let mut entries = 0;
        for entry in self.entries.all() {
            let group = groups.entry(entry.group()).or_default();
            group.bytes += charge(entry);
            group.entries += 1;
            group.copied_bytes += u64::from(entry.is_copy()) * charge(entry);
            group.copies += u64::from(entry.is_copy());
            entries += 1;
        }
        let recorded = self.groups.iter().map(|(id, (stats, _))| (*id, *stats));
        assert_eq!(groups, recorded.collect(), "group sums");
        assert_eq!(
            groups.values().map(|group| group.bytes).sum::<u64>(),
            self.bytes,
            "bytes"
        );
        assert_eq!(entries, self.entries.len());
    }
}

/// Handles an entry that is invalid under the request's stamps.
#[cold]
fn classify_invalid(entry: &Entry, request: &Request<'_>, retention: Retention) -> LookupAction {
    let retained = retention.stamps_for(entry, &request.stamps, request.now);
    let stamps = retained.unwrap_or(request.stamps);
    if retention.serves_retained && entry.is_valid(&stamps, request.role) {
        LookupAction::Serve(Phase::Fresh)
    } else if entry.is_obsolete(&stamps) {
        LookupAction::Drop(RemovalCause::Invalidated)
    } else {
        LookupAction::Pass
    }
}

fn classify(entry: &Entry, request: &Request<'_>, retention: Retention) -> LookupAction {
    if !entry.is_valid(&request.stamps, request.role) {
        return classify_invalid(entry, request, retention);
    }
    match entry.phase(request.now) {
        Phase::Dead => LookupAction::Drop(RemovalCause::Expired),
        // A standby does not serve stale-while-revalidate, because the owner may still be up. It does serve a copy on
        // origin errors, as the owner would, because it receives every delete.
        Phase::Stale if request.role == Role::Standby => LookupAction::Serve(Phase::StaleOnError),
        phase => LookupAction::Serve(phase),
    }
}
