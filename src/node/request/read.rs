//! The read path of a node: turns a call into an answer, at once from the cache or after a load.
//!
//! A node answers for its own keys only and never forwards. Its own view decides in which role it may answer,
//! never the caller's.

mod parts;
mod told;

mod delete;
mod lend;
mod loaded;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

pub(in crate::node) use self::lend::lent;
use self::parts::{ISOLATED, Judged, Parts};
use self::told::tell;
use super::answers::{self, Provenance, refusal};
use super::lending::Lending;
use super::loader::Loader;
use crate::cache::{Cache, Entry, Found, Lead, Phase, Refused, Request, Role, Wait};
use crate::clock::Clock;
use crate::hash::KeyHash;
use crate::ids::{Epoch, GroupId, Millis, as_millis};
use crate::node::diagnostics::metrics::{CallOutcome, ReadMetrics};
use crate::node::lease::Held;
use crate::node::me::Me;
use crate::overload::queues::Class;
use crate::ownership::answer::{self, Answer};
use crate::rpc::proto::{Call, Detail, Op, Status, Via};
use crate::rpc::wire::AnswerItem;
use crate::topology::model::group::Group;
use crate::topology::view::View;
use crate::trace::Span;

/// The bounds of the read path.
#[derive(Clone, Copy, Debug)]
pub(in crate::node) struct Settings {
    /// How long a call with a newer epoch waits until this node has applied that epoch.
    pub(in crate::node) epoch_wait: Duration,
    /// The longest time a call may take, even if its caller allows more.
    pub(in crate::node) max_deadline: Duration,
    /// The largest value that can be sent.
    pub(in crate::node) max_value_bytes: usize,
}

/// Everything a call needs. Cheap to clone.
#[derive(Clone)]
pub(in crate::node) struct ReadPath {
    shared: Arc<Shared>,
}

struct Shared {
    parts: Parts,
    loader: Loader,
    settings: Settings,
}

/// An answer, or the rest of the work for it.
pub(in crate::node) enum Begun {
    /// Answered without waiting.
    Now(AnswerItem),
    /// The answer takes a wait, in a task of its own.
    Later(Later),
}

/// A call that waits for one of [`WaitsFor`].
pub(in crate::node) struct Later {
    path: ReadPath,
    call: Call,
    until: Instant,
    waits_for: WaitsFor,
    span: Span,
}

/// Who made a call, which decides what it may receive while the database primary is unreachable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::node) enum Caller {
    /// A frontend that marks reads from a replica, and can ask another node.
    Frontend,
    /// A frontend that would serve such a read unmarked.
    OlderFrontend,
    /// A client of the unary API.
    Client,
}

/// What a call waits for.
enum WaitsFor {
    /// A view of at least the call's epoch, by which this key is judged.
    Epoch(Bytes),
    /// The answer of a delete.
    Delete(BoxFuture<'static, AnswerItem>),
    Load(Load),
}

/// A load that a call waits for.
struct Load {
    wait: Wait,
    fallback: Option<Entry>,
    leads: bool,
    detail: Detail,
}

impl ReadPath {
    /// Says that these keys are asked for next.
    pub(in crate::node) fn fetch_ahead(&self, keys: impl Iterator<Item = KeyHash>) {
        self.parts().cache.fetch_ahead(keys);
    }

    /// A read path for member `me`.
    #[must_use]
    pub(in crate::node) fn new(
        (me, held, lending): (Me, Held, Lending),
        cache: Cache,
        loader: Loader,
        view: watch::Receiver<Arc<View>>,
        clock: Clock,
        settings: Settings,
        metrics: ReadMetrics,
    ) -> Self {
        let parts = Parts {
            me,
            held,
            lending,
            cache,
            view,
            clock,
            metrics,
            max_deadline: settings.max_deadline,
            fencing: loader.fencing().clone(),
        };
        let shared = Shared {
            parts,
            loader,
            settings,
        };
        Self {
            shared: Arc::new(shared),
        }
    }

    fn parts(&self) -> &Parts {
        &self.shared.parts
    }

    /// The current view, by which calls are judged.
    #[must_use]
    pub(in crate::node) fn view(&self) -> Arc<View> {
        self.parts().view()
    }

    /// The views, as they change.
    pub(in crate::node) fn views(&self) -> watch::Receiver<Arc<View>> {
        self.parts().views()
    }

    /// Refuses a call that exceeds the bound `limit` of its pipeline, and counts it.
    pub(in crate::node) fn limited(
        &self,
        (id, group): (u64, GroupId),
        view: &View,
        limit: &'static str,
        why: &str,
    ) -> AnswerItem {
        if let Some(group) = view.group(group) {
            self.parts().metrics.limited(group, limit);
        }
        refusal(id, Status::Overloaded, why)
    }

