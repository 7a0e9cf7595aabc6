//! Lends values to frontends: under a stream's lease, or by a per-key loan to a frontend of an older release.
//!
//! [`crate::near_cache`] and [`crate::ownership::loans`] have the rules. Both require this order: record the key, check
//! the view, and only then look up the value.

use std::sync::Arc;

use super::ReadPath;
use crate::cache::Role;
use crate::changes::KeyScope;
use crate::hash::KeyHash;
use crate::ids::{GroupId, Millis, Partition};
use crate::near_cache::Covered;
use crate::node::request::near_cache::Borrower;
use crate::node::request::near_cache::trackers::LeaseStream;
use crate::ownership::Authority;
use crate::ownership::loans::term_ms;
use crate::rpc::pipeline::after;
use crate::rpc::proto::{Call, Detail, Op, Status, Via};
use crate::rpc::wire::ResponseItem;
use crate::topology::model::follow::Consistency;
use crate::topology::view::{Role as ViewRole, View};

impl ReadPath {
    /// Tracks the key of a near-cache fill, if permitted. Must be called before the lookup, with the same `view`.
    /// Returns the term for [`mark_lent`]: 0 if denied, otherwise unlimited, because the stream's lease limits it.
    pub(in crate::node) fn track(
        &self,
        call: &Call,
        key: &[u8],
        view: &View,
        stream: Option<&LeaseStream>,
    ) -> u32 {
        let (context, trackers, group) = (self.context(), self.trackers(), GroupId(call.group));
        let Some(stream) = stream.filter(|_| trackers.is_enabled_for(view, group)) else {
            return 0;
        };
        let key = match call.op() {
            Op::Get | Op::GetUnmarked | Op::Cached => key,
            Op::GetAfter | Op::CachedAfter => {
                self.announce_position(group, stream);
                after::bare_key(key)
            }
            _ => return 0,
        };
        let (hash, now) = (KeyHash::of(group, key), context.clock.now());
        let placement = view.standing(context.me.get(), hash.partition());
        let is_tracked = placement.role == ViewRole::Owner
            && context
                .node_lease
                .state()
                .duty(Role::Owner, &placement.route, now)
                == Authority::Acts
            && stream.lend(hash, view.epoch(), trackers.max_keys_per_stream(), now);
        if is_tracked { u32::MAX } else { 0 }
    }

    /// Tells a frontend which tokens its entries of the group satisfy.
    pub(in crate::node) fn announce_position(&self, group: GroupId, stream: &LeaseStream) {
        let (context, view) = (self.context(), self.view());
        // Checked last: without a lease, another owner may have acknowledged the barrier's invalidations.
        if let Some(scope) = KeyScope::of(&view, group, Partition(0))
            && let Some(position) = context.changes.coverage().complete_position(&scope)
            && context.node_lease.is_valid(context.clock.now())
        {
            let epoch = view.epoch();
            (self.trackers()).announce(stream, group, Covered { epoch, position });
        }
    }

    /// Records a requested per-key loan, if permitted. Must be called before the lookup, with the same `view`. Returns
    /// the term for [`mark_lent`] in milliseconds; 0 if denied.
    #[cold]
    pub(in crate::node) fn grant_loan(
        &self,
        call: &Call,
        key: &[u8],
        view: &Arc<View>,
        to: &Borrower,
    ) -> u32 {
        if after::is_attached(call) {
            return 0;
        }
        let (context, group) = (self.context(), GroupId(call.group));
        let hash = KeyHash::of(group, key);
        let placement = view.standing(context.me.get(), hash.partition());
        let requested_ms = context
            .near_cache
            .loans()
            .max_ms()
            .min(call.borrow_ms.into());
        let (lease, now) = (context.node_lease.state(), context.clock.now());
        let authority = lease.duty(Role::Owner, &placement.route, now);
        let limit_ms = self.loan_limit_ms(view, group, hash.partition(), now);
        let term_ms = term_ms(requested_ms, authority, lease, now).min(limit_ms);
        if placement.role != ViewRole::Owner || term_ms == 0 {
            return 0;
        }
        let is_recorded = context
            .near_cache
            .loans()
            .record_loan(hash, to, term_ms, now);
        // Applying a newer view recalls only the loans recorded before it.
        let is_latest = Arc::ptr_eq(view, &context.view());
        if is_recorded && is_latest {
            u32::try_from(term_ms).unwrap_or(u32::MAX)
        } else {
            0
        }
    }

    /// The maximum loan term that expires before the key can exceed its group's `max_staleness`. 0 for a strict group.
    fn loan_limit_ms(&self, view: &View, group: GroupId, partition: Partition, now: Millis) -> u64 {
        let Some(following) = view.following(group) else {
            return u64::MAX;
        };
        if following.follow.consistency == Consistency::Strict {
            return 0;
        }
        let scope = KeyScope::new(view.epoch(), group, following, partition);
        let until = self.context().changes.coverage().current_until(&scope);
        until.map_or(0, |until| until.since(now))
    }
}

/// Marks an ordinary hit as cacheable by the frontend for `term_ms`, capped at its remaining TTL.
pub(in crate::node) fn mark_lent(item: &mut ResponseItem, term_ms: u32) {
    let response = &mut item.answer;
    let is_value = matches!(response.status(), Status::Ok | Status::Absent);
    let is_unmarked = response.detail() == Detail::None;
    if is_value && is_unmarked && response.via() == Via::Hit {
        let remaining_ms = response.ttl_ms.clamp(0, term_ms.into());
        response.lent_ms = u32::try_from(remaining_ms).unwrap_or_default();
    }
}
