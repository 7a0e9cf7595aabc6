//! Lends values to frontends under a stream's lease.
//!
//! [`gcache_core::near_cache`] has the rules. They require this order: record the key, check the view, and only then look up
//! the value.

use super::ReadPath;
use crate::near_cache::LeaseStream;
use gcache_core::cache::Role;
use gcache_core::changes::KeyScope;
use gcache_core::near_cache::Covered;
use gcache_core::ownership::Authority;
use gcache_core::topology::view::{Role as ViewRole, View};
use gcache_rpc::pipeline::after;
use gcache_rpc::proto::{Call, Detail, Op, Status, Via};
use gcache_rpc::wire::ResponseItem;
use gcache_types::hash::KeyHash;
use gcache_types::ids::{GroupId, Partition};

impl ReadPath {
    /// Tracks the key of a near-cache fill, if permitted. Must be called before the lookup, with the same `view`.
    /// Returns whether the response may be [marked as lent](mark_lent).
    pub(crate) fn track(
        &self,
        call: &Call,
        key: &[u8],
        view: &View,
        stream: Option<&LeaseStream>,
    ) -> bool {
        let (context, trackers, group) = (self.context(), self.trackers(), GroupId(call.group));
        let Some(stream) = stream.filter(|_| trackers.is_enabled_for(view, group)) else {
            return false;
        };
        let key = match call.op() {
            Op::Get | Op::GetUnmarked | Op::Cached => key,
            Op::GetAfter | Op::CachedAfter => {
                self.announce_position(group, stream);
                after::bare_key(key)
            }
            _ => return false,
        };
        let (hash, now) = (KeyHash::of(group, key), context.clock.now());
        let placement = view.standing(context.me.get(), hash.partition());
        placement.role == ViewRole::Owner
            && context
                .node_lease
                .state()
                .duty(Role::Owner, &placement.route, now)
                == Authority::Acts
            && stream.lend(hash, view.epoch(), trackers.max_keys_per_stream(), now)
    }

    /// Tells a frontend which tokens its entries of the group satisfy.
    pub(crate) fn announce_position(&self, group: GroupId, stream: &LeaseStream) {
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
}

/// Marks an ordinary hit as cacheable by the frontend for its remaining TTL.
pub(crate) fn mark_lent(item: &mut ResponseItem) {
    let response = &mut item.answer;
    let is_value = matches!(response.status(), Status::Ok | Status::Absent);
    let is_unmarked = response.detail() == Detail::None;
    if is_value && is_unmarked && response.via() == Via::Hit {
        let remaining_ms = response.ttl_ms.clamp(0, u32::MAX.into());
        response.lent_ms = u32::try_from(remaining_ms).unwrap_or_default();
    }
}
