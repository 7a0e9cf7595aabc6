//! Request routing and failover.
//!
//! A read goes to the key's owner. If the owner is unreachable or has an outdated view, it goes to the standby, and
//! then to the last resort: the reachable member that ranks first for the key. Each is tried once before the read
//! fails. Only if the last resort is also lost, as when many connections break at once, is the next in rank tried.
//!
//! Near-cache hits are served without a request to a member: see `near_cache`.
//!
//! Skipping a member that is known to be unreachable uses no retry budget. Nor does failing over from an owner that is
//! lost during the request, because the standby coalesces those reads and protects the origin. Any further attempt
//! draws on the budget.
//!
//! An isolated frontend repeats all of this until the deadline: see `hold`.

mod failover;
mod gate;
mod hold;
mod invalidate;
mod lookups;
mod near_cache;
mod read_mode;
mod retry_budget;
mod statements;

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{Either, select};
use metrics::Counter;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout_at};

use self::failover::Failover;
pub(super) use self::gate::{Gate, WhenFull};
pub(super) use self::hold::{Hold, Progress};
pub(super) use self::lookups::Lookups;
pub(super) use self::near_cache::LocalReads;
use self::near_cache::{FillMode, near_cache_key};
pub(super) use self::read_mode::ReadMode;
pub(super) use self::retry_budget::RetryBudget;
use self::statements::StatementMetrics;
pub(super) use self::statements::{Access, local};
use super::isolation::Isolation;
use super::nodes::Routing;
use super::offers::Offers;
use super::payoff::{Advice, Payoff};
use super::statement_costs::CostRequests;
use gcache_core::topology::model::group::CacheGroup;
use gcache_core::topology::view::{MemberIndex, View};
use gcache_rpc::near_cache::lease::NearCache;
use gcache_rpc::pipeline::CallError;
use gcache_rpc::proto::{Answer, Call, Op, Role, Status, Via};
use gcache_rpc::wire::Reply;
use gcache_rpc::wire::etag::{self, Validator};
use gcache_runtime::clock::Clock;
use gcache_runtime::metrics::Registry;
use gcache_runtime::net::Caller;
use gcache_runtime::shutdown::Shutdown;
use gcache_runtime::trace::{Span, SpanKind};
use gcache_types::hash::{ContentHash, KeyHash};
use gcache_types::ids::{Epoch, Millis, SpanContext};

/// How long a request waits for a newer view after a node has reported a higher epoch.
const REFRESH_WAIT: Duration = Duration::from_millis(200);

/// A node's reply, and the role in which the node served it.
#[derive(Debug)]
pub(super) struct Routed {
    pub(super) reply: Reply,
    pub(super) role: Role,
    /// The value's [`content_hash`](gcache_types::hash::content_hash), if it is known.
    pub(super) content_hash: Option<ContentHash>,
    /// For the client of a `GCACHE.QUERY`.
    pub(super) advice: Advice,
}

impl Routed {
    #[inline]
    pub(super) fn new(reply: Reply, role: Role) -> Self {
        Self {
            content_hash: etag::hash_of(&reply.answer),
            advice: Advice::default(),
            reply,
            role,
        }
    }
}

/// The state that a read carries from a near-cache miss to the remote lookup.
pub(super) struct LocalMiss {
    started_at: Millis,
    hash: KeyHash,
    fill_mode: FillMode,
    /// Whether an isolated frontend holds the read if it fails.
    may_hold: bool,
    when_full: WhenFull,
    /// The entity tag request for the node. Retries of a held read send none.
    pub(super) validator: Validator,
}

#[derive(Clone)]
struct Metrics {
    near_hits: Counter,
    standby: Counter,
    last_resort: Counter,
    retries: Counter,
    refused_retries: Counter,
    refreshes: Counter,
    held: Counter,
    statements: StatementMetrics,
}

/// Routes calls. Shared by all requests of one core; its limits apply to the whole frontend.
#[derive(Clone)]
pub(super) struct Router {
    pub(super) routing: watch::Receiver<Arc<Routing>>,
    isolation: Isolation,
    budget: Arc<RetryBudget>,
    gate: Arc<Gate>,
    payoff: Arc<Mutex<Payoff>>,
    cost_requests: Arc<CostRequests>,
    pub(super) offers: Arc<Offers>,
    clock: Clock,
    near_cache: Arc<NearCache>,
    metrics: Metrics,
}

/// A request's deadline and trace span.
pub(super) type RequestContext<'a> = (Instant, &'a Span);

/// A member to call, and its role for the key.
type Candidate = (MemberIndex, Role);

