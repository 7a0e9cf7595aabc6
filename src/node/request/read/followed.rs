//! Reads of groups that follow the database: the staleness limit, `Gcache-After` and strict groups.
//!
//! [`Coverage::plan`](crate::changes::Coverage::plan) decides how to serve a read. It runs before the lookup and with
//! the same view, so the lookup observes every invalidation and reset that the coverage depends on.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use super::lookup::{Lookup, Policy};
use super::{Deferred, Dispatch, ReadPath, WaitReason};
use crate::cache::{Request, Retention, Role};
use crate::changes::result_plan::plan_for_result;
use crate::changes::{After, KeyScope, Lsn, Read, ReadPlan};
use crate::ids::{GroupId, Millis, Partition, as_millis};
use crate::node::diagnostics::metrics::FollowedOutcome;
use crate::ownership::read_action::{self, ReadAction};
use crate::rpc::pipeline::after;
use crate::rpc::pipeline::kinds::Operation;
use crate::rpc::proto::{Call, Detail};
use crate::topology::model::follow::Consistency;
use crate::topology::view::View;
use crate::trace::Span;

/// A read's freshness requirement beyond its group's settings.
#[derive(Clone, Copy, Debug)]
pub(super) enum Requirement {
    None,
    After(After),
    /// No requirement, for a result whose version is behind.
    Behind,
    /// The read has already waited for the barrier of `request`, successfully or not.
    Waited {
        arrived_at: Millis,
        request: u64,
    },
}

/// A read that waits for a barrier.
pub(super) struct BarrierWait {
    key: Bytes,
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

    /// Returns the retention policy for a read without a requirement, or `None` if an ordinary lookup is not
    /// sufficient.
    #[inline(always)]
    pub(super) fn plain_retention(&self, request: &Request<'_>, view: &View) -> Option<Retention> {
        let following = view.following(request.group)?;
        let scope = KeyScope::new(
            view.epoch(),
            request.group,
            following,
            request.hash.partition(),
        );
        let coverage = self.context().changes.coverage();
        Some(Retention {
            serves_retained: coverage.plan_plain(&scope, request.now)?,
            from: following.retained_from,
        })
    }

    /// Serves a read of a followed group, or a read with a requirement. `action` is the action that the lease permits.
    #[inline(never)]
    pub(super) fn read_followed(
        &self,
        lookup: &mut Lookup<'_>,
        action: ReadAction,
        requirement: Requirement,
        view: &View,
    ) -> Dispatch {
        let (group, now) = (lookup.group, lookup.request.now);
        let Some(following) = view.following(group.id) else {
            // The frontend's view still had `follow`.
            return self.read_primary(lookup, action, now);
        };
        let partition = lookup.request.hash.partition();
        let scope = KeyScope::new(view.epoch(), group.id, following, partition);
        let coverage = self.context().changes.coverage();
        let is_owner = action == ReadAction::LookUp(Role::Owner, read_action::Detail::Ordinary);
        let plan = |after| coverage.plan(&scope, Read { after, is_owner }, now);
        let mut plan = match requirement {
            Requirement::None | Requirement::Behind => plan(None),
            Requirement::After(after) => plan(Some(after)),
            Requirement::Waited { request, .. } => {
                coverage.plan_after_barrier(&scope, request, is_owner, now)
            }
        };
        if group.definition.statements().is_some() && !group.is_version(lookup.key) {
            plan = plan_for_result(plan, matches!(requirement, Requirement::Behind));
        }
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
        if coverage.epoch() > view.epoch()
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
        if lookup.call.operation() == Operation::Cached {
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
            self.record_lag(group, wait.partition);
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
    pub(in crate::node) fn share_barrier(&mut self, shared: &mut Option<u64>) {
        if let WaitReason::Barrier(wait) = &mut self.waits_for {
            let changes = &self.path.context().changes;
            wait.request = Some(*shared.get_or_insert_with(|| changes.request_barrier()));
        }
    }
}
