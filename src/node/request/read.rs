//! A node's read path: serves a call from the cache, or after a load.
//!
//! A node never forwards a call. Its own view, not the caller's, determines the role in which it may serve a key.

mod parts;
mod told;

mod batch;
mod delete;
mod followed;
mod hits;
mod lend;
mod loaded;
mod lookup;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

pub(in crate::node) use self::batch::Invalidator;
use self::followed::{BarrierWait, Requirement};
pub(in crate::node) use self::lend::lent;
use self::lookup::{Lookup, Policy};
use self::parts::Parts;
use self::told::tell;
use super::answers::{self, Provenance, refusal};
use super::lending::Lending;
use super::loader::Loader;
use super::trackers::Trackers;
use crate::cache::{Cache, Entry, Lead, Request, Wait};
use crate::clock::Clock;
use crate::ids::{Epoch, GroupId, Millis, as_millis};
use crate::node::changes::ChangeTracker;
use crate::node::diagnostics::metrics::ReadMetrics;
use crate::node::lease::Held;
use crate::node::me::Me;
use crate::overload::queues::Class;
use crate::ownership::answer;
use crate::rpc::after;
use crate::rpc::proto::{Call, Detail, Op, Status};
use crate::rpc::wire::AnswerItem;
use crate::topology::view::View;
use crate::trace::Span;

/// Limits of the read path.
#[derive(Clone, Copy, Debug)]
pub(in crate::node) struct Settings {
    /// How long a call with a newer epoch waits until this node has applied that epoch.
    pub(in crate::node) epoch_wait: Duration,
    /// Maximum duration of a call, even if its caller allows more.
    pub(in crate::node) max_deadline: Duration,
    /// The largest value that can be sent.
    pub(in crate::node) max_value_bytes: usize,
    /// How long a read waits for a barrier before it reads the primary.
    pub(in crate::node) barrier_wait: Duration,
}

/// The state that decides whether this node may serve a read, and whether its value is current.
pub(in crate::node) struct NodeState {
    pub(in crate::node) me: Me,
    pub(in crate::node) held: Held,
    pub(in crate::node) lending: Lending,
    pub(in crate::node) changes: ChangeTracker,
}

/// Serves reads and invalidations. Cheap to clone.
#[derive(Clone)]
pub(in crate::node) struct ReadPath {
    shared: Arc<Shared>,
}

struct Shared {
    parts: Parts,
    loader: Loader,
    settings: Settings,
}

/// An immediate or deferred response.
pub(in crate::node) enum Begun {
    /// The call completed without waiting.
    Now(AnswerItem),
    /// The call must wait, in a separate task.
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

/// The kind of caller, which determines the permitted responses while the database primary is unreachable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::node) enum Caller {
    /// A frontend that marks reads from a replica, and can retry on another node.
    Frontend,
    /// A frontend that would serve such a read unmarked.
    OlderFrontend,
    /// A client of the unary API.
    Client,
}

