//! Stores loaded and transferred entries, evicting others as needed.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::Cache;
use super::budget::charge;
use super::entries::{Entrance, History};
use super::entry::{Entry, Kind, Phase};
use super::flight::Flight;
use super::freshness::Fill;
use super::request::Role;
use super::shard::{Gone, Shard};
use crate::hash::{KeyHash, SHARDS};
use crate::ids::GroupId;

/// Evictions per shard before moving to the next, which spreads the cost of a large value over many shards.
const ROBBED_AT_ONCE: usize = 8;

/// An entry is large if it exceeds 1/N of a shard's share of the budget.
const LARGE_PART: u64 = 16;

impl Cache {
    /// Stores a transferred or copied entry. Returns false if it does not fit, or if the existing entry has newer
    /// stamps or a later fill time.
    ///
    /// Ignores flights and fill tokens. The caller must order it with the key's invalidations, as a transfer stream
    /// does.
    pub fn put(&self, entry: &Entry) -> bool {
        let hash = KeyHash::of(entry.group(), entry.key());
        self.note_order(entry);
        let entrance = Entrance::Moved(History::default());
        self.make_room(hash, entry, entrance);
        self.put_under(&mut self.shard(hash), hash, entry, entrance)
    }

    /// [`put`](Self::put), under the lock of its shard.
    pub(super) fn put_under(
        &self,
        shard: &mut Shard,
        hash: KeyHash,
        entry: &Entry,
        entrance: Entrance,
    ) -> bool {
        if let Some(old) = shard.peek((entry.group(), entry.key(), hash)) {
            let (tenure, generation) = (entry.tenure(), entry.generation());
            let is_same_ownership = (old.tenure(), old.generation()) == (tenure, generation);
            let is_newer = old.is_newer_than(tenure, generation)
                || (is_same_ownership && old.filled_at() > entry.filled_at());
            // The owner's entry takes precedence over a standby's own load. A copy's stamp is not a tenure, so it
            // cannot order the two.
            let makes_room = entry.is_copy() && old.is_standby() && old.generation() <= generation;
            if is_newer && !makes_room {
                return false;
            }
        }
        self.store(shard, hash, entry, entrance)
    }

    /// Atomically closes a flight and stores its result if permitted. Returns whether it was stored.
    pub(super) fn settle(&self, flight: &Arc<Flight>, entry: &Entry, at: &Fill) -> bool {
        self.note_order(entry);
        let is_too_large = matches!(entry.kind(), Kind::Value)
            && entry.value().len() as u64 > at.freshness.max_value_bytes
            || self.is_worth_less(flight.hash, entry);
        if !is_too_large {
            self.make_room(flight.hash, entry, Entrance::Loaded);
        }
        let mut guard = self.shard(flight.hash);
        let shard = &mut *guard;
        let was_open = shard.flights.remove(flight);
        if !was_open || flight.role == Role::LastResort || !flight.token.holds(&at.stamps) {
            return false;
        }
        if let Some(old) = shard.peek((flight.group, &flight.key, flight.hash)) {
            if outlasts(old, entry, flight, at) {
                return false;
            }
            if let Kind::Error(kind) = entry.kind()
                && (outlasts_failure(old, flight.role, at) || flight.retention.keeps(old, at.now))
            {
                if kind.is_remembered() {
                    old.hold(at.now, at.freshness.error_ttl_ms);
                }
                return false;
            }
        }
        if is_too_large || entry.ends_at() <= at.now {
            shard.counts.rejected += u64::from(is_too_large);
            // The result supersedes the existing entry, although it is not stored.
            self.empty_slot(shard, flight, entry);
            return false;
        }
        self.store(shard, flight.hash, entry, Entrance::Loaded)
    }

    /// Ends a flight without storing anything.
    pub(super) fn abandon(&self, flight: &Arc<Flight>) {
        self.shard(flight.hash).flights.remove(flight);
    }

    /// Removes the entry that an unstored result supersedes. An error supersedes nothing.
    fn empty_slot(&self, shard: &mut Shard, flight: &Flight, entry: &Entry) {
        let is_answer = !matches!(entry.kind(), Kind::Error(_));
        if is_answer {
            let key = (flight.group, &*flight.key, flight.hash);
            shard.remove(key, Gone::Displaced, &self.inner.budget);
        }
    }

    /// Replaces the key's entry unconditionally. If the new entry does not fit, the outdated one is still removed.
    fn store(&self, shard: &mut Shard, hash: KeyHash, entry: &Entry, entrance: Entrance) -> bool {
        let budget = &self.inner.budget;
        let bytes = charge(entry);
        let key = (entry.group(), entry.key(), hash);
        let is_again = shard.remove(key, Gone::Displaced, budget);
        let entrance = match entry.is_listed() {
            true => Entrance::Listed,
            false if is_again && !entrance.has_history() => Entrance::Again,
            false => entrance,
        };
        if bytes > budget.limit() {
            shard.counts.rejected += 1;
            return false;
        }
        // Each iteration makes progress: it evicts an entry, or another thread has used the freed memory to store one.
        while !budget.try_reserve(bytes) {
            if !shard.evict_for(entrance, budget) && !self.evict_elsewhere(bytes, entrance) {
                shard.counts.rejected += 1;
                return false;
            }
        }
        shard.insert(hash, entry.clone(), entrance, budget);
        self.inner.taps.offer(entry, hash);
        self.inner.demand.stored(hash, entry);
        true
    }

