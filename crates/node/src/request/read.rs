//! A node's read path: serves a call from the cache, or after a load.
//!
//! A node never forwards a call. Its own view, not the caller's, determines the role in which it may serve a key.

pub(super) mod context;

mod decision;
mod feed;
mod fill;
mod followed;
mod hits;
mod lag;
mod lookup;
mod reload;
mod sync;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use self::context::ReadContext;
use self::decision::Arrival;
pub(crate) use self::fill::mark_lent;
use self::followed::BarrierWait;
use self::lag::LaggingGroups;
use self::lookup::{Lookup, Policy};
use self::reload::ReloadWait;
use super::loader::Loader;
use super::responses::{self, Provenance, refusal};
use crate::diagnostics::metrics::ReadMetrics;
use crate::near_cache::Trackers;
use crate::state::LocalId;
use crate::state::change_tracker::ChangeTracker;
use crate::state::lease::SharedLease;
use gcache_core::cache::{Cache, CompletedLoad, Entry, Fallback, Kind, LoadPermit, Waiter};
use gcache_core::changes::entry_plan::Requirement;
use gcache_core::topology::model::member::MemberStatus;
use gcache_core::topology::view::View;
use gcache_rpc::pipeline::{behind, replica_read};
use gcache_rpc::proto::{Call, Detail, Op, Role, Status, Via};
use gcache_rpc::wire::ResponseItem;
use gcache_runtime::clock::Clock;
use gcache_runtime::trace::Span;
use gcache_types::hash::MAX_KEY_BYTES;
use gcache_types::ids::{Epoch, GroupId, Millis, as_millis};
use gcache_types::overload::queues::Class;

/// Limits of the read path.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Settings {
    /// How long a call with a newer epoch waits until this node has applied that epoch.
    pub(crate) epoch_wait: Duration,
    /// Maximum duration of a call, even if its caller allows more.
    pub(crate) max_deadline: Duration,
    /// The largest value that can be sent.
    pub(crate) max_value_bytes: usize,
    /// How long a read waits for a barrier before it reads the primary.
    pub(crate) barrier_wait: Duration,
}

/// The state that decides whether this node may serve a read, and whether its value is current.
pub(crate) struct NodeState {
    pub(crate) me: LocalId,
    pub(crate) node_lease: SharedLease,
    pub(crate) trackers: Trackers,
    pub(crate) changes: ChangeTracker,
}

/// Serves reads and invalidations. Cheap to clone.
#[derive(Clone)]
pub(crate) struct ReadPath {
    pub(super) shared: Arc<ReadPathState>,
}

pub(super) struct ReadPathState {
    context: ReadContext,
    pub(super) loader: Loader,
    settings: Settings,
    lagging: LaggingGroups,
}

/// An immediate or deferred response.
pub(crate) enum Dispatch {
    /// The call completed without waiting.
    Now(ResponseItem),
    /// The call must wait, in a separate task.
    Deferred(Deferred),
}

/// A call that is waiting for the event described by its [`WaitReason`].
pub(crate) struct Deferred {
    path: ReadPath,
    call: Call,
    deadline: Instant,
    waits_for: WaitReason,
    span: Span,
}

/// The kind of caller, which determines the permitted responses while the database primary is unreachable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Caller {
    /// A frontend that marks reads from a replica, and can retry on another node.
    Frontend,
    /// A client of the unary API.
    Client,
}

/// The event that a deferred call waits for.
enum WaitReason {
    /// A view with at least the call's epoch. Holds the key.
    Epoch(Bytes),
    /// The completion of a delete.
    Delete(BoxFuture<'static, ResponseItem>),
    Barrier(BarrierWait),
    Load(Load),
    Reload(Box<ReloadWait>),
}

/// A load that a call waits for.
struct Load {
    wait: Waiter,
    fallback: Option<Entry>,
    is_leader: bool,
    detail: Detail,
    is_behind: bool,
    /// Whether a replica's row is acceptable while the primary is unreachable.
    allows_unfenced: bool,
}

impl ReadPath {
    /// Creates the read path.
    #[must_use]
    pub(crate) fn new(
        state: NodeState,
        cache: Cache,
        loader: Loader,
        view: watch::Receiver<Arc<View>>,
        clock: Clock,
        settings: Settings,
        metrics: ReadMetrics,
    ) -> Self {
        let context = ReadContext {
            me: state.me,
            node_lease: state.node_lease,
            trackers: state.trackers,
            changes: state.changes,
            cache,
            view,
            clock,
            metrics,
            max_deadline: settings.max_deadline,
            fencing: loader.fencing().clone(),
        };
        let shared = ReadPathState {
            context,
            loader,
            settings,
            lagging: LaggingGroups::default(),
        };
        Self {
            shared: Arc::new(shared),
        }
    }

