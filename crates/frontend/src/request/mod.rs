//! The protocol-neutral request core: authorization, validation, limits, routing and accounting.
//!
//! An adapter parses a request, passes it through [`Core`], and encodes the value or [`Problem`] that results.

mod access;
mod access_log;
mod cache_status;
// Imports `Core`, which it extends.
mod group_token;
mod metrics;
mod problem;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

pub use self::access::{Access, TokenError};
pub(super) use self::access::{ConnectionPermit, Credential, Grant, Guard, Refusal};
pub(super) use self::access_log::{AccessLog, LogLine, MAX_LOGGED_CHARS, MAX_LOGGED_KEY_CHARS};
pub(super) use self::cache_status::{Marks, cache_status, has_cache_status};
pub(super) use self::metrics::{Metrics, Op, Outcome, Protocol, RequestLabels};
pub(super) use self::problem::Problem;
use super::route::{ReadMode, RequestContext, RouteError, Routed, Router, WhenFull};
use gcache_core::changes::After;
use gcache_core::topology::model::group::CacheGroup;
use gcache_rpc::pipeline::after;
use gcache_rpc::proto::{self, Answer, Status};
use gcache_runtime::config::{self, Scope};
use gcache_runtime::metrics::Registry;
use gcache_runtime::trace::{Span, Tracer};
use gcache_types::hash::MAX_KEY_BYTES;
use gcache_types::ids::Epoch;

/// The invalidation timeout of a `no-cache` read. Near-cache leases can delay an invalidation by half this time.
const INVALIDATION_TIMEOUT: Duration = Duration::from_secs(1);

/// The invalidation may use at most 1/N of the request's remaining time; the rest is for the load.
const INVALIDATION_DIVISOR: u32 = 3;

/// The limits of one request.
#[derive(Clone, Copy, Debug)]
pub(super) struct Limits {
    pub(super) deadline: Duration,
    pub(super) max_body_bytes: u64,
    pub(super) max_keys: usize,
    /// The maximum total size of the values in one response.
    pub(super) max_value_bytes: u64,
}

impl From<&config::FrontendConfig> for Limits {
    fn from(frontend: &config::FrontendConfig) -> Self {
        Self {
            deadline: frontend.deadline,
            max_body_bytes: frontend.max_body_bytes.0,
            max_keys: frontend.multi_get_max_keys,
            max_value_bytes: frontend.multi_get_max_bytes.0,
        }
    }
}

/// Serves the requests of one protocol on one CPU core. Tokens and load limits are shared by the whole frontend.
pub(super) struct Core {
    pub(super) router: Router,
    pub(super) guard: Arc<Guard>,
    pub(super) reports: Arc<super::usage::Reports>,
    pub(super) syncs: Arc<super::syncs::Syncs>,
    pub(super) metrics: Metrics,
    pub(super) log: AccessLog,
    pub(super) tracer: Tracer,
    pub(super) limits: Limits,
    /// `resp.distinct_errors`.
    pub(super) has_distinct_errors: bool,
}

/// An authorized request to an existing group.
pub(super) struct Admitted {
    pub(super) group: Arc<CacheGroup>,
    pub(super) grant: Grant,
}

impl Core {
    /// Authorizes a request, finds its group, and counts the token's request or the refusal.
    ///
    /// Authorization comes first, so that an error does not reveal which groups exist.
    #[inline]
    pub(super) fn admit(
        &self,
        credential: &Credential,
        scope: Scope,
        group: &str,
    ) -> Result<Admitted, Problem> {
        self.authorize(credential, scope, group, true)
    }

    /// As [`admit`](Self::admit), but counts only a refusal: for a request that is counted separately.
    pub(super) fn check(
        &self,
        credential: &Credential,
        scope: Scope,
        group: &str,
    ) -> Result<Admitted, Problem> {
        self.authorize(credential, scope, group, false)
    }

