//! A node's deletes: the entry is dropped at once, and the delete is acknowledged when every holder has applied it.

use gcache_core::cache::{AckStatus, Receipt, Role};
use gcache_core::ownership::Authority;
use gcache_core::ownership::settle::{self, AfterDrop, AfterWait};
use gcache_core::topology::model::group::CacheGroup;
use gcache_core::topology::model::partitions::Copies;
use gcache_core::topology::view::PartitionRole;
use gcache_types::ids::Epoch;

use super::call::{Call, LOOK_EVERY, WaitsFor};
use super::member::Member;
use super::slips::Slip;
use super::world::{Happening, NearCacheUse, World, key_of};
use crate::queue::{MILLISECOND, Micros};

/// The delay before a delete is retried.
const AGAIN_AFTER: Micros = 20 * MILLISECOND;

impl World {
    /// Handles a delete: drops the entry at once, and acknowledges when that is safe.
    pub(super) fn take_back(&mut self, mut call: Call) {
        let now = self.now();
        let member = &self.members[&call.to];
        let (standing, group) = self.settles_by(member, call.key);
        let route = settle::effective_route(&standing, Some(&group));
        let hash = self.hash(call.key);
        self.fence_in_time(call.to, call.key);
        let member = &self.members[&call.to];
        let voided = member.cache.delete(self.group(), &key_of(call.key), hash);
        let recalled = self.revoke(call.to, Some(hash));
        let member = &self.members[&call.to];
        let duty = match (self.slip, member.duty(Role::Owner, &route, now)) {
            (Some(Slip::ActsAtOnce), Authority::TakesOver) => Authority::Acts,
            (_, duty) => duty,
        };
        let has_receipts = self.slip != Some(Slip::AcknowledgedAlone)
            && (!voided.receipts.is_empty() || !recalled.is_empty());
        self.seen.forwarded += voided.receipts.len() as u64;
        self.tell(|| format!("{}: drop key {}, {duty:?} {voided:?}", call.to, call.key));
        // Nothing runs concurrently, so the view is the latest.
        let (waits_for, patience) = match settle::after_drop(duty, has_receipts, true) {
            AfterDrop::Acknowledge => return self.acknowledge(&call),
            AfterDrop::WaitForReceipts(patience) => (
                WaitsFor::Receipts(voided.receipts, recalled, standing.route.since),
                patience,
            ),
            AfterDrop::WaitToAct(patience) => (WaitsFor::Arrival(route), patience),
        };
        call.waits_for = Some(waits_for);
        call.until
            .get_or_insert(now + patience.as_micros() as Micros);
        let start = self.members[&call.to].start;
        self.queue
            .push(LOOK_EVERY, Happening::Told(call.to, start, call));
    }

    /// The standing and the group by which this member decides whether a delete is settled.
    fn settles_by(&self, member: &Member, key: usize) -> (PartitionRole, CacheGroup) {
        let standing = member.standing(self.partition(key));
        let group = member.group().clone();
        match self.slip {
            Some(Slip::DroppedUnsettled) => {
                let since = Epoch(0);
                let copies = Copies {
                    since,
                    ..standing.copies
                };
                let group = CacheGroup {
                    copies_since: since,
                    ..group
                };
                (PartitionRole { copies, ..standing }, group)
            }
            _ => (standing, group),
        }
    }

    fn acknowledge(&mut self, call: &Call) {
        self.seen.acknowledged += 1;
        let version = call.version.expect("it is a delete");
        self.tell(|| format!("{}: key {} is {version} from now on", call.to, call.key));
        self.oracle.acknowledged(call.key, version, self.now());
    }

    /// Polls the condition that a delete waits for.
    pub(super) fn told(&mut self, id: u64, start: u64, call: Call) {
        let now = self.now();
        let member = &self.members[&id];
        if member.start != start {
            self.seen.refused += 1;
            return;
        }
        if member.paused_until > now {
            let after = member.paused_until - now;
            return self.queue.push(after, Happening::Told(id, start, call));
        }
        if let Some(WaitsFor::Receipts(_, recalled, _)) = &call.waits_for
            && !self.are_revoked(recalled)
        {
            let again = Happening::Told(id, start, call);
            return self.queue.push(LOOK_EVERY, again);
        }
        let is_over = call.until.is_none_or(|until| now >= until);
        let (goes_on, after) = match call.waits_for.as_ref().expect("the call is waiting") {
            WaitsFor::Arrival(route) => {
                let duty = member.duty(Role::Owner, route, now);
                (duty != Authority::Acts, settle::after_arrival(duty))
            }
            WaitsFor::Receipts(receipts, _, since) => {
                let mut heard = receipts.iter().map(Receipt::heard);
                let heard = heard.find(|heard| *heard != AckStatus::Applied);
                let heard = heard.unwrap_or(AckStatus::Applied);
                let (standing, group) = self.settles_by(member, call.key);
                let (lease, clock) = (member.lease_state(), member.clock(now));
                let is_done = settle::is_settled(&standing, Some(&group), lease, clock);
                // A partition that has moved away and back can bring the old entry with it. Its echo removes that entry, but
                // recalls no copy that was lent in between.
                let has_returned =
                    self.near_cache_use != NearCacheUse::None && standing.route.since != *since;
                let after = settle::after_receipts(heard, is_done && !has_returned, is_over);
                (heard == AckStatus::Waits, after)
            }
        };
        if goes_on && !is_over {
            return self
                .queue
                .push(LOOK_EVERY, Happening::Told(id, start, call));
        }
        match after {
            AfterWait::Acknowledge => self.acknowledge(&call),
            AfterWait::GiveUp(_) => self.seen.refused += 1,
            // Retry from the start: the owner may have changed.
            AfterWait::Again => self.queue.push(AGAIN_AFTER, Happening::Arrive(call)),
        }
    }
}