    /// Begins a call, whose `span` ends with its answer. Never blocks: hits, refusals, and deletes that wait for
    /// nothing are answered here.
    #[must_use]
    pub(in crate::node) fn begin(&self, call: Call, key: Bytes, view: &View, span: Span) -> Begun {
        let mut begun = if call.epoch > view.epoch().0 {
            let until = self.parts().until(&call);
            Begun::Later(self.later(call, until, WaitsFor::Epoch(key)))
        } else {
            self.judge(call, key, view, &span)
        };
        if span.is_traced() {
            begun.trace(span);
        }
        begun
    }

    fn judge(&self, call: Call, key: Bytes, view: &View, span: &Span) -> Begun {
        if matches!(call.op(), Op::Delete | Op::Expire) {
            return self.take_back(call, key);
        }
        match self.parts().judge(&call, &key, view) {
            Ok(judged) => self.read(&call, &key, &judged, span),
            Err(refusal) => Begun::Now(refusal),
        }
    }

    /// Begins a delete or expiry, which judges the call by itself.
    fn take_back(&self, call: Call, key: Bytes) -> Begun {
        let path = self.clone();
        let taking = async move {
            let loader = &path.shared.loader;
            path.parts().take_back(&call, &key, loader).await
        };
        let mut taking = taking.boxed();
        match (&mut taking).now_or_never() {
            Some(answer) => Begun::Now(answer),
            None => {
                let until = self.parts().until(&call);
                Begun::Later(self.later(call, until, WaitsFor::Delete(taking)))
            }
        }
    }

    /// Looks a key up as far as the node's duty allows.
    fn read(&self, call: &Call, key: &Bytes, judged: &Judged<'_>, span: &Span) -> Begun {
        let (parts, group, role) = (self.parts(), judged.group, judged.role);
        let now = parts.clock.now();
        let duty = parts.held.state().duty(role, &judged.standing.route, now);
        let stamps = judged.standing.stamps(group);
        let request = |role| Request {
            group: group.id,
            key,
            hash: judged.hash,
            role,
            stamps,
            now,
        };
        match answer::answer(duty, role, group.spec.on_isolated) {
            Answer::LookUp(role, detail) => {
                self.get((call, span), group, &request(role), wire(detail))
            }
            Answer::Refusal => Begun::Now(parts.refuse(call, group, Status::Isolated, ISOLATED)),
            Answer::CachedOrLastResort(role) => {
                if let Some(entry) = parts.cache.get(&request(role)) {
                    parts
                        .metrics
                        .count(group, CallOutcome::of_fresh(entry.kind()));
                    let provenance = Provenance::of(Via::Hit, Detail::Isolated);
                    return Begun::Now(self.serve(call, entry, provenance, now));
                }
                let last_resort = request(Role::LastResort);
                self.get((call, span), group, &last_resort, Detail::Isolated)
            }
        }
    }

    fn get(
        &self,
        (call, span): (&Call, &Span),
        group: &Group,
        request: &Request<'_>,
        detail: Detail,
    ) -> Begun {
        if call.op() == Op::Cached {
            return Begun::Now(self.cached(call, group, request, detail));
        }
        let (wait, fallback, leads) = match self.parts().cache.get_or_join(request) {
            Found::Fresh(entry) => {
                self.parts()
                    .metrics
                    .count(group, CallOutcome::of_fresh(entry.kind()));
                let provenance = Provenance::of(Via::Hit, detail);
                return Begun::Now(self.serve(call, entry, provenance, request.now));
            }
            Found::Stale { entry, refresh } => {
                if let Some(lead) = refresh {
                    self.submit(lead, Class::Refresh, call, span);
                }
                let via = match entry.phase(request.now) {
                    Phase::StaleOnError => Via::StaleIfError,
                    Phase::Fresh | Phase::Stale | Phase::Dead => Via::Stale,
                };
                self.parts()
                    .metrics
                    .count(group, CallOutcome::of_stale(via));
                let provenance = Provenance::of(via, detail);
                return Begun::Now(self.serve(call, entry, provenance, request.now));
            }
            Found::Refused { reason, fallback } => {
                self.parts().metrics.limited(group, limit_of(reason));
                if let Some(entry) = fallback.filter(|entry| entry.serves_on_error(request.now)) {
                    self.parts().metrics.count(group, CallOutcome::StaleIfError);
                    let provenance = Provenance::of(Via::StaleIfError, detail);
                    return Begun::Now(self.serve(call, entry, provenance, request.now));
                }
                let refusal =
                    self.parts()
                        .refuse(call, group, Status::Overloaded, &reason.to_string());
                return Begun::Now(refusal);
            }
            Found::Lead {
                lead,
                wait,
                fallback,
            } => {
                self.parts().metrics.count(group, CallOutcome::Miss);
                self.submit(lead, Class::Miss, call, span);
                (wait, fallback, true)
            }
            Found::Wait { wait, fallback } => {
                self.parts().metrics.count(group, CallOutcome::Collapsed);
                (wait, fallback, false)
            }
        };
        let load = WaitsFor::Load(Load {
            wait,
            fallback,
            leads,
            detail,
        });
        Begun::Later(self.later(*call, self.parts().until(call), load))
    }