    #[inline]
    fn authorize(
        &self,
        credential: &Credential,
        scope: Scope,
        name: &str,
        counts: bool,
    ) -> Result<Admitted, Problem> {
        let group = self.router.with_group(name, Arc::clone);
        let grant = match &group {
            Some(group) if scope == Scope::Read && group.definition.has_token() => {
                self.check_group_token(group, credential)
            }
            _ => self.guard.check(credential, scope, name),
        };
        let grant = grant.map_err(|refusal| self.no_access(refusal))?;
        if counts {
            self.guard.count(grant);
        }
        let group = group.ok_or_else(|| self.missing_group(name))?;
        Ok(Admitted { group, grant })
    }

    /// Only a topology with groups proves that a group does not exist: a new cluster has none yet, and may be a
    /// temporary replacement for a cluster that is being recovered.
    #[cold]
    fn missing_group(&self, name: &str) -> Problem {
        let routing = self.router.routing();
        match routing.view.epoch() {
            Epoch(0) => Problem::no_topology(),
            _ if routing.view.cache_groups().len() == 0 => Problem::no_groups(),
            _ => Problem::no_such_group(name),
        }
    }

    /// Fails if the frontend has no topology or reaches no node.
    pub(super) fn check_serving(&self) -> Result<(), Problem> {
        if self.router.routing().view.epoch() == Epoch(0) {
            Err(Problem::no_topology())
        } else if self.router.reaches_a_node() {
            Ok(())
        } else {
            Err(Problem::no_nodes())
        }
    }

    /// Enforces `frontend.multi_get_max_keys`.
    pub(super) fn check_key_count(&self, count: usize) -> Result<(), Problem> {
        let max = self.limits.max_keys;
        if count <= max {
            return Ok(());
        }
        Err(Problem::bad_body(format!(
            "the request has {count} keys; at most {max} are allowed (frontend.multi_get_max_keys)"
        )))
    }

    /// Validates and normalizes a client's key.
    #[inline]
    pub(super) fn key(group: &CacheGroup, mut key: Bytes) -> Result<Bytes, Problem> {
        check_key(&key).map_err(|error| Problem::invalid_key(error.to_string()))?;
        group.normalize(&mut key);
        Ok(key)
    }