    pub(super) fn context(&self) -> &ReadContext {
        &self.shared.context
    }

    /// The current view.
    #[must_use]
    pub(crate) fn view(&self) -> Arc<View> {
        self.context().view()
    }

    /// The node's lease streams.
    pub(crate) fn trackers(&self) -> &Trackers {
        &self.context().trackers
    }

    /// Subscribes to view changes.
    pub(crate) fn views(&self) -> watch::Receiver<Arc<View>> {
        self.context().views()
    }

    /// Rejects and counts a call that exceeds its pipeline's `limit`.
    pub(crate) fn reject_over_limit(
        &self,
        (id, group): (u64, GroupId),
        view: &View,
        limit: &'static str,
        reason: &str,
    ) -> ResponseItem {
        if let Some(group) = view.cache_group(group) {
            self.context().metrics.count_limited(group, limit);
        }
        refusal(id, Status::Overloaded, reason)
    }

    /// Starts a call, whose `span` ends with the response. Never blocks: hits, rejections and deletes that need no wait
    /// complete immediately.
    #[must_use]
    pub(crate) fn begin(&self, call: Call, key: Bytes, view: &View, span: Span) -> Dispatch {
        let mut dispatch = if call.epoch > view.epoch().0 {
            let deadline = self.context().deadline(&call);
            Dispatch::Deferred(self.defer(call, deadline, WaitReason::Epoch(key)))
        } else {
            self.validate(call, key, view, &span)
        };
        if span.is_traced() {
            dispatch.trace(span);
        }
        dispatch
    }

    #[inline(always)]
    fn validate(&self, call: Call, key: Bytes, view: &View, span: &Span) -> Dispatch {
        match call.op() {
            Op::Get | Op::GetUnmarked | Op::GetLastResort | Op::Cached => {
                self.read(&call, &key, Requirement::None, view, span)
            }
            Op::GetAfter | Op::CachedAfter => self.read_after(call, key, view, span),
            Op::GetBehind => {
                let call = Call {
                    op: Op::GetUnmarked as i32,
                    ..call
                };
                self.read(&call, &key, Requirement::Behind, view, span)
            }
            Op::Delete | Op::Expire => self.invalidate(call, key),
        }
    }

    /// Starts a delete or expiry, which validates the call itself.
    fn invalidate(&self, call: Call, key: Bytes) -> Dispatch {
        let path = self.clone();
        let invalidation = async move {
            let loader = &path.shared.loader;
            path.context().invalidate(&call, &key, loader).await
        };
        let mut invalidation = invalidation.boxed();
        match (&mut invalidation).now_or_never() {
            Some(response) => Dispatch::Now(response),
            None => {
                let deadline = self.context().deadline(&call);
                Dispatch::Deferred(self.defer(call, deadline, WaitReason::Delete(invalidation)))
            }
        }
    }

    /// Starts a read using `view`.
    fn read(
        &self,
        call: &Call,
        key: &Bytes,
        requirement: Requirement,
        view: &View,
        span: &Span,
    ) -> Dispatch {
        let context = self.context();
        let shorten = || {
            let statements = view.cache_group(GroupId(call.group))?.statements()?;
            statements.long_requests.shorten(key)
        };
        let short = (key.len() > MAX_KEY_BYTES).then(shorten).flatten();
        let key = short.as_ref().unwrap_or(key);
        let validated = match context.validate(call, key, view) {
            Ok(validated) => validated,
            Err(refusal) => return Dispatch::Now(refusal),
        };
        let group = validated.group;
        let arrival = Arrival {
            group,
            key,
            hash: validated.hash,
            placement: validated.placement,
            role: validated.role,
            requirement,
        };
        let (now, lease) = (context.clock.now(), context.node_lease.state());
        let decision = match arrival.decide(view, context.changes.coverage(), lease, now) {
            Ok(decision) => decision,
            Err((status, reason)) => {
                return Dispatch::Now(context.refuse(call, group, status, reason));
            }
        };
        let mut lookup = Lookup {
            call,
            key,
            kind: decision.kind,
            span,
            group,
            request: decision.request,
            policy: Policy::UNFOLLOWED,
        };
        if group.definition.is_followed() || !matches!(requirement, Requirement::None) {
            return self.read_followed(&mut lookup, &decision, requirement, view);
        }
        self.look_up(&mut lookup, decision.action)
    }