/// The event that a deferred call waits for.
enum WaitsFor {
    /// A view with at least the call's epoch. Holds the key.
    Epoch(Bytes),
    /// The completion of a delete.
    Delete(BoxFuture<'static, AnswerItem>),
    Barrier(BarrierWait),
    Load(Load),
}

/// A load that a call waits for.
struct Load {
    wait: Wait,
    fallback: Option<Entry>,
    leads: bool,
    detail: Detail,
    is_behind: bool,
    /// Whether a replica's row is acceptable while the primary is unreachable.
    allows_unfenced: bool,
}

impl ReadPath {
    /// A read path for the member of `state`.
    #[must_use]
    pub(in crate::node) fn new(
        state: NodeState,
        cache: Cache,
        loader: Loader,
        view: watch::Receiver<Arc<View>>,
        clock: Clock,
        settings: Settings,
        metrics: ReadMetrics,
    ) -> Self {
        let parts = Parts {
            me: state.me,
            held: state.held,
            lending: state.lending,
            changes: state.changes,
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

    /// The current view.
    #[must_use]
    pub(in crate::node) fn view(&self) -> Arc<View> {
        self.parts().view()
    }

    /// The node's lease streams.
    pub(in crate::node) fn trackers(&self) -> &Trackers {
        self.parts().lending.trackers()
    }

    /// Subscribes to view changes.
    pub(in crate::node) fn views(&self) -> watch::Receiver<Arc<View>> {
        self.parts().views()
    }

    /// Rejects and counts a call that exceeds its pipeline's `limit`.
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

    /// Starts a call, whose `span` ends with the response. Never blocks: hits, rejections and deletes that need no wait
    /// complete immediately.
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

    #[inline(always)]
    fn judge(&self, call: Call, key: Bytes, view: &View, span: &Span) -> Begun {
        if matches!(call.op(), Op::Delete | Op::Expire) {
            return self.take_back(call, key);
        }
        if after::is_attached(&call) {
            return self.read_after(call, key, view, span);
        }
        self.read(&call, &key, Requirement::None, view, span)
    }

    /// Starts a delete or expiry, which validates the call itself.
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

    /// Starts a read using `view`.
    fn read(
        &self,
        call: &Call,
        key: &Bytes,
        requirement: Requirement,
        view: &View,
        span: &Span,
    ) -> Begun {
        let parts = self.parts();
        let judged = match parts.judge(call, key, view) {
            Ok(judged) => judged,
            Err(refusal) => return Begun::Now(refusal),
        };
        let (group, role, now) = (judged.group, judged.role, parts.clock.now());
        let duty = parts.held.state().duty(role, &judged.standing.route, now);
        let answer = answer::answer(duty, role, group.spec.on_isolated);
        let mut lookup = Lookup {
            call,
            key,
            span,
            group,
            request: Request {
                group: group.id,
                key,
                hash: judged.hash,
                role,
                stamps: judged.standing.stamps(group),
                now,
            },
            policy: Policy::UNFOLLOWED,
        };
        let has_requirement = !matches!(requirement, Requirement::None);
        if group.spec.is_followed() || has_requirement {
            match self.plain_retention(&lookup.request, view) {
                Some(retention) if !has_requirement => lookup.policy.retention = retention,
                _ => return self.read_followed(&mut lookup, answer, requirement, view),
            }
        }
        self.look_up(&mut lookup, answer)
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

    /// Builds the response for an entry as of `now`.
    #[inline(always)]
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
    /// Waits for the response until the call's deadline. Cancel-safe.
    pub(in crate::node) async fn answer(self, caller: Caller) -> AnswerItem {
        let Self {
            path,
            call,
            until,
            waits_for,
            mut span,
        } = self;
        let begun = match waits_for {
            WaitsFor::Load(load) => {
                Begun::Now(path.loaded(&call, caller, load, until, &mut span).await)
            }
            WaitsFor::Delete(taking) => Begun::Now(taking.await),
            WaitsFor::Barrier(wait) => path.after_barrier(call, wait, until, &span).await,
            WaitsFor::Epoch(key) => {
                let patience = Instant::now() + path.shared.settings.epoch_wait;
                let mut views = path.parts().view.clone();
                let newer = views.wait_for(|view| view.epoch() >= Epoch(call.epoch));
                let newer = timeout_at(until.min(patience), newer).await;
                let view = newer
                    .ok()
                    .and_then(Result::ok)
                    .map(|view| Arc::clone(&view));
                match view {
                    Some(view) => path.judge(call, key, &view, &span),
                    None => Begun::Now(answers::not_owner(call.id, path.view().epoch())),
                }
            }
        };
        let answer = match begun {
            Begun::Now(answer) => answer,
            // A call waits at most once for each: an epoch, a barrier and a load.
            Begun::Later(mut later) => {
                later.span = std::mem::take(&mut span);
                Box::pin(later.answer(caller)).await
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
