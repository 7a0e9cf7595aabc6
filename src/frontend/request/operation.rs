//! What a request does with each of its keys. Single-key and multi-key requests both go through here.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use super::metrics::{Metrics, Outcome};
use super::no_answer::NoAnswer;
use super::problem::Problem;
use super::read_mode::ReadMode;
use crate::frontend::http::respond::detail;
use crate::frontend::route::{Asking, Routed, Router};
use crate::rpc::proto::{Answer, Op};
use crate::topology::model::group::Group;
use crate::topology::model::keys::uuid_case::lowercase_uuids;

/// The longest that a `no-cache` read waits for its invalidation. Near-cache leases can delay one by half of this.
const INVALIDATION_TIMEOUT: Duration = Duration::from_secs(1);

/// The invalidation also gets at most the request's remaining time divided by this; the rest is for the load.
const INVALIDATION_DIVISOR: u32 = 3;

/// One authorized request to a group.
#[derive(Clone, Copy)]
pub(in crate::frontend) struct Operation<'a> {
    pub(in crate::frontend) router: &'a Router,
    pub(in crate::frontend) metrics: &'a Metrics,
    pub(in crate::frontend) group: &'a Group,
    pub(in crate::frontend) asking: Asking<'a>,
}

impl Operation<'_> {
    /// Replaces a client's key with that of its cache entry. Must precede routing, which hashes the key.
    #[inline]
    pub(in crate::frontend) fn normalize(&self, key: &mut Bytes) {
        if let Some(lowercase) = lowercase_uuids(key, || self.group.spec.uuid_parts())
            && self.router.routing().view.normalizes_uuids()
        {
            *key = lowercase.into();
        }
    }

    /// Deletes or expires a key at its owner. A node's refusal, such as that of an invalid key, is final.
    pub(in crate::frontend) async fn invalidate(self, op: Op, key: Bytes) -> Result<(), Problem> {
        let sent = self.router.invalidate(op, self.group, key, self.asking);
        self.acknowledged(sent.await)
    }

    /// Turns the outcome of an invalidation into its result.
    pub(in crate::frontend) fn acknowledged(
        self,
        outcome: Result<Routed, NoAnswer>,
    ) -> Result<(), Problem> {
        match outcome {
            Ok(routed) => self.problem(&routed.reply.answer).map_or(Ok(()), Err),
            // No other node can invalidate for an unreachable owner.
            Err(reason @ NoAnswer::Unreachable) => Err(self.unanswered(reason).until_taken_over()),
            Err(reason) => Err(self.unanswered(reason)),
        }
    }

    /// Invalidates a key for a `no-cache` read, and returns how to read it. Fails only if the request is invalid.
    pub(in crate::frontend) async fn prepare_reload(self, key: Bytes) -> Result<ReadMode, Problem> {
        let ((deadline, span), now) = (self.asking, Instant::now());
        let share = deadline.saturating_duration_since(now) / INVALIDATION_DIVISOR;
        let asking = (now + share.min(INVALIDATION_TIMEOUT), span);
        let sent = self
            .router
            .try_invalidate(Op::Delete, self.group, key, asking);
        match self.acknowledged(sent.await) {
            Ok(()) => Ok(ReadMode::Reload),
            Err(problem) if problem.status().is_client_error() => Err(problem),
            Err(_) => Ok(ReadMode::BYPASS),
        }
    }

    /// Counts a node's response to a read if it is degraded, and returns its outcome.
    pub(in crate::frontend) fn record(&self, routed: &Routed) -> Outcome {
        if let Some(detail) = detail(&routed.reply.answer, routed.role) {
            self.metrics.degraded(detail);
        }
        Outcome::of(&routed.reply.answer)
    }

    /// The problem that a node reported, if any.
    pub(in crate::frontend) fn problem(&self, answer: &Answer) -> Option<Problem> {
        Problem::of_answer(answer, &self.group.name, || self.retry_after())
    }

    /// The problem of a key or request that got no response from a node.
    pub(in crate::frontend) fn unanswered(&self, reason: NoAnswer) -> Problem {
        Problem::no_answer(reason, || self.retry_after())
    }

    /// When a client may retry if the group is overloaded.
    pub(in crate::frontend) fn retry_after(&self) -> Duration {
        self.router.gate().retry_after(self.group.id)
    }
}
