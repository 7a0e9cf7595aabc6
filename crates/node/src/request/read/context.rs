//! State and request validation shared by reads and deletes.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::diagnostics::metrics::{CallOutcome, ReadMetrics};
use crate::near_cache::Trackers;
use crate::request::responses::{self, refusal};
use crate::state::LocalId;
use crate::state::change_tracker::ChangeTracker;
use crate::state::fencing::Fencing;
use crate::state::lease::SharedLease;
use gcache_core::cache::{Cache, Role};
use gcache_core::ownership::read_action::may_answer;
use gcache_core::topology::model::group::CacheGroup;
use gcache_core::topology::view::{PartitionRole, View};
use gcache_rpc::proto::{self, Call, Status};
use gcache_rpc::wire::ResponseItem;
use gcache_runtime::clock::Clock;
use gcache_types::hash::{KeyHash, MAX_KEY_BYTES};
use gcache_types::ids::{Epoch, GroupId};

/// Error message of a node without a lease.
pub(in crate::request) const ISOLATED: &str =
    "the owner is isolated from the Raft quorum and holds no lease";

/// The node state needed to validate and serve a call.
pub(in crate::request) struct ReadContext {
    pub(in crate::request) me: LocalId,
    pub(in crate::request) node_lease: SharedLease,
    pub(in crate::request) trackers: Trackers,
    pub(in crate::request) changes: ChangeTracker,
    pub(in crate::request) cache: Cache,
    pub(in crate::request) view: watch::Receiver<Arc<View>>,
    pub(in crate::request) clock: Clock,
    pub(in crate::request) metrics: ReadMetrics,
    /// Maximum duration of a call, even if its caller allows more.
    pub(in crate::request) max_deadline: Duration,
    pub(in crate::request) fencing: Fencing,
}

/// A call that has been validated against one view.
pub(in crate::request) struct ValidatedCall<'a> {
    pub(in crate::request) group: &'a CacheGroup,
    pub(in crate::request) hash: KeyHash,
    pub(in crate::request) placement: PartitionRole,
    pub(in crate::request) role: Role,
    pub(in crate::request) epoch: Epoch,
}

impl ReadContext {
    /// The current view.
    pub(in crate::request) fn view(&self) -> Arc<View> {
        Arc::clone(&self.view.borrow())
    }

    /// Subscribes to view changes.
    pub(in crate::request) fn views(&self) -> watch::Receiver<Arc<View>> {
        self.view.clone()
    }

    /// The call's deadline.
    pub(in crate::request) fn deadline(&self, call: &Call) -> Instant {
        let max = self.max_deadline;
        let timeout = match call.deadline_ms {
            0 => max,
            ms => Duration::from_millis(ms.into()).min(max),
        };
        Instant::now() + timeout
    }

    /// Validates a call against `view`, and determines the role in which this node may serve it.
    ///
    /// # Errors
    /// The error response, already counted if the group exists.
    #[inline(always)]
    pub(in crate::request) fn validate<'a>(
        &self,
        call: &Call,
        key: &Bytes,
        view: &'a View,
    ) -> Result<ValidatedCall<'a>, ResponseItem> {
        let Some(group) = view.cache_group(GroupId(call.group)) else {
            return Err(refusal(call.id, Status::NoSuchGroup, "no such group"));
        };
        if key.is_empty() || key.len() > MAX_KEY_BYTES {
            return Err(self.refuse(call, group, Status::BadKey, "a key must be 1 to 512 bytes"));
        }
        let hash = KeyHash::of(group.id, key);
        let placement = view.standing(self.me.get(), hash.partition());
        let epoch = view.epoch();
        let Some(role) = may_answer(requested_role(call.role()), placement.role) else {
            return Err(self.not_owner(call, group, epoch));
        };
        Ok(ValidatedCall {
            group,
            hash,
            placement,
            role,
            epoch,
        })
    }

    /// Refuses a call of a known group, and counts it.
    pub(in crate::request) fn refuse(
        &self,
        call: &Call,
        group: &CacheGroup,
        status: Status,
        message: &str,
    ) -> ResponseItem {
        self.metrics.count(group, CallOutcome::Refused);
        refusal(call.id, status, message)
    }

    /// Builds and counts a not-owner response for the view of `epoch`.
    pub(in crate::request) fn not_owner(
        &self,
        call: &Call,
        group: &CacheGroup,
        epoch: Epoch,
    ) -> ResponseItem {
        self.metrics.count(group, CallOutcome::NotOwner);
        responses::not_owner(call.id, epoch)
    }
}

/// Converts a call's requested role from its wire type.
#[inline]
pub(in crate::request) fn requested_role(role: proto::Role) -> Role {
    match role {
        proto::Role::Owner => Role::Owner,
        proto::Role::Standby => Role::Standby,
        proto::Role::LastResort => Role::LastResort,
    }
}
