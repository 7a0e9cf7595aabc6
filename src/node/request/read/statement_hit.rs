//! The fast path for the versions and results that the frontend of this process reads.

use super::ReadPath;
use super::decision::Arrival;
use crate::cache::{Probe, Role};
use crate::changes::entry_plan::Requirement;
use crate::hash::KeyHash;
use crate::node::diagnostics::metrics::{CallOutcome, FollowedOutcome};
use crate::node::request::responses;
use crate::ownership::read_action::may_answer;
use crate::rpc::pipeline::local::StatementEntry;
use crate::rpc::wire::ResponseItem;

impl ReadPath {
    /// Serves an [ordinary hit](Self::ordinary_hit), and declines any other read without side effects.
    pub(in crate::node) fn statement_hit(&self, read: StatementEntry<'_>) -> Option<ResponseItem> {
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
