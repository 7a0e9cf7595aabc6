//! Stores loaded and transferred entries, and evicts to make room for them or to fit a reduced memory budget.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::Cache;
use super::accounts::RemovalCause;
use super::budget::charge;
use super::entries::{History, Insertion, SAMPLE_SIZE};
use super::entry::{Entry, Phase};
use super::flight::Flight;
use super::freshness::Fill;
use super::request::Role;
use super::shard::Shard;
use super::shared_metadata::Kind;
use gcache_types::entry_key::shared_slot;
use gcache_types::hash::{KeyHash, SHARDS};
use gcache_types::ids::{GroupId, Millis};

/// Evictions per shard before moving to the next, which spreads the cost of a large value over many shards.
const EVICTIONS_PER_SHARD: usize = 8;

/// An entry is large if it exceeds 1/N of a shard's share of the budget.
const LARGE_ENTRY_DIVISOR: u64 = 16;

impl Cache {
    /// Stores a transferred or copied entry. Returns false if it does not fit, or if the existing entry has newer
    /// stamps or a later fill time.
    ///
    /// Ignores flights and fill tokens. The caller must order it with the key's invalidations, as a transfer stream
    /// does.
    pub fn put(&self, entry: &Entry) -> bool {
        let hash = KeyHash::of(entry.group(), entry.key());
        self.assign_policy(entry);
        let insertion = Insertion::Moved(History::default());
        self.evict_ahead(hash, entry, insertion);
        self.put_locked(&mut self.shard(hash), hash, entry, insertion)
    }

    /// As [`put`](Self::put), for a caller that holds the shard lock.
    pub(super) fn put_locked(
        &self,
        shard: &mut Shard,
        hash: KeyHash,
        entry: &Entry,
        insertion: Insertion,
    ) -> bool {
        if let Some(old) = shard.peek((entry.group(), entry.key(), hash)) {
            let (tenure, generation) = (entry.tenure(), entry.generation());
            let is_same_ownership = (old.tenure(), old.generation()) == (tenure, generation);
            let is_newer = old.is_newer_than(tenure, generation)
                || (is_same_ownership && old.filled_at() > entry.filled_at());
            // The owner's entry takes precedence over a standby's own load. A copy's stamp is not a tenure, so it
            // cannot order the two.
            let overrides = entry.is_copy() && old.is_standby() && old.generation() <= generation;
            if is_newer && !overrides {
                return false;
            }
        }
        self.store(shard, hash, entry, insertion)
    }

    /// Atomically closes a flight and stores its result if permitted. Returns whether it was stored.
    pub(super) fn store_result(&self, flight: &Arc<Flight>, entry: &Entry, fill: &Fill) -> bool {
        self.assign_policy(entry);
        let is_too_large = matches!(entry.kind(), Kind::Value)
            && entry.value().len() as u64 > fill.freshness.max_value_bytes
            || self.fails_admission(flight.hash, entry);
        if !is_too_large {
            self.evict_ahead(flight.hash, entry, Insertion::Loaded);
        }
        let mut guard = self.shard(flight.hash);
        let shard = &mut *guard;
        let was_open = shard.flights.remove(flight);
        if !was_open || flight.role == Role::LastResort || !flight.token.is_valid(&fill.stamps) {
            return false;
        }
        if let Some(old) = shard.peek((flight.group, &flight.key, flight.hash)) {
            if takes_precedence(old, entry, flight, fill) {
                return false;
            }
            if let Kind::Error(kind) = entry.kind()
                && (survives_failure(old, flight.role, fill)
                    || flight.retention.retains(old, fill.now))
            {
                if kind.is_remembered() {
                    old.back_off(fill.now, fill.freshness.error_ttl_ms);
                }
                return false;
            }
        }
        if is_too_large || entry.expires_at() <= fill.now {
            shard.counts.rejected += u64::from(is_too_large);
            // The result supersedes the existing entry, although it is not stored.
            self.remove_superseded(shard, flight, entry);
            return false;
        }
        self.store(shard, flight.hash, entry, Insertion::Loaded)
    }

    /// How long a load with this hash has been running, if one is in flight.
    pub fn running_ms(&self, hash: KeyHash, now: Millis) -> Option<u64> {
        self.shard(hash).flights.running_ms(hash, now)
    }

    /// Ends a flight without storing anything.
    pub(super) fn abandon(&self, flight: &Arc<Flight>) {
        self.shard(flight.hash).flights.remove(flight);
    }

    /// Removes the entry that an unstored result supersedes. An error supersedes nothing.
    fn remove_superseded(&self, shard: &mut Shard, flight: &Flight, entry: &Entry) {
        let is_success = !matches!(entry.kind(), Kind::Error(_));
        if is_success {
            let key = (flight.group, &*flight.key, flight.hash);
            shard.remove(key, RemovalCause::Displaced, &self.inner.budget);
        }
    }