    /// Sets the groups that use LRU eviction. Applies to entries stored afterwards.
    pub fn list_groups(&self, groups: impl Iterator<Item = GroupId>) {
        let groups: Vec<GroupId> = groups.collect();
        let inner = &self.inner;
        inner
            .any_listed
            .store(!groups.is_empty(), Ordering::Relaxed);
        *inner.listed.write() = groups;
    }

    /// Sets a new entry's eviction policy, which affects its charge.
    pub(super) fn note_order(&self, entry: &Entry) {
        let inner = &self.inner;
        if inner.any_listed.load(Ordering::Relaxed) && inner.listed.read().contains(&entry.group())
        {
            entry.list();
        }
    }

    /// Whether an entry exceeds a shard's share of the budget and fails the admission check.
    fn is_worth_less(&self, hash: KeyHash, entry: &Entry) -> bool {
        let (budget, bytes) = (&self.inner.budget, charge(entry));
        let is_huge = bytes > budget.limit() / SHARDS as u64 && bytes <= budget.limit();
        if !is_huge || entry.is_listed() || budget.fits(bytes) {
            return false;
        }
        let mut shard = self.shard(hash);
        // A replacement for an existing entry is always admitted.
        let is_new = shard.peek((entry.group(), entry.key(), hash)).is_none();
        is_new && !shard.is_welcome(hash, bytes)
    }

    /// Evicts from all shards in turn for a large entry, before its shard is locked. Evicting under that lock would
    /// block readers and empty that shard first, including hot keys of other groups. Small entries evict within their
    /// own shard.
    pub(super) fn make_room(&self, hash: KeyHash, entry: &Entry, entrance: Entrance) {
        let (budget, bytes) = (&self.inner.budget, charge(entry));
        if bytes <= budget.limit() / (SHARDS as u64 * LARGE_PART) || bytes > budget.limit() {
            return;
        }
        // The entry being replaced frees its own charge.
        let key = (entry.group(), entry.key(), hash);
        let old = self.shard(hash).peek(key).map_or(0, charge);
        let missing = bytes.saturating_sub(old);
        let mut empty = 0;
        while !budget.fits(missing) && empty < SHARDS {
            let index = self.inner.next_robbed.fetch_add(1, Ordering::Relaxed) % SHARDS;
            let mut shard = self.inner.shards[index].lock();
            let mut drops_one = || !budget.fits(missing) && shard.evict_for(entrance, budget);
            let has_dropped = (0..ROBBED_AT_ONCE).take_while(|_| drops_one()).count() > 0;
            empty = if has_dropped { 0 } else { empty + 1 };
        }
    }

    /// Evicts from other shards until `bytes` would fit. Returns false if nothing could be evicted.
    ///
    /// The caller holds a shard lock, so this uses `try_lock` to avoid deadlock. Locked shards, including the caller's,
    /// are skipped.
    fn evict_elsewhere(&self, bytes: u64, entrance: Entrance) -> bool {
        let budget = &self.inner.budget;
        let mut has_dropped = false;
        for _ in 0..SHARDS {
            let index = self.inner.next_robbed.fetch_add(1, Ordering::Relaxed) % SHARDS;
            let Some(mut other) = self.inner.shards[index].try_lock() else {
                continue;
            };
            for _ in 0..ROBBED_AT_ONCE {
                if budget.fits(bytes) {
                    return true;
                }
                if !other.evict_for(entrance, budget) {
                    break;
                }
                has_dropped = true;
            }
        }
        has_dropped || budget.fits(bytes)
    }
}

/// Whether `old` takes precedence over the loaded entry `new`, because it is newer than the flight.
fn outlasts(old: &Entry, new: &Entry, flight: &Flight, at: &Fill) -> bool {
    let phase = old.phase(at.now);
    let is_newer = old.is_newer_than(flight.token.tenure, flight.token.generation);
    if phase == Phase::Dead {
        // The result must not depend on whether the entry has been swept.
        return false;
    }
    if !old.is_copy() {
        // A standby cannot serve an entry transferred ahead of a move. If that entry blocked the standby's results,
        // every request would reload. An error leaves it in place for use after the move.
        let is_sent_ahead = flight.role == Role::Standby && !old.is_standby();
        let is_answer = !matches!(new.kind(), Kind::Error(_));
        return is_newer && !(is_sent_ahead && is_answer);
    }
    // An invalid copy never takes precedence. A valid, fresh copy at a standby must have arrived during the load,
    // whatever its stamp, because the lookup would otherwise have hit.
    old.is_valid(&at.stamps, flight.role)
        && match flight.role {
            Role::Standby => phase == Phase::Fresh,
            Role::Owner | Role::LastResort => is_newer,
        }
}

/// Whether `old` is kept after a failed reload: it can be served instead of the error, in this role or once this
/// member's ownership is settled.
fn outlasts_failure(old: &Entry, role: Role, at: &Fill) -> bool {
    let answers_as = |role| old.is_valid(&at.stamps, role);
    old.serves_on_error(at.now) && (answers_as(role) || answers_as(Role::Owner))
}