    fn submit(&self, permit: LoadPermit, class: Class, lookup: &Lookup<'_>) {
        let remaining = self
            .context()
            .deadline(lookup.call)
            .saturating_duration_since(Instant::now());
        let deadline = self.context().clock.now().plus(as_millis(remaining));
        (self.shared.loader).submit(permit, lookup.kind, class, deadline, lookup.span);
    }

    fn defer(&self, call: Call, deadline: Instant, waits_for: WaitReason) -> Deferred {
        Deferred {
            path: self.clone(),
            call,
            deadline,
            waits_for,
            span: Span::default(),
        }
    }

    /// Builds the response for an entry as of `now`.
    #[inline(always)]
    fn serve(
        &self,
        call: &Call,
        entry: Entry,
        provenance: Provenance,
        now: Millis,
    ) -> ResponseItem {
        if entry.value().len() > self.shared.settings.max_value_bytes {
            let message = format!(
                "the value is {} bytes; pipeline.max_message allows at most {}",
                entry.value().len(),
                self.shared.settings.max_value_bytes
            );
            return refusal(call.id, Status::TooLarge, &message);
        }
        responses::for_entry(call.id, entry, provenance, now)
    }

    /// Waits for a load, then responds with its result or a stale entry, or makes the frontend retry on another node.
    async fn await_load(
        &self,
        call: &Call,
        caller: Caller,
        load: Load,
        deadline: Instant,
        span: &mut Span,
    ) -> ResponseItem {
        let (collapsed, started_at) = (!load.is_leader, Instant::now());
        let completed = timeout_at(deadline, load.wait.completed()).await.ok();
        if collapsed {
            self.context().metrics.record_wait(started_at.elapsed());
            // The load belongs to the trace of the call that started it. Other waiters link to its span.
            if let Some(load) = completed
                .as_ref()
                .and_then(|completed| completed.outcome.trace)
            {
                span.link(load);
            }
        }
        let now = self.context().clock.now();
        let via = if load.fallback.is_some() {
            Via::Expired
        } else {
            Via::Miss
        };
        let mut provenance = Provenance {
            collapsed,
            is_behind: load.is_behind,
            ..Provenance::new(via, load.detail)
        };
        let is_error =
            |completed: &CompletedLoad| matches!(completed.outcome.entry.kind(), Kind::Error(_));
        let is_unfenced = |completed: &CompletedLoad| {
            completed.fallback == Fallback::Replica && !is_error(completed)
        };
        let is_withheld =
            |completed: &CompletedLoad| is_unfenced(completed) && !load.allows_unfenced;
        let has_failed = completed
            .as_ref()
            .is_none_or(|completed| is_error(completed) || is_withheld(completed));
        if has_failed && let Some(entry) = load.fallback.filter(|entry| entry.serves_on_error(now))
        {
            provenance.via = Via::StaleIfError;
            return self.serve(call, entry, provenance, now);
        }
        let Some(completed) = completed else {
            let message = "the load did not finish before the deadline";
            return refusal(call.id, Status::Deadline, message);
        };
        if is_withheld(&completed) {
            return refusal(call.id, Status::OriginUnavailable, replica_read::REFUSED);
        }
        if completed.fallback == Fallback::Unverified
            && caller == Caller::Frontend
            && (load.allows_unfenced || self.shared.loader.is_on_other_database())
            && self.has_substitute(call.role())
        {
            // The frontend skips a node that has no topology, and tries the next one.
            return responses::not_owner(call.id, Epoch(0));
        }
        let is_unfenced = is_unfenced(&completed);
        note_source(&completed, &mut provenance);
        let mut item = self.serve(call, completed.outcome.entry, provenance, now);
        if is_unfenced && matches!(item.answer.status(), Status::Ok | Status::Absent) {
            replica_read::mark(&mut item.answer);
        }
        item
    }