    /// Replaces the key's entry unconditionally. If the new entry does not fit, the outdated one is still removed.
    fn store(&self, shard: &mut Shard, hash: KeyHash, entry: &Entry, insertion: Insertion) -> bool {
        let budget = &self.inner.budget;
        let bytes = charge(entry);
        let key = (entry.group(), entry.key(), hash);
        let is_replacement = shard.remove_replaced(key, budget);
        let insertion = match entry.is_lru() {
            true => Insertion::Lru,
            false if is_replacement && !insertion.has_history() => Insertion::Replacement,
            false => insertion,
        };
        if bytes > budget.limit_for(entry.group()) {
            shard.counts.rejected += 1;
            return false;
        }
        // Each iteration makes progress: it evicts an entry, or another thread has used the freed memory to store one.
        while !budget.try_reserve(bytes) {
            if !shard.evict_for(insertion, budget)
                && !self.evict_from_other_shards(bytes, insertion)
            {
                shard.counts.rejected += 1;
                return false;
            }
        }
        shard.insert(hash, entry.clone(), insertion, budget);
        self.inner.subscriptions.offer(entry, hash);
        self.inner.demand.record_insert(hash, entry);
        true
    }

    /// Sets the groups that use LRU eviction. Applies to entries stored afterwards.
    pub fn list_groups(&self, groups: impl Iterator<Item = GroupId>) {
        let groups: Vec<GroupId> = groups.collect();
        let inner = &self.inner;
        inner
            .has_lru_groups
            .store(!groups.is_empty(), Ordering::Relaxed);
        *inner.lru_groups.write() = groups;
    }

    /// Sets a new entry's eviction policy, which affects its charge.
    pub(super) fn assign_policy(&self, entry: &Entry) {
        let inner = &self.inner;
        if inner.has_lru_groups.load(Ordering::Relaxed)
            && inner.lru_groups.read().contains(&entry.group())
        {
            entry.set_lru();
        }
    }

    /// Whether an entry exceeds a shard's share of the budget and fails the admission check.
    fn fails_admission(&self, hash: KeyHash, entry: &Entry) -> bool {
        let (budget, bytes) = (&self.inner.budget, charge(entry));
        let is_huge = bytes > budget.limit() / SHARDS as u64 && bytes <= budget.limit();
        if !is_huge || entry.is_lru() || budget.fits(bytes) {
            return false;
        }
        let mut shard = self.shard(hash);
        // A replacement for an existing entry is always admitted.
        let is_new = match shared_slot(entry.key()) {
            slot @ Some(_) => shard
                .entries
                .peek(hash, |old| shared_slot(old.key()) == slot),
            None => shard.peek((entry.group(), entry.key(), hash)),
        }
        .is_none();
        is_new && !shard.admits(hash, bytes)
    }

    /// Performs the evictions for an entry that must precede the locking of its shard.
    pub(super) fn evict_ahead(&self, hash: KeyHash, entry: &Entry, insertion: Insertion) {
        // First, so that a group at its share evicts no other group.
        self.evict_for_share(hash, entry);
        self.evict_for_large(hash, entry, insertion);
    }

    /// Evicts from all shards in turn for a large entry, before its shard is locked. Evicting under that lock would
    /// block readers and empty that shard first, including hot keys of other groups. Small entries evict within their
    /// own shard.
    fn evict_for_large(&self, hash: KeyHash, entry: &Entry, insertion: Insertion) {
        let (budget, bytes) = (&self.inner.budget, charge(entry));
        if bytes <= budget.limit() / (SHARDS as u64 * LARGE_ENTRY_DIVISOR)
            || bytes > budget.limit_for(entry.group())
        {
            return;
        }
        // The entry being replaced frees its own charge.
        let key = (entry.group(), entry.key(), hash);
        let old = self.shard(hash).peek(key).map_or(0, charge);
        let missing = bytes.saturating_sub(old);
        let mut empty_shards = 0;
        while !budget.fits(missing) && empty_shards < SHARDS {
            let first = self.next_eviction_shard();
            let mut shard = self.inner.shards[first].lock();
            let mut evictions = EVICTIONS_PER_SHARD;
            // LRU groups do not rank their entries by score.
            if shard.entries.len() < SAMPLE_SIZE && !entry.is_lru() {
                drop(shard);
                let Some(lowest) = self.lowest_scoring_shard(first) else {
                    return;
                };
                (shard, evictions) = (self.inner.shards[lowest].lock(), 1);
            }
            let mut evict_one = || !budget.fits(missing) && shard.evict_for(insertion, budget);
            let has_evicted = (0..evictions).take_while(|_| evict_one()).count() > 0;
            empty_shards = if has_evicted { 0 } else { empty_shards + 1 };
        }
    }