impl Router {
    pub(super) fn new(
        routing: watch::Receiver<Arc<Routing>>,
        isolation: Isolation,
        budget: RetryBudget,
        gate: Gate,
        near_cache: Arc<NearCache>,
        registry: &Registry,
    ) -> Self {
        let failover = |to| registry.counter("gcache_frontend_failovers_total", &[("to", to)]);
        let retry =
            |outcome| registry.counter("gcache_frontend_retries_total", &[("outcome", outcome)]);
        let metrics = Metrics {
            near_hits: registry.counter("gcache_frontend_hot_answers_total", &[]),
            standby: failover("standby"),
            last_resort: failover("last-resort"),
            retries: retry("made"),
            refused_retries: retry("refused"),
            refreshes: registry.counter("gcache_frontend_refreshes_total", &[]),
            held: registry.counter("gcache_frontend_held_calls_total", &[]),
            statements: StatementMetrics::new(registry),
        };
        Self {
            routing,
            isolation,
            budget: Arc::new(budget),
            gate: Arc::new(gate),
            payoff: Arc::default(),
            cost_requests: Arc::default(),
            offers: Arc::default(),
            clock: near_cache.clock,
            near_cache,
            metrics,
        }
    }

    /// Starts the tasks that send what reads have queued for the nodes.
    pub(super) fn start_tasks(&self, caller: &Caller, shutdown: &Shutdown) {
        let (payoff, routing) = (Arc::clone(&self.payoff), self.routing.clone());
        Arc::clone(&self.cost_requests).start(payoff, routing.clone(), caller.clone(), shutdown);
        Arc::clone(&self.offers).start(routing, caller.clone(), shutdown);
    }

    /// Returns a router that shares this one's limits, and uses another core's routing.
    pub(super) fn with_routing(&self, routing: watch::Receiver<Arc<Routing>>) -> Self {
        Self {
            routing,
            ..self.clone()
        }
    }

    /// Returns the current view and pipelines.
    pub(super) fn routing(&self) -> Arc<Routing> {
        Arc::clone(&self.routing.borrow())
    }

    /// Passes the current view to `read`, which runs under a lock.
    #[inline]
    pub(super) fn with_view<T>(&self, read: impl FnOnce(&View) -> T) -> T {
        read(&self.routing.borrow().view)
    }

    /// Passes the group of this name to `read`, if there is one. `read` runs under a lock.
    #[inline]
    pub(super) fn with_group<T>(
        &self,
        name: &str,
        read: impl FnOnce(&Arc<CacheGroup>) -> T,
    ) -> Option<T> {
        self.routing
            .borrow()
            .view
            .cache_group_by_name(name)
            .map(read)
    }

    /// Whether this core reaches any node.
    pub(super) fn reaches_a_node(&self) -> bool {
        self.routing().reachable_members().next().is_some()
    }

    /// Returns the number of lookups in flight. Also registers the refusal counters of new groups.
    pub(super) fn lookups_in_flight(&self) -> usize {
        let routing = self.routing();
        for group in routing.view.cache_groups() {
            self.gate.register_group(group);
            self.metrics.statements.register_group(group);
        }
        self.gate.permits_in_use()
    }

    /// The frontend's limits on lookups and response memory.
    pub(super) fn gate(&self) -> &Gate {
        &self.gate
    }

    /// Looks up a key before the request's deadline. Needs a permit, except for a near-cache hit. The caller must
    /// account for the value's memory. Cancel-safe.
    pub(super) fn get(
        &self,
        target: (ReadMode, &CacheGroup),
        key: Bytes,
        ctx: RequestContext<'_>,
        when_full: WhenFull,
    ) -> impl Future<Output = Result<Routed, RouteError>> {
        self.read(target, key, ctx, true, when_full)
    }

    async fn read(
        &self,
        (mode, group): (ReadMode, &CacheGroup),
        key: Bytes,
        ctx: RequestContext<'_>,
        may_hold: bool,
        when_full: WhenFull,
    ) -> Result<Routed, RouteError> {
        let miss = match self.read_near(mode, group, &key) {
            Ok(routed) => return Ok(routed),
            Err(miss) => LocalMiss {
                may_hold,
                when_full,
                ..miss
            },
        };
        self.get_remote((mode, group), &key, &miss, ctx, sleep_until(ctx.0))
            .await
    }

    /// The first half of [`get`](Self::get): serves and counts a near-cache hit.
    #[inline]
    pub(super) fn read_near(
        &self,
        mode: ReadMode,
        group: &CacheGroup,
        key: &[u8],
    ) -> Result<Routed, LocalMiss> {
        let started_at = self.clock.now();
        let hash = KeyHash::of(group.id, key);
        let mut fill_mode = FillMode::None;
        if self.uses_near_cache(mode, group) {
            let key = near_cache_key(group, key, hash);
            match self.read_locally(mode, &key, started_at) {
                Ok(routed) => {
                    self.count_local_hits(1);
                    return Ok(routed);
                }
                Err(mode_on_miss) => fill_mode = mode_on_miss,
            }
        }
        Err(LocalMiss {
            started_at,
            hash,
            fill_mode,
            may_hold: true,
            when_full: WhenFull::Shed,
            validator: Validator::None,
        })
    }

