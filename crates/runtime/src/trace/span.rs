//! Trace spans, which end and are exported when dropped.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::SystemTime;

use opentelemetry::trace::{
    Link, SpanContext as Context, SpanId, SpanKind, Status, TraceFlags, TraceId, TraceState,
};
use opentelemetry::{KeyValue, Value};
use opentelemetry_sdk::trace::{SpanData, SpanEvents, SpanLinks};
use tokio::time::Instant;

use super::{Tracing, new_id};
use crate::clock;
use gcache_types::ids::SpanContext;

/// The maximum number of links per span. A load can have many more waiters.
const MAX_LINKS: usize = 128;

/// A timed operation within a request. For an unsampled request, all methods are no-ops.
///
/// The span ends when it is dropped, including on cancellation.
#[derive(Default)]
#[must_use = "a span ends when it is dropped"]
pub struct Span(Option<Box<ActiveSpan>>);

struct ActiveSpan {
    tracing: Arc<Tracing>,
    context: SpanContext,
    parent: (SpanContext, bool),
    kind: SpanKind,
    name: &'static str,
    start_time: SystemTime,
    started_at: Instant,
    attributes: Vec<KeyValue>,
    links: SpanLinks,
    status: Status,
}

impl Span {
    /// Starts a child of `parent`, given as its context and whether it is remote.
    pub(super) fn begin(
        tracing: &Arc<Tracing>,
        parent: (SpanContext, bool),
        name: &'static str,
        kind: SpanKind,
    ) -> Self {
        Self(Some(Box::new(ActiveSpan {
            tracing: Arc::clone(tracing),
            context: SpanContext {
                span: Some(new_id()),
                ..parent.0
            },
            parent,
            kind,
            name,
            start_time: clock::calendar(),
            started_at: Instant::now(),
            attributes: Vec::new(),
            links: SpanLinks::default(),
            status: Status::Unset,
        })))
    }

    /// Whether the request is traced.
    #[inline]
    #[must_use]
    pub fn is_traced(&self) -> bool {
        self.0.is_some()
    }

    /// The context to propagate to child spans; `None` if the request is not sampled.
    #[inline]
    #[must_use]
    pub fn context(&self) -> Option<SpanContext> {
        self.0.as_ref().map(|active| active.context)
    }

    /// Starts a child span.
    #[inline]
    pub fn part(&self, name: &'static str, kind: SpanKind) -> Self {
        match &self.0 {
            None => Self::default(),
            Some(active) => Self::begin(&active.tracing, (active.context, false), name, kind),
        }
    }

    /// Replaces the span's name.
    pub fn rename(&mut self, name: &'static str) {
        if let Some(active) = &mut self.0 {
            active.name = name;
        }
    }

    /// Adds an attribute. It must not contain a cache key, a cached value or a credential.
    pub fn set(&mut self, name: &'static str, value: impl Into<Value>) {
        if let Some(active) = &mut self.0 {
            active.attributes.push(KeyValue::new(name, value));
        }
    }

    /// Adds a link to a span of another trace.
    pub fn link(&mut self, other: SpanContext) {
        if let Some(active) = &mut self.0 {
            if active.links.links.len() < MAX_LINKS {
                let link = Link::new(context(other, false), Vec::new(), 0);
                active.links.links.push(link);
            } else {
                active.links.dropped_count += 1;
            }
        }
    }

    /// Marks the operation as completed, which clears any error status.
    pub fn done(&mut self) {
        if let Some(active) = &mut self.0 {
            active.status = Status::Unset;
        }
    }

    /// Sets an error status.
    pub fn fail(&mut self, reason: impl Into<Cow<'static, str>>) {
        if let Some(active) = &mut self.0 {
            active.status = Status::error(reason);
        }
    }

    /// Drops the span without exporting it.
    pub fn discard(&mut self) {
        self.0 = None;
    }
}

impl Drop for Span {
    #[inline]
    fn drop(&mut self) {
        if let Some(active) = self.0.take() {
            active.end();
        }
    }
}

impl ActiveSpan {
    fn end(self) {
        let (parent, is_remote) = self.parent;
        let data = SpanData {
            span_context: context(self.context, false),
            parent_span_id: span_id(parent),
            parent_span_is_remote: is_remote,
            span_kind: self.kind,
            name: self.name.into(),
            start_time: self.start_time,
            end_time: self.start_time + self.started_at.elapsed(),
            attributes: self.attributes,
            dropped_attributes_count: 0,
            events: SpanEvents::default(),
            links: self.links,
            status: self.status,
            instrumentation_scope: self.tracing.scope.clone(),
        };
        self.tracing.queue.push(data);
    }
}

fn span_id(context: SpanContext) -> SpanId {
    let span = context.span.map_or(0, Into::into);
    SpanId::from_bytes(span.to_be_bytes())
}

/// Converts a context to the OpenTelemetry type.
fn context(context: SpanContext, is_remote: bool) -> Context {
    let [high, low] = context.trace.map(u128::from);
    let trace = TraceId::from_bytes((high << 64 | low).to_be_bytes());
    let flags = TraceFlags::SAMPLED;
    Context::new(trace, span_id(context), flags, is_remote, TraceState::NONE)
}