    /// Parses the commits that a read of `group` must reflect: a token or `now`.
    #[expect(
        clippy::unused_self,
        reason = "adapters validate all input through the core"
    )]
    pub(super) fn parse_after(&self, group: &CacheGroup, token: &[u8]) -> Result<After, Problem> {
        let parsed = after::parse(std::iter::once(token), group.definition.is_followed());
        Ok(parsed
            .map_err(Problem::bad_after)?
            .expect("one value was given"))
    }

    /// Creates the `Operation` of an admitted request: the group, deadline and span that all its keys share.
    #[inline]
    pub(super) fn operation<'a>(
        &'a self,
        group: &'a Arc<CacheGroup>,
        ctx: RequestContext<'a>,
    ) -> Operation<'a> {
        Operation {
            core: self,
            router: &self.router,
            group,
            ctx,
            grant: Grant::default(),
        }
    }

    /// Classifies the result of a read, and counts it if it is degraded.
    ///
    /// An absent row is not an error: a response that is returned has the status `Ok` or `Absent`.
    #[inline]
    pub(super) fn classify_read(
        &self,
        group: &CacheGroup,
        read: Result<Routed, RouteError>,
    ) -> (Outcome, Result<Routed, Problem>) {
        let routed = match read {
            Ok(routed) => routed,
            Err(reason) => {
                let problem = self.route_problem(group, reason);
                return (Outcome::from_status(problem.status()), Err(problem));
            }
        };
        let (outcome, response) = (self.record(&routed), &routed.reply.answer);
        if !matches!(response.status(), Status::Ok | Status::Absent)
            && let Some(problem) = self.problem(group, response)
        {
            return (outcome, Err(problem));
        }
        (outcome, Ok(routed))
    }

    /// Deletes or expires a key at its owner. A rejection by the node, such as for an invalid key, is final.
    ///
    /// If the future is dropped, the invalidation may or may not be applied.
    pub(super) async fn invalidate(
        &self,
        op: proto::Op,
        group: &Arc<CacheGroup>,
        key: Bytes,
        ctx: RequestContext<'_>,
    ) -> Result<(), Problem> {
        let outcome = self.router.invalidate(op, group, key, ctx).await;
        self.operation(group, ctx).invalidation_result(outcome)
    }

    /// Counts one request. `status` is the HTTP status of its result.
    #[inline]
    pub(super) fn count(
        &self,
        labels: &RequestLabels,
        status: u16,
        sent_bytes: u64,
        elapsed: Duration,
    ) {
        self.metrics.count(labels, status, sent_bytes, elapsed);
    }

    /// Updates the gauges of the whole frontend at every scrape, while this core exists. Call it for one core only.
    pub(super) fn export_gauges(self: &Arc<Self>, registry: &Registry) {
        let waiting = registry.gauge("gcache_frontend_waiting_keys", &[]);
        let unread = registry.gauge("gcache_frontend_unread_bytes", &[]);
        let core = Arc::downgrade(self);
        registry.on_scrape(move || {
            let Some(core) = core.upgrade() else {
                return false;
            };
            waiting.set(core.router.lookups_in_flight() as f64);
            unread.set(core.router.gate().unread_bytes() as f64);
            core.metrics.show_groups(&core.router.routing().view);
            true
        });
    }

    /// Counts a response to a read if it is degraded, and returns its outcome.
    #[inline]
    pub(super) fn record(&self, routed: &Routed) -> Outcome {
        if let Some(detail) = cache_status::detail(&routed.reply.answer, routed.role) {
            self.metrics.degraded(detail);
        }
        Outcome::from_response(&routed.reply.answer)
    }

    fn problem(&self, group: &CacheGroup, response: &Answer) -> Option<Problem> {
        Problem::from_response(response, &group.name, || self.retry_after(group))
    }

    /// Converts a routing error to a client-facing problem.
    pub(super) fn route_problem(&self, group: &CacheGroup, reason: RouteError) -> Problem {
        Problem::from_route(reason, || self.retry_after(group))
    }

    fn retry_after(&self, group: &CacheGroup) -> Duration {
        self.router.gate().retry_after(group.id)
    }
}

/// Records the result of a traced request in its span, and logs a failure with its trace ID.
#[cold]
pub(super) fn finish_span(
    span: &mut Span,
    name: &'static str,
    labels: &RequestLabels,
    status: u16,
) {
    span.rename(name);
    span.done();
    let group = labels.group.as_ref().map(|group| group.name.to_string());
    if let Some(group) = &group {
        span.set("gcache.group", group.clone());
    }
    if let (Outcome::Failed, Some(trace_id)) = (labels.outcome, span.context()) {
        let group = group.unwrap_or_default();
        tracing::info!(%trace_id, group, status, "request failed");
        span.fail("");
    }
}

/// Why a byte string is not a key.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum KeyError {
    #[error(
        "the key is empty; keys are 1 to {MAX_KEY_BYTES} bytes, so a row with an empty key cannot be served"
    )]
    Empty,
    #[error("the key is {0} bytes long; at most {MAX_KEY_BYTES} are allowed")]
    TooLong(usize),
}

/// Checks the length of a key. A key may contain any bytes.
#[inline]
pub(crate) fn check_key(key: &[u8]) -> Result<(), KeyError> {
    match key.len() {
        0 => Err(KeyError::Empty),
        len if len > MAX_KEY_BYTES => Err(KeyError::TooLong(len)),
        _ => Ok(()),
    }
}

/// One authorized request to a group, with the per-key steps that single-key and multi-key requests share.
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
        let invalidation =
            self.router
                .try_invalidate(proto::Op::Delete, self.group, key, ctx, when_full);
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
