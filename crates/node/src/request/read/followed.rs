//! Reads of groups that follow the database: the staleness limit, `Gcache-After` and strict groups.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use super::decision::Decision;
use super::lookup::{Lookup, Policy};
use super::{Deferred, Dispatch, ReadPath, WaitReason};
use crate::diagnostics::metrics::FollowedOutcome;
use gcache_core::cache::{Retention, Role};
use gcache_core::changes::entry_plan::Requirement;
use gcache_core::changes::{After, KeyScope, Lsn, ReadPlan};
use gcache_core::ownership::read_action::{self, ReadAction};
use gcache_core::topology::model::follow::Consistency;
use gcache_core::topology::view::View;
use gcache_rpc::pipeline::after;
use gcache_rpc::proto::{Call, Detail, Op};
use gcache_runtime::trace::Span;
use gcache_types::entry_key::EntryKind;
use gcache_types::ids::{GroupId, Millis, Partition, as_millis};

/// A read that waits for a barrier.
pub(super) struct BarrierWait {
    key: Bytes,
    kind: EntryKind,
    partition: Partition,
    arrived_at: Millis,
    token: Option<Lsn>,
    /// The number of the barrier request, once there is one.
    request: Option<u64>,
}

impl ReadPath {
    /// Starts a read that has a `Gcache-After` token.
    #[cold]
    pub(super) fn read_after(
        &self,
        mut call: Call,
        mut key: Bytes,
        view: &View,
        span: &Span,
    ) -> Dispatch {
        let after = after::detach(&mut call, &mut key);
        self.read(&call, &key, Requirement::After(after), view, span)
    }

    /// Serves a read of a followed group, or a read with a requirement.
    #[inline(never)]
    pub(super) fn read_followed(
        &self,
        lookup: &mut Lookup<'_>,
        decision: &Decision<'_>,
        requirement: Requirement,
        view: &View,
    ) -> Dispatch {
        let (group, now) = (lookup.group, lookup.request.now);
        let Decision { action, plan, .. } = *decision;
        let Some(following) = view.following(group.id) else {
            return self.read_primary(lookup, action, now);
        };
        let follow = &following.follow;
        let is_plain = matches!(requirement, Requirement::None | Requirement::Behind)
            && follow.consistency == Consistency::Bounded;
        lookup.policy.allows_stale = is_plain;
        lookup.policy.retention.from = following.retained_from;
        if let ReadPlan::Current { serves_retained } = plan {
            lookup.policy.retention.serves_retained = serves_retained;
            match requirement {
                Requirement::None | Requirement::Behind => {}
                Requirement::After(_) => self.count(lookup, FollowedOutcome::Covered),
                Requirement::Waited { .. } => self.count(lookup, FollowedOutcome::Waited),
            }
            return self.look_up(lookup, action);
        }
        if self.context().changes.coverage().epoch() > view.epoch()
            && let latest = self.view()
            && latest.epoch() > view.epoch()
        {
            // A barrier is newer than `view`. Retry with the latest view instead of degrading the read.
            return self.read(lookup.call, lookup.key, requirement, &latest, lookup.span);
        }
        let max_staleness_ms = as_millis(follow.max_staleness);
        match (plan, requirement) {
            (ReadPlan::Behind, _) => self.read_behind(lookup, action, max_staleness_ms),
            (ReadPlan::AwaitBarrier, _) if !self.shared.lagging.declines(group.id) => {
                self.await_barrier(lookup, requirement)
            }
            (_, Requirement::Waited { arrived_at, .. }) => {
                self.read_primary(lookup, action, arrived_at)
            }
            _ if is_plain => self.read_primary(
                lookup,
                action,
                Millis(now.0.saturating_sub(max_staleness_ms)),
            ),
            _ => self.read_primary(lookup, action, now),
        }
    }

    #[cold]
    fn read_behind(
        &self,
        lookup: &mut Lookup<'_>,
        action: ReadAction,
        max_staleness_ms: u64,
    ) -> Dispatch {
        lookup.policy.retention.serves_retained = true;
        // A last resort reads the primary, and `isolated` already implies unbounded staleness.
        if let ReadAction::LookUp(Role::Owner | Role::Standby, _) = action {
            lookup.policy.behind_max_age_ms = Some(max_staleness_ms);
            self.count(lookup, FollowedOutcome::Behind);
        }
        self.look_up(lookup, action)
    }