    /// The second half of [`get`](Self::get). `expired` must resolve at the deadline in `ctx`. Cancel-safe.
    pub(super) async fn get_remote(
        &self,
        target: (ReadMode, &CacheGroup),
        key: &Bytes,
        miss: &LocalMiss,
        ctx: RequestContext<'_>,
        expired: impl Future<Output = ()>,
    ) -> Result<Routed, RouteError> {
        let (gate, group) = (&self.gate, target.1);
        if group.definition.statements().is_some() {
            return Box::pin(self.read_statement(target, key, Access::ByName, ctx, miss.when_full))
                .await;
        }
        let _permit = match gate.try_acquire(group.id, 1, miss.when_full) {
            Ok(permit) => permit,
            Err(full) => {
                gate.wait_or_refuse(group, full, miss.when_full, ctx.0)
                    .await?
            }
        };
        self.budget.first_attempt(miss.started_at);
        let key = (key, miss.hash, miss.fill_mode);
        let failover = Failover::new(self.routing());
        let routed = self
            .try_members(failover, target, key, ctx, miss.validator, expired)
            .await;
        if miss.may_hold && self.holds(&routed) {
            // The latency of a held read is not recorded as load latency.
            let find = || self.find(target, key, ctx);
            return Box::pin(self.hold(routed, ctx.0, find)).await;
        }
        if let Ok(routed) = &routed {
            self.record_load_time(target.1, &routed.reply.answer, miss.started_at);
        }
        routed
    }

    /// Records the latency of a lookup, if it waited for a load.
    fn record_load_time(&self, group: &CacheGroup, response: &Answer, started_at: Millis) {
        if waited_for_load(response) {
            let elapsed = self.clock.now().since(started_at);
            self.gate
                .record_load_time(group.id, Duration::from_millis(elapsed));
        }
    }

    /// Tries the candidates in order. After a `NotOwner` with a newer epoch, waits for that view and starts over. A
    /// member that still rejects the call is skipped as if unreachable, as is one whose view is outdated because its
    /// Raft driver has stopped or it has just started. Only the owner fills the near cache.
    fn find(
        &self,
        target: (ReadMode, &CacheGroup),
        key: (&Bytes, KeyHash, FillMode),
        ctx: RequestContext<'_>,
    ) -> impl Future<Output = Result<Routed, RouteError>> {
        self.resume_find(Failover::new(self.routing()), target, key, ctx)
    }

    /// As [`find`](Self::find), after the attempts in `failover`.
    fn resume_find(
        &self,
        failover: Failover,
        target: (ReadMode, &CacheGroup),
        key: (&Bytes, KeyHash, FillMode),
        ctx: RequestContext<'_>,
    ) -> impl Future<Output = Result<Routed, RouteError>> {
        self.try_members(
            failover,
            target,
            key,
            ctx,
            Validator::None,
            sleep_until(ctx.0),
        )
    }