    /// Answers from the cache or not at all.
    #[cold]
    fn cached(
        &self,
        call: &Call,
        group: &Group,
        request: &Request<'_>,
        detail: Detail,
    ) -> AnswerItem {
        let parts = self.parts();
        let Some(entry) = parts.cache.get(request) else {
            return parts.refuse(call, group, Status::NotCached, "");
        };
        let outcome = CallOutcome::of_fresh(entry.kind());
        parts.metrics.count(group, outcome);
        self.serve(call, entry, Provenance::of(Via::Hit, detail), request.now)
    }

    fn submit(&self, lead: Lead, class: Class, call: &Call, span: &Span) {
        let left = self
            .parts()
            .until(call)
            .saturating_duration_since(Instant::now());
        let until = self.parts().clock.now().plus(as_millis(left));
        self.shared.loader.submit(lead, class, until, span);
    }

    fn later(&self, call: Call, until: Instant, waits_for: WaitsFor) -> Later {
        Later {
            path: self.clone(),
            call,
            until,
            waits_for,
            span: Span::default(),
        }
    }

    /// The answer that an entry gives, as of `now`.
    fn serve(&self, call: &Call, entry: Entry, provenance: Provenance, now: Millis) -> AnswerItem {
        if entry.value().len() > self.shared.settings.max_value_bytes {
            let message = format!(
                "the value is {} bytes; pipeline.max_message allows at most {}",
                entry.value().len(),
                self.shared.settings.max_value_bytes
            );
            return refusal(call.id, Status::TooLarge, &message);
        }
        answers::of_entry(call.id, entry, provenance, now)
    }
}

impl Later {
    /// Waits for the answer, no longer than the call's deadline. Cancel-safe.
    pub(in crate::node) async fn answer(self, caller: Caller) -> AnswerItem {
        let Self {
            path,
            call,
            until,
            waits_for,
            mut span,
        } = self;
        let answer = match waits_for {
            WaitsFor::Load(load) => path.loaded(&call, caller, load, until, &mut span).await,
            WaitsFor::Delete(taking) => taking.await,
            WaitsFor::Epoch(key) => {
                let patience = Instant::now() + path.shared.settings.epoch_wait;
                let mut views = path.parts().view.clone();
                let newer = views.wait_for(|view| view.epoch() >= Epoch(call.epoch));
                let newer = timeout_at(until.min(patience), newer).await;
                let view = newer
                    .ok()
                    .and_then(Result::ok)
                    .map(|view| Arc::clone(&view));
                match view.map(|view| path.judge(call, key, &view, &span)) {
                    None => answers::not_owner(call.id, path.view().epoch()),
                    Some(Begun::Now(answer)) => answer,
                    // Not for an epoch again: the view is new enough.
                    Some(Begun::Later(mut later)) => {
                        later.span = std::mem::take(&mut span);
                        Box::pin(later.answer(caller)).await
                    }
                }
            }
        };
        if span.is_traced() {
            tell(&mut span, &answer);
        }
        answer
    }
}

impl Begun {
    /// Makes a call part of a trace.
    #[cold]
    fn trace(&mut self, mut span: Span) {
        match self {
            Self::Now(answer) => tell(&mut span, answer),
            Self::Later(later) => later.span = span,
        }
    }
}

/// The setting whose bound refused a caller, as the metric's label has it.
fn limit_of(reason: Refused) -> &'static str {
    match reason {
        Refused::PerKey => "max_waiters_per_key",
        Refused::PerGroup => "max_waiters_per_group",
        Refused::InAll => "max_waiters",
    }
}

/// What the wire calls it.
fn wire(detail: answer::Detail) -> Detail {
    match detail {
        answer::Detail::Ordinary => Detail::None,
        answer::Detail::Standby => Detail::Standby,
        answer::Detail::Isolated => Detail::Isolated,
    }
}
