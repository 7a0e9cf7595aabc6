//! The fast path for the versions and results that the frontend of this process reads.

use super::ReadPath;
use super::statements::check_key;
use crate::cache::{Probe, Request, Role};
use crate::changes::result_plan::plan_for_result;
use crate::changes::{KeyScope, Read, ReadPlan};
use crate::hash::KeyHash;
use crate::node::diagnostics::metrics::{CallOutcome, FollowedOutcome};
use crate::node::request::responses;
use crate::ownership::read_action::{self, Detail, ReadAction, may_answer};
use crate::rpc::pipeline::local::StatementEntry;
use crate::rpc::wire::ResponseItem;

impl ReadPath {
    /// Returns a fresh entry that this node owns and that is current for the read. It makes the same decisions as
    /// [`begin`](Self::begin), and declines any other read without side effects.
    pub(in crate::node) fn statement_hit(&self, read: StatementEntry<'_>) -> Option<ResponseItem> {
        let (context, view, key) = (self.context(), self.view(), read.key);
        if view.cluster() != read.cluster || view.epoch() < read.epoch {
            return None;
        }
        let group = view.cache_group(read.group)?;
        check_key(group, key, Role::Owner).ok()?;
        let (hash, now) = (KeyHash::of(group.id, key), context.clock.now());
        let placement = view.standing(context.me.get(), hash.partition());
        let role = may_answer(Role::Owner, placement.role)?;
        let authority = context.node_lease.state().duty(role, &placement.route, now);
        let action = read_action::answer(authority, role, group.definition.on_isolated);
        if action != ReadAction::LookUp(Role::Owner, Detail::Ordinary) {
            return None;
        }
        let scope = KeyScope::of(&view, group.id, hash.partition())?;
        let followed = Read {
            after: read.after,
            is_owner: true,
        };
        let mut plan = context.changes.coverage().plan(&scope, followed, now);
        if !group.is_version(key) {
            plan = plan_for_result(plan, false);
        }
        if !matches!(plan, ReadPlan::Current { .. }) {
            return None;
        }
        let request = Request {
            group: group.id,
            key,
            hash,
            role,
            stamps: placement.stamps_of(group),
            now,
        };
        let max_bytes = self.shared.settings.max_value_bytes;
        let entry = context
            .cache
            .get_fresh_value(&request, Probe::new(hash), max_bytes)?;
        context.metrics.count(group, CallOutcome::Hit);
        if read.after.is_some() {
            context
                .metrics
                .count_followed(group, FollowedOutcome::Covered);
        }
        Some(responses::for_hit(0, entry, now))
    }
}