    /// Whether a frontend that calls this node in `role` has another node to try.
    fn has_substitute(&self, role: Role) -> bool {
        let tried = match role {
            Role::Owner => 1,
            Role::Standby => 2,
            Role::LastResort => return false,
        };
        let view = self.view();
        let members = view.members().iter();
        members
            .filter(|member| member.status == MemberStatus::Up)
            .count()
            > tried
    }
}

impl Deferred {
    /// Whether it waits for a load that has already finished, so that its [`response`](Self::response) is ready.
    pub(crate) fn is_loaded(&self) -> bool {
        matches!(&self.waits_for, WaitReason::Load(load) if load.wait.is_completed())
    }

    /// Waits for the response until the call's deadline. Cancel-safe.
    pub(crate) async fn response(self, caller: Caller) -> ResponseItem {
        let Self {
            path,
            call,
            deadline,
            waits_for,
            mut span,
        } = self;
        let dispatch = match waits_for {
            WaitReason::Load(load) => Dispatch::Now(
                path.await_load(&call, caller, load, deadline, &mut span)
                    .await,
            ),
            WaitReason::Reload(reload) => Dispatch::Now(path.await_reload(&call, *reload).await),
            WaitReason::Delete(invalidation) => Dispatch::Now(invalidation.await),
            WaitReason::Barrier(wait) => path.after_barrier(call, wait, deadline, &span).await,
            WaitReason::Epoch(key) => {
                let epoch_deadline = Instant::now() + path.shared.settings.epoch_wait;
                let mut views = path.context().view.clone();
                let newer = views.wait_for(|view| view.epoch() >= Epoch(call.epoch));
                let newer = timeout_at(deadline.min(epoch_deadline), newer).await;
                let view = newer
                    .ok()
                    .and_then(Result::ok)
                    .map(|view| Arc::clone(&view));
                match view {
                    Some(view) => path.validate(call, key, &view, &span),
                    None => Dispatch::Now(responses::not_owner(call.id, path.view().epoch())),
                }
            }
        };
        let response = match dispatch {
            Dispatch::Now(response) => response,
            // The recursion is finite: a call waits at most once each for an epoch, a barrier and a load.
            Dispatch::Deferred(mut deferred) => {
                deferred.span = std::mem::take(&mut span);
                Box::pin(deferred.response(caller)).await
            }
        };
        if span.is_traced() {
            record_response(&mut span, &response);
        }
        response
    }
}

impl Dispatch {
    /// Attaches a trace span to the call.
    #[cold]
    fn trace(&mut self, mut span: Span) {
        match self {
            Self::Now(response) => record_response(&mut span, response),
            Self::Deferred(deferred) => deferred.span = span,
        }
    }
}

fn note_source(completed: &CompletedLoad, provenance: &mut Provenance) {
    if completed.is_revalidated {
        // The database has not run the statement, which is what clients count and frontends weigh.
        (provenance.via, provenance.collapsed) = (Via::Hit, false);
        return;
    }
    provenance.stored = completed.outcome.stored;
    if completed.outcome.peeked && provenance.detail == Detail::None {
        provenance.detail = Detail::Peek;
    }
}

/// Converts a protobuf enum name to an attribute value: `VIA_STALE_IF_ERROR` becomes `stale-if-error`.
fn attribute_value(name: &str) -> String {
    let suffix = name.split_once('_').map_or(name, |(_, suffix)| suffix);
    suffix.to_lowercase().replace('_', "-")
}

/// Sets the span's status and attributes from a response.
#[cold]
fn record_response(span: &mut Span, item: &ResponseItem) {
    let response = &item.answer;
    span.done();
    match response.status() {
        Status::Ok | Status::Absent if replica_read::is_marked(response) => {
            span.set("gcache.via", replica_read::NAME);
        }
        Status::Ok | Status::Absent => {
            span.set("gcache.via", attribute_value(response.via().as_str_name()))
        }
        // The error message can contain a suggested key, and spans must not contain keys.
        Status::BadKey => {
            span.set("gcache.status", "bad-key");
            span.fail("invalid key");
        }
        status => {
            span.set("gcache.status", attribute_value(status.as_str_name()));
            span.fail(response.message.clone());
        }
    }
    if behind::is_marked(response) {
        span.set("gcache.behind", true);
    }
    if response.collapsed {
        span.set("gcache.collapsed", true);
    }
}
