//! Filling: what a landed flight or a transfer leaves in the cache, and how room is made for it.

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

/// How many entries are taken from one other shard before the next one is asked: large values are
/// paid for by many shards, not by one alone.
const ROBBED_AT_ONCE: usize = 8;

/// An entry that has more than this part of what a shard has, if all have the same, is a large one.
const LARGE_PART: u64 = 16;

impl Cache {
    /// Stores an entry that was made elsewhere: a transferred one, or an owner's copy. False if it
    /// did not fit, or if the key has an entry that is newer, by its stamps or by its fill.
    ///
    /// It knows of no flight and no token: the caller orders it with the invalidations of the same
    /// key, as a move's one stream does.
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
            // The owner's word is better than what a standby loaded. The stamp of a copy is no tenure: it does
            // not say which is newer.
            let makes_room = entry.is_copy() && old.is_standby() && old.generation() <= generation;
            if is_newer && !makes_room {
                return false;
            }
        }
        self.store(shard, hash, entry, entrance)
    }

    /// Ends an open flight and keeps its answer if it may be kept, in one step under one lock.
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
            // What the origin says now is newer than what is in the slot, stored or not.
            self.empty_slot(shard, flight, entry);
            return false;
        }
        self.store(shard, flight.hash, entry, Entrance::Loaded)
    }

    /// Ends a flight without storing anything.
    pub(super) fn abandon(&self, flight: &Arc<Flight>) {
        self.shard(flight.hash).flights.remove(flight);
    }

    /// Drops what an unstored answer has overtaken. A failure overtakes nothing.
    fn empty_slot(&self, shard: &mut Shard, flight: &Flight, entry: &Entry) {
        let is_answer = !matches!(entry.kind(), Kind::Error(_));
        if is_answer {
            let key = (flight.group, &*flight.key, flight.hash);
            shard.remove(key, Gone::Displaced, &self.inner.budget);
        }
    }

    /// Puts `entry` in its slot, whatever is there, if room can be made for it. If not, the slot is
    /// left empty: its old entry is out of date.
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
        // Ends: every round drops an entry. Others may take the room first, and then they have
        // stored theirs.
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

    /// Entries of these groups go in the order of their last use alone, from the next one on that is stored.
    pub fn list_groups(&self, groups: impl Iterator<Item = GroupId>) {
        let groups: Vec<GroupId> = groups.collect();
        let inner = &self.inner;
        inner
            .any_listed
            .store(!groups.is_empty(), Ordering::Relaxed);
        *inner.listed.write() = groups;
    }

    /// Notes on a new entry in what order it will go: that decides what it costs.
    pub(super) fn note_order(&self, entry: &Entry) {
        let inner = &self.inner;
        if inner.any_listed.load(Ordering::Relaxed) && inner.listed.read().contains(&entry.group())
        {
            entry.list();
        }
    }

    /// Whether an entry is larger than all that a shard has, and worth less than what would have to go for it.
    fn is_worth_less(&self, hash: KeyHash, entry: &Entry) -> bool {
        let (budget, bytes) = (&self.inner.budget, charge(entry));
        let is_huge = bytes > budget.limit() / SHARDS as u64 && bytes <= budget.limit();
        if !is_huge || entry.is_listed() || budget.fits(bytes) {
            return false;
        }
        let mut shard = self.shard(hash);
        // One whose key has a value already takes the place of that.
        let is_new = shard.peek((entry.group(), entry.key(), hash)).is_none();
        is_new && !shard.is_welcome(hash, bytes)
    }

    /// Makes room for a large entry before the lock of its shard is taken, from all shards in turn. Under that lock it
    /// would throw out its own shard first, hot keys of other groups included, while others wait. A small one takes
    /// the place of what is worth least in its own shard.
    pub(super) fn make_room(&self, hash: KeyHash, entry: &Entry, entrance: Entrance) {
        let (budget, bytes) = (&self.inner.budget, charge(entry));
        if bytes <= budget.limit() / (SHARDS as u64 * LARGE_PART) || bytes > budget.limit() {
            return;
        }
        // What is in its slot goes in any case.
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

    /// Makes room in other shards until `bytes` would fit; false if nothing could be dropped.
    ///
    /// `try_lock`, because the own shard is locked: two that wait for each other's shard would
    /// wait for ever. A shard that is busy, the own one included, is passed by.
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

/// Whether an entry stays in its slot although the origin has answered with `new`: it is newer than the question.
fn outlasts(old: &Entry, new: &Entry, flight: &Flight, at: &Fill) -> bool {
    let phase = old.phase(at.now);
    let is_newer = old.is_newer_than(flight.token.tenure, flight.token.generation);
    if phase == Phase::Dead {
        // Whether the sweep has been here makes no difference.
        return false;
    }
    if !old.is_copy() {
        // What an owner has sent ahead of a move answers no caller of a standby. If it kept a standby's answers out,
        // each of these callers would load anew. A failure leaves it, for the time after the move.
        let is_sent_ahead = flight.role == Role::Standby && !old.is_standby();
        let is_answer = !matches!(new.kind(), Kind::Error(_));
        return is_newer && !(is_sent_ahead && is_answer);
    }
    // A copy that does not count keeps nothing out. One that counts at a standby, and is fresh, came during the
    // load, whatever its stamp is: before, it would have answered.
    old.is_valid(&at.stamps, flight.role)
        && match flight.role {
            Role::Standby => phase == Phase::Fresh,
            Role::Owner | Role::LastResort => is_newer,
        }
}

/// Whether an entry stays in its slot although its reload has failed: it is a value that answers in place of the
/// failure, in this role, or once this member is known as the owner.
fn outlasts_failure(old: &Entry, role: Role, at: &Fill) -> bool {
    let answers_as = |role| old.is_valid(&at.stamps, role);
    old.serves_on_error(at.now) && (answers_as(role) || answers_as(Role::Owner))
}
