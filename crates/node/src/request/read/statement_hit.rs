//! The fast path for the versions and results that the frontend of this process reads.

use super::ReadPath;
use super::decision::Arrival;
use crate::diagnostics::metrics::{CallOutcome, FollowedOutcome};
use crate::request::responses;
use gcache_core::cache::{Probe, Role};
use gcache_core::changes::entry_plan::Requirement;
use gcache_core::ownership::read_action::may_answer;
use gcache_rpc::pipeline::local::StatementEntry;
use gcache_rpc::wire::ResponseItem;
use gcache_types::hash::KeyHash;

impl ReadPath {
    /// Serves an [ordinary hit](Self::ordinary_hit), and declines any other read without side effects.
    pub(crate) fn statement_hit(&self, read: StatementEntry<'_>) -> Option<ResponseItem> {
        let (context, view) = (self.context(), self.view());
        if view.cluster() != read.cluster || view.epoch() < read.epoch {
            return None;
        }
        let group = view.cache_group(read.group)?;
        let hash = KeyHash::of(group.id, read.key);
        let placement = view.standing(context.me.get(), hash.partition());
        let arrival = Arrival {
            group,
            key: read.key,
            hash,
            placement,
            role: may_answer(Role::Owner, placement.role)?,
            requirement: read.after.map_or(Requirement::None, Requirement::After),
        };
        let (now, lease) = (context.clock.now(), context.node_lease.state());
        let entry = self.ordinary_hit(&arrival, Probe::new(hash), &view, lease, now)?;
        context.metrics.count(group, CallOutcome::Hit);
        if read.after.is_some() {
            context
                .metrics
                .count_followed(group, FollowedOutcome::Covered);
        }
        Some(responses::for_hit(0, entry, now))
    }
}
