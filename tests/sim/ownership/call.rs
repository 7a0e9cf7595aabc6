//! A client's call to a member, and the member's initial checks on it.

use gcache_core::cache::{Receipt, Role};
use gcache_core::near_cache::Revocation;
use gcache_core::ownership::read_action::may_answer;
use gcache_core::topology::view::Route;
use gcache_types::ids::Epoch;

use super::near_cache::FillRequest;
use super::world::{Happening, World};
use crate::queue::{MILLISECOND, Micros};

/// How long a call with a newer epoch waits for it.
const EPOCH_WAIT: Micros = 200 * MILLISECOND;

/// The polling interval of a waiting call.
pub(super) const LOOK_EVERY: Micros = 5 * MILLISECOND;

/// A read or a delete sent to a member.
#[derive(Debug)]
pub(super) struct Call {
    pub(super) number: u64,
    pub(super) key: usize,
    /// The row version committed before a delete was sent; `None` for a read.
    pub(super) version: Option<u64>,
    pub(super) began: Micros,
    pub(super) to: u64,
    pub(super) role: Role,
    pub(super) epoch: Epoch,
    tries: u32,
    /// Set if it asks for a fill under a stream lease.
    pub(super) fill: Option<FillRequest>,
    /// What a delete waits for, once it does.
    pub(super) waits_for: Option<WaitsFor>,
    /// Its deadline, set at its first wait.
    pub(super) until: Option<Micros>,
}

/// What a delete waits for.
#[derive(Debug)]
pub(super) enum WaitsFor {
    /// For the member to act as the owner on this route.
    Arrival(Route),
    /// For the delete's recipients to apply it, and for frontends to confirm their recalls. The epoch is the
    /// partition's `since` when the value was dropped.
    Receipts(Vec<Receipt>, Vec<(usize, Revocation)>, Epoch),
}

impl Call {
    pub(super) fn read(number: u64, key: usize, began: Micros) -> Self {
        Self {
            number,
            key,
            version: None,
            began,
            to: 0,
            role: Role::Owner,
            epoch: Epoch(0),
            tries: 0,
            fill: None,
            waits_for: None,
            until: None,
        }
    }

    pub(super) fn delete(number: u64, key: usize, version: u64, began: Micros) -> Self {
        Self {
            version: Some(version),
            ..Self::read(number, key, began)
        }
    }

    pub(super) fn is_delete(&self) -> bool {
        self.version.is_some()
    }
}

impl World {
    /// Handles the arrival of a call, or its retry after a wait.
    pub(super) fn arrive(&mut self, mut call: Call) {
        let now = self.now();
        let member = &self.members[&call.to];
        if member.paused_until > now {
            let after = member.paused_until - now;
            return self.queue.push(after, Happening::Arrive(call));
        }
        if call.epoch > member.view.epoch() {
            if u64::from(call.tries) * LOOK_EVERY < EPOCH_WAIT {
                call.tries += 1;
                self.queue.push(LOOK_EVERY, Happening::Arrive(call));
            }
            return;
        }
        let own = member.standing(self.partition(call.key)).role;
        let Some(role) = may_answer(call.role, own) else {
            self.seen.refused += 1;
            return;
        };
        if call.is_delete() {
            return match role {
                Role::Owner => self.take_back(call),
                _ => self.seen.refused += 1,
            };
        }
        self.read(call, role);
    }
}