    /// As [`resume_find`](Self::resume_find), with a validator and the caller's timer for the deadline.
    async fn try_members(
        &self,
        mut failover: Failover,
        (mut mode, group): (ReadMode, &CacheGroup),
        (key, hash, fill_mode): (&Bytes, KeyHash, FillMode),
        (deadline, span): RequestContext<'_>,
        validator: Validator,
        expired: impl Future<Output = ()>,
    ) -> Result<Routed, RouteError> {
        let mut expired = pin!(expired);
        while let Some((member, role)) = failover.next(hash) {
            let (routing, tried) = (&*failover.routing, &mut failover.tried);
            if tried.iter().any(|(_, role)| *role != Role::Owner) && !self.try_retry() {
                break;
            }
            let Some(pipeline) = routing.reachable(member) else {
                tried.push((member, role));
                continue;
            };
            self.count(role);
            let mut attempt = attempt(span, routing, (member, role));
            let (op, sent_role) = mode.call(role);
            let mut call = call((op, sent_role), group, routing);
            mode.allow_wait(&mut call, group);
            mode.mark_last_resort(&mut call, sent_role);
            let fill_mode = if role == Role::Owner {
                fill_mode
            } else {
                FillMode::None
            };
            let fill = self.begin_fill(fill_mode, pipeline, &mut call, group, hash);
            let sent_key = mode.attach(&mut call, key.clone());
            let sent_key = validator.attach(&mut call, sent_key);
            let result = match pipeline.begin(call, sent_key, (deadline, attempt.context())) {
                Ok(pending) => match select(pending, expired.as_mut()).await {
                    Either::Left((result, _)) => Some(result),
                    Either::Right(_) => None,
                },
                Err(error) => Some(Err(error)),
            };
            attempt.finish(result.as_ref());
            let epoch = match result {
                None => return Err(RouteError::Deadline),
                Some(Err(CallError::Unreachable | CallError::Lost)) => {
                    failover.mark_lost(self, (member, role));
                    continue;
                }
                Some(Err(CallError::Overloaded(full))) => {
                    return Err(self.gate.refuse_pipeline_call(group, full));
                }
                Some(Ok(mut reply)) if reply.answer.status() != Status::NotOwner => {
                    if !mode.allows_cached()
                        && let node = routing.view.at(member).id
                        && let Some(stricter) = mode.check(node, sent_role, &mut reply)
                    {
                        mode = stricter;
                        continue;
                    }
                    if let Some(fill) = fill {
                        pipeline
                            .lessee()
                            .finish(fill, &near_cache_key(group, key, hash), &reply);
                    }
                    return Ok(Routed::new(reply, sent_role));
                }
                Some(Ok(reply)) => Epoch(reply.answer.epoch),
            };
            // Boxed, to keep the future of every read small.
            Box::pin(failover.reject(self, (member, role), epoch, deadline)).await;
        }
        Err(failover.failure())
    }

    /// Waits briefly for a routing at least as new as `epoch`, and returns the current one even after a timeout.
    async fn refresh(&self, current: &Routing, epoch: Epoch, deadline: Instant) -> Arc<Routing> {
        if epoch > current.view.epoch() {
            let mut routing = self.routing.clone();
            let newer = routing.wait_for(|routing| routing.view.epoch() >= epoch);
            let wait_deadline = deadline.min(Instant::now() + REFRESH_WAIT);
            let _timed_out = timeout_at(wait_deadline, newer).await;
        }
        self.routing()
    }

    fn try_retry(&self) -> bool {
        let granted = self.budget.may_retry(self.clock.now());
        let counter = if granted {
            &self.metrics.retries
        } else {
            &self.metrics.refused_retries
        };
        counter.increment(1);
        granted
    }

    fn count(&self, role: Role) {
        match role {
            Role::Owner => {}
            Role::Standby => self.metrics.standby.increment(1),
            Role::LastResort => self.metrics.last_resort.increment(1),
        }
    }
}

/// Whether the node waited for the origin, successfully or until a timeout.
fn waited_for_load(response: &Answer) -> bool {
    match response.status() {
        Status::Ok | Status::Absent => matches!(response.via(), Via::Miss | Via::Expired),
        Status::OriginTimeout | Status::Deadline => true,
        // An overloaded node may reject a call immediately, which would skew the load latency.
        _ => false,
    }
}

fn call((op, role): (Op, Role), group: &CacheGroup, routing: &Routing) -> Call {
    Call {
        op: op.into(),
        role: role.into(),
        group: group.id.0,
        epoch: routing.view.epoch().0,
        ..Call::default()
    }
}

/// The reason that a request got no response from a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RouteError {
    /// No eligible member is reachable, or the retry budget is exhausted.
    Unreachable,
    /// The limit in this setting was reached.
    Overloaded(&'static str),
    /// The request's deadline passed.
    Deadline,
    /// An invalidation was sent, and may or may not have been applied.
    Unknown,
    /// The members did not agree on the key's owner in time.
    Unsettled,
}

/// The trace span of one call to a member.
struct Attempt(Span);

#[inline]
fn attempt(span: &Span, routing: &Routing, (member, role): Candidate) -> Attempt {
    let mut attempt = span.part("ask", SpanKind::Client);
    if attempt.is_traced() {
        let name = routing.view.at(member).name.to_string();
        attempt.set("gcache.node", name);
        let role = match role {
            Role::Owner => "owner",
            Role::Standby => "standby",
            Role::LastResort => "last-resort",
        };
        attempt.set("gcache.role", role);
    }
    Attempt(attempt)
}

impl Attempt {
    fn context(&self) -> Option<SpanContext> {
        self.0.context()
    }

    /// Ends the span with the call's result, which is `None` if the deadline came first.
    #[inline]
    fn finish(&mut self, result: Option<&Result<Reply, CallError>>) {
        if !self.0.is_traced() {
            return;
        }
        match result {
            Some(Ok(_)) => {}
            Some(Err(error)) => self.0.fail(error.to_string()),
            None => self.0.fail("no response before the request deadline"),
        }
        self.0 = Span::default();
    }
}
