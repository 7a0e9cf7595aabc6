//! The per-key steps that single-key and multi-key requests share.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use super::Core;
use super::access::Grant;
use super::metrics::Outcome;
use super::problem::Problem;
use crate::route::{ReadMode, RequestContext, RouteError, Routed, Router, WhenFull};
use gcache_core::topology::model::group::CacheGroup;
use gcache_rpc::proto::{Answer, Op};

/// The invalidation timeout of a `no-cache` read. Near-cache leases can delay an invalidation by half this time.
const INVALIDATION_TIMEOUT: Duration = Duration::from_secs(1);

/// The invalidation may use at most 1/N of the request's remaining time; the rest is for the load.
const INVALIDATION_DIVISOR: u32 = 3;

/// One authorized request to a group.
#[derive(Clone, Copy)]
pub(crate) struct Operation<'a> {
    pub(crate) core: &'a Core,
    pub(crate) router: &'a Router,
    pub(crate) group: &'a Arc<CacheGroup>,
    pub(crate) ctx: RequestContext<'a>,
    /// Identifies the token for which misses are counted.
    pub(crate) grant: Grant,
}

impl Operation<'_> {
    /// Converts the routing outcome of an invalidation to the client's result.
    pub(crate) fn invalidation_result(
        self,
        outcome: Result<Routed, RouteError>,
    ) -> Result<(), Problem> {
        match outcome {
            Ok(routed) => self.problem(&routed.reply.answer).map_or(Ok(()), Err),
            // No other node can invalidate for an unreachable owner.
            Err(reason @ RouteError::Unreachable) => {
                Err(self.route_problem(reason).retry_after_failover())
            }
            Err(reason) => Err(self.route_problem(reason)),
        }
    }

    /// Invalidates a key for a `no-cache` read, and returns how to read it. Fails only if the request is invalid.
    pub(crate) async fn prepare_reload(
        self,
        key: Bytes,
        when_full: WhenFull,
    ) -> Result<ReadMode, Problem> {
        if self.group.definition.statements().is_some() {
            return Ok(ReadMode::BYPASS);
        }
        let ((deadline, span), now) = (self.ctx, Instant::now());
        let share = deadline.saturating_duration_since(now) / INVALIDATION_DIVISOR;
        let ctx = (now + share.min(INVALIDATION_TIMEOUT), span);
        let invalidation = self
            .router
            .try_invalidate(Op::Delete, self.group, key, ctx, when_full);
        match self.invalidation_result(invalidation.await) {
            Ok(()) => Ok(ReadMode::Reload),
            Err(problem) if problem.status().is_client_error() => Err(problem),
            Err(_) => Ok(ReadMode::BYPASS),
        }
    }

    /// Counts a node's response to a read if it is degraded or a miss, and returns its outcome.
    pub(crate) fn record(&self, routed: &Routed) -> Outcome {
        let outcome = self.core.record(routed);
        if outcome == Outcome::Miss {
            self.core.guard.count_miss(self.grant);
        }
        outcome
    }

    /// The problem that a node reported, if any.
    pub(crate) fn problem(&self, response: &Answer) -> Option<Problem> {
        self.core.problem(self.group, response)
    }

    /// Converts a routing error to a client-facing problem.
    pub(crate) fn route_problem(&self, reason: RouteError) -> Problem {
        self.core.route_problem(self.group, reason)
    }

    /// The client's retry delay if the group is overloaded.
    pub(crate) fn retry_after(&self) -> Duration {
        self.core.retry_after(self.group)
    }
}
