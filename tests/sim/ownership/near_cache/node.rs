//! The node's end of the lease streams: tracking, grants, recalls and resets.

use gcache_core::cache::{Entry, Role};
use gcache_core::near_cache::{MAX_TERM_MS, Renewal, Revocation, Tracker, Validity, term_end};
use gcache_core::ownership::Authority;
use gcache_types::hash::KeyHash;
use gcache_types::ids::{Epoch, Millis};

use super::{Event, FillRequest, Message, Response};
use crate::ownership::call::Call;
use crate::ownership::slips::Slip;
use crate::ownership::world::World;

/// How many of a thousand updates are lost. A real stream loses none, but the frontend must notice the gap.
const LOST_PER_MILLE: u32 = 5;

/// The hash of no key, whose recall has no effect.
const NO_KEY: KeyHash = KeyHash(0);

impl World {
    fn node_clock(&self, id: usize) -> Millis {
        self.members[&self.near.streams[id].endpoints.member].clock(self.now())
    }

    /// The epoch by which the stream's node lends and grants.
    fn lending_epoch(&self, id: usize) -> Epoch {
        let stream = &self.near.streams[id];
        if self.has_slip(Slip::ViewWithoutReset) {
            return stream.epoch;
        }
        self.members[&stream.endpoints.member].view.epoch()
    }

    /// The tracker of a stream that the node considers open.
    fn open_tracker(&mut self, id: usize) -> Option<&mut Tracker> {
        let stream = &mut self.near.streams[id];
        stream.tracker.as_mut().filter(|_| !stream.is_closed)
    }

    pub(super) fn accept_stream(&mut self, id: usize) {
        let stream = &mut self.near.streams[id];
        let member = &self.members[&stream.endpoints.member];
        if !stream.is_closed && stream.start == member.start {
            stream.epoch = member.view.epoch();
            stream.tracker = Some(Tracker::new(stream.epoch));
        }
    }

    pub(super) fn close_at_node(&mut self, id: usize) {
        self.near.streams[id].is_closed = true;
        if self.has_slip(Slip::TrackerDroppedWithStream) {
            self.near.streams[id].tracker = None;
        }
    }

    /// Tracks the key of a read before its lookup. Returns whether a hit may be lent.
    pub(in crate::ownership) fn track(&mut self, call: &Call, role: Role, duty: Authority) -> bool {
        let Some(FillRequest { stream, .. }) = call.fill else {
            return false;
        };
        let is_acting = duty == Authority::Acts
            || (duty == Authority::TakesOver && self.has_slip(Slip::LentBeforeSettled));
        let is_owner = (call.role, role) == (Role::Owner, Role::Owner);
        let is_late = self.has_slip(Slip::TrackedAfterLookup);
        is_acting && is_owner && (is_late || self.track_key(stream, call.key))
    }

    fn track_key(&mut self, id: usize, key: usize) -> bool {
        let (hash, now) = (self.hash(key), self.node_clock(id));
        let (epoch, max_keys) = (self.lending_epoch(id), self.near.max_keys);
        let Some(tracker) = self.open_tracker(id) else {
            return false;
        };
        let evicts = tracker.tracked_keys() == max_keys && !tracker.holds(hash);
        let is_lent = tracker.lend(hash, epoch, max_keys, now);
        assert!(tracker.tracked_keys() <= max_keys);
        if is_lent && evicts {
            self.seen.untracked += 1;
            self.tell(|| format!("stream {id}: key {key} displaces another"));
            if self.has_slip(Slip::UntrackedWithoutRecall) {
                let update = self.open_tracker(id).and_then(Tracker::take_update);
                let mut update = update.expect("a key was recalled");
                *update.keys.last_mut().expect("a key was recalled") = NO_KEY;
                self.transmit(id, Message::Update(update));
            }
        }
        is_lent
    }

    /// Responds with a hit to a read that requested a fill.
    pub(in crate::ownership) fn respond_to_fill(
        &mut self,
        call: &Call,
        entry: &Entry,
        is_lent: bool,
    ) {
        let (Some(request), Ok(version)) = (call.fill, entry.value().try_into()) else {
            return;
        };
        let member = &self.members[&call.to];
        let ttl_ms = entry.ttl_left_ms(member.clock(self.now()));
        let response = Response {
            fill: request.fill,
            key: call.key,
            version: u64::from_le_bytes(version),
            ttl_ms: ttl_ms.try_into().unwrap_or(0),
            epoch: member.view.epoch(),
            is_lent,
        };
        if is_lent && self.has_slip(Slip::TrackedAfterLookup) {
            let after = self.delay();
            return self.schedule(request.stream, after, Event::LateTracking(response));
        }
        self.transmit(request.stream, Message::Response(response));
    }