    /// Returns the shard with the lowest-scoring entry, among as many shards from `first` on as hold a full sample. With
    /// large values, one shard has so few entries that even its worst is often popular. `None` if all are empty.
    fn lowest_scoring_shard(&self, first: usize) -> Option<usize> {
        let (mut lowest, mut sampled) = (None, 0);
        let others = std::iter::repeat_with(|| self.next_eviction_shard());
        for index in std::iter::once(first).chain(others).take(SHARDS) {
            let mut shard = self.inner.shards[index].lock();
            if let Some(score) = shard.lowest_score()
                && lowest.is_none_or(|(lowest, _)| score < lowest)
            {
                lowest = Some((score, index));
            }
            sampled += shard.entries.len();
            if sampled >= SAMPLE_SIZE {
                break;
            }
        }
        lowest.map(|(_, index)| index)
    }

    /// Evicts from other shards until `bytes` would fit. Returns false if nothing could be evicted.
    ///
    /// The caller holds a shard lock, so this uses `try_lock` to avoid deadlock. Locked shards, including the caller's,
    /// are skipped.
    fn evict_from_other_shards(&self, bytes: u64, insertion: Insertion) -> bool {
        let budget = &self.inner.budget;
        let mut has_evicted = false;
        for _ in 0..SHARDS {
            let index = self.next_eviction_shard();
            let Some(mut other) = self.inner.shards[index].try_lock() else {
                continue;
            };
            for _ in 0..EVICTIONS_PER_SHARD {
                if budget.fits(bytes) {
                    return true;
                }
                if !other.evict_for(insertion, budget) {
                    break;
                }
                has_evicted = true;
            }
        }
        has_evicted || budget.fits(bytes)
    }

    /// Returns the memory budget in bytes.
    #[must_use]
    pub fn memory(&self) -> u64 {
        self.inner.budget.limit()
    }

    /// Sets the budget for subsequent insertions. Call [`shrink`](Self::shrink) to evict any excess.
    pub fn resize(&self, memory_bytes: u64) {
        self.inner.budget.set_limit(memory_bytes);
        self.inner.demand.resize(memory_bytes);
    }

    /// If the cache is over budget, evicts a batch of entries from the next shard in round-robin order. Returns whether
    /// it is still over budget.
    ///
    /// Holds one shard lock briefly.
    pub fn shrink(&self) -> bool {
        /// Evictions per call, which take less than 0.1 ms.
        const BATCH_ENTRIES: usize = 128;
        let budget = &self.inner.budget;
        if budget.fits(0) {
            return false;
        }
        let index = self.next_eviction_shard();
        let mut shard = self.inner.shards[index].lock();
        let mut dropped = 0;
        while dropped < BATCH_ENTRIES && !budget.fits(0) && shard.evict(budget) {
            dropped += 1;
        }
        !budget.fits(0)
    }

    /// Returns the number of the next shard to evict from, in round-robin order.
    #[inline]
    fn next_eviction_shard(&self) -> usize {
        let cursor = &self.inner.next_eviction_shard;
        cursor.fetch_add(1, Ordering::Relaxed) % SHARDS
    }
}

/// Whether `old` takes precedence over the loaded entry `new`, because it is newer than the flight.
fn takes_precedence(old: &Entry, new: &Entry, flight: &Flight, fill: &Fill) -> bool {
    let phase = old.phase(fill.now);
    let is_newer = old.is_newer_than(flight.token.tenure, flight.token.generation);
    if phase == Phase::Dead {
        // The result must not depend on whether the entry has been swept.
        return false;
    }
    if !old.is_copy() {
        // A standby cannot serve an entry transferred ahead of a move. If that entry blocked the standby's results,
        // every request would reload. An error leaves it in place for use after the move.
        let is_pretransferred = flight.role == Role::Standby && !old.is_standby();
        let is_success = !matches!(new.kind(), Kind::Error(_));
        return is_newer && !(is_pretransferred && is_success);
    }
    // An invalid copy never takes precedence. A valid, fresh copy at a standby must have arrived during the load,
    // whatever its stamp, because the lookup would otherwise have hit.
    old.is_valid(&fill.stamps, flight.role)
        && match flight.role {
            Role::Standby => phase == Phase::Fresh,
            Role::Owner | Role::LastResort => is_newer,
        }
}

/// Whether `old` is kept after a failed reload: it can be served instead of the error, in this role or once this
/// member's ownership is settled.
fn survives_failure(old: &Entry, role: Role, fill: &Fill) -> bool {
    let is_valid_as = |role| old.is_valid(&fill.stamps, role);
    old.serves_on_error(fill.now) && (is_valid_as(role) || is_valid_as(Role::Owner))
}