    /// Loads the key from the primary by a query that starts after `not_before`, and caches nothing.
    #[cold]
    fn read_primary(
        &self,
        lookup: &mut Lookup<'_>,
        action: ReadAction,
        not_before: Millis,
    ) -> Dispatch {
        let context = self.context();
        let detail = match action {
            ReadAction::Refusal => return self.look_up(lookup, action),
            ReadAction::CachedOrLastResort(_)
            | ReadAction::LookUp(_, read_action::Detail::Isolated) => Detail::Isolated,
            ReadAction::LookUp(..) => Detail::None,
        };
        if lookup.call.op() == Op::Cached {
            return Dispatch::Now(self.not_cached(lookup));
        }
        self.count(lookup, FollowedOutcome::Primary);
        lookup.policy = Policy {
            retention: Retention::NONE,
            behind_max_age_ms: None,
            allows_stale: false,
        };
        let result = context
            .cache
            .join_started_after(&lookup.request, not_before);
        self.respond(lookup, result, detail)
    }

    fn await_barrier(&self, lookup: &Lookup<'_>, requirement: Requirement) -> Dispatch {
        let mut token = None;
        if let Requirement::After(After::Position(position)) = requirement {
            self.context().changes.token_uncovered(position.lsn);
            token = Some(position.lsn);
        }
        let wait = WaitReason::Barrier(BarrierWait {
            key: lookup.key.clone(),
            kind: lookup.kind,
            partition: lookup.request.hash.partition(),
            arrived_at: lookup.request.now,
            token,
            request: None,
        });
        Dispatch::Deferred(self.defer(*lookup.call, self.context().deadline(lookup.call), wait))
    }

    /// Waits for the barrier, and then restarts the read with the latest view. Cancel-safe.
    pub(super) async fn after_barrier(
        &self,
        mut call: Call,
        wait: BarrierWait,
        deadline: Instant,
        span: &Span,
    ) -> Dispatch {
        let changes = &self.context().changes;
        let request = wait.request.unwrap_or_else(|| changes.request_barrier());
        let remaining = || deadline.saturating_duration_since(Instant::now());
        // Reserve half of the remaining time for the load that follows.
        let timeout = self.shared.settings.barrier_wait.min(remaining() / 2);
        let (group, started_at) = (GroupId(call.group), Instant::now());
        let is_covered = self
            .is_covered_within(group, wait.partition, request, timeout)
            .await;
        if let Some(token) = wait.token {
            changes.token_waited(token);
        }
        // A caller's short deadline says nothing about the stream.
        if !is_covered && started_at.elapsed() >= self.shared.settings.barrier_wait {
            self.record_lag(group, wait.kind, wait.partition);
        }
        // Zero would mean no deadline.
        call.deadline_ms = u32::try_from(remaining().as_millis())
            .unwrap_or(u32::MAX)
            .max(1);
        let arrived_at = wait.arrived_at;
        self.read(
            &call,
            &wait.key,
            Requirement::Waited {
                arrived_at,
                request,
            },
            &self.view(),
            span,
        )
    }

    /// Waits for the barrier of `request`. A group that is no longer followed counts as covered. Cancel-safe.
    pub(super) async fn is_covered_within(
        &self,
        group: GroupId,
        partition: Partition,
        request: u64,
        timeout: Duration,
    ) -> bool {
        let changes = &self.context().changes;
        changes
            .wait_until(Instant::now() + timeout, |coverage| {
                let scope = KeyScope::of(&self.view(), group, partition);
                scope.is_none_or(|scope| coverage.covers_request(&scope, request))
            })
            .await
    }

    fn count(&self, lookup: &Lookup<'_>, outcome: FollowedOutcome) {
        self.context().metrics.count_followed(lookup.group, outcome);
    }
}

impl Deferred {
    /// Lets the reads of one message share a barrier request. `shared` is `None` until the first read makes the
    /// request.
    pub(crate) fn share_barrier(&mut self, shared: &mut Option<u64>) {
        if let WaitReason::Barrier(wait) = &mut self.waits_for {
            let changes = &self.path.context().changes;
            wait.request = Some(*shared.get_or_insert_with(|| changes.request_barrier()));
        }
    }
}