    /// Tracks a key after its lookup. Only an invalidation in between is to matter, so a new view cancels the loan.
    pub(super) fn track_late(&mut self, id: usize, response: Response) {
        let member = &self.members[&self.near.streams[id].endpoints.member];
        let is_lent = member.view.epoch() == response.epoch && self.track_key(id, response.key);
        let response = Response {
            is_lent,
            ..response
        };
        self.transmit(id, Message::Response(response));
    }

    pub(super) fn grant_lease(&mut self, id: usize, renewal: Renewal) {
        let now = self.node_clock(id);
        let mut validity = Validity {
            epoch: self.lending_epoch(id),
            lease: self.members[&self.near.streams[id].endpoints.member].lease_state(),
            max_term_ms: MAX_TERM_MS,
            groups: Vec::new(),
        };
        if self.has_slip(Slip::GrantBeyondNodeLease) {
            validity.lease.until = Millis(u64::MAX);
        }
        if let Some(tracker) = self.open_tracker(id) {
            tracker.renew(renewal, &validity, now);
            if tracker.is_update_due() {
                self.send_update(id);
            }
        }
    }

    pub(super) fn confirm_recalls(&mut self, id: usize, recalls: u64) {
        let now = self.node_clock(id);
        if let Some(tracker) = self.open_tracker(id) {
            tracker.confirm(recalls, now);
        }
    }

    fn send_update(&mut self, id: usize) {
        let Some(mut update) = self.open_tracker(id).and_then(Tracker::take_update) else {
            return;
        };
        if self.has_slip(Slip::GrantOvertakesRecall)
            && let Some(grant) = update.grant.take()
        {
            let after = self.delay();
            self.schedule(id, after, Event::UnorderedGrant(grant));
        }
        // An injected bug must be caught without the help of a fault that cannot occur.
        if self.slip.is_none() && self.dice.chance(LOST_PER_MILLE) {
            return self.tell(|| format!("stream {id}: lost {update:?}"));
        }
        self.transmit(id, Message::Update(update));
    }

    /// Recalls a key on all streams of a member, or resets them for its view. Returns what to wait for, by stream.
    pub(in crate::ownership) fn revoke(
        &mut self,
        member: u64,
        hash: Option<KeyHash>,
    ) -> Vec<(usize, Revocation)> {
        let mut revocations = Vec::new();
        for id in 0..self.near.streams.len() {
            if self.near.streams[id].endpoints.member == member
                && let Some(revocation) = self.revoke_on(id, hash)
            {
                let longest = term_end(self.node_clock(id), MAX_TERM_MS);
                assert!(revocation.until <= longest, "the wait exceeds a lease");
                self.send_update(id);
                revocations.push((id, revocation));
            }
        }
        match (self.slip, hash) {
            (Some(Slip::DeleteDoesNotWait), Some(_)) | (Some(Slip::ViewDoesNotWait), None) => {
                Vec::new()
            }
            _ => revocations,
        }
    }

    fn revoke_on(&mut self, id: usize, hash: Option<KeyHash>) -> Option<Revocation> {
        let (now, epoch, slip) = (self.node_clock(id), self.lending_epoch(id), self.slip);
        let stream = &mut self.near.streams[id];
        let is_closed = stream.is_closed;
        (stream.tracker).take_if(|tracker| is_closed && now >= tracker.leased_until());
        let tracker = stream.tracker.as_mut()?;
        match hash {
            Some(hash) if slip == Some(Slip::SecondDeleteDoesNotWait) && !tracker.holds(hash) => {
                None
            }
            Some(hash) => tracker.recall(hash, now),
            None if slip == Some(Slip::ViewWithoutReset) => None,
            None => {
                stream.epoch = epoch;
                let revocation = tracker.reset(epoch, now);
                self.send_update(id);
                revocation
            }
        }
    }

    /// Whether the frontends can no longer serve what was recalled.
    pub(in crate::ownership) fn are_revoked(&self, revocations: &[(usize, Revocation)]) -> bool {
        revocations.iter().all(|&(id, revocation)| {
            let tracker = self.near.streams[id].tracker.as_ref();
            tracker.is_none_or(|tracker| tracker.is_finished(revocation, self.node_clock(id)))
        })
    }
}
