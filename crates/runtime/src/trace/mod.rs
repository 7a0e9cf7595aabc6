//! Distributed tracing with export to an OpenTelemetry collector. Disabled unless `trace.endpoint` is set.
//!
//! Sampling is head-based: the request's `traceparent` decides, or else a random draw. An unsampled request therefore
//! costs one comparison. Spans are created explicitly and recorded when they end. The data path avoids the spans of the
//! `tracing` crate, which would cost a microsecond per request even if unsampled.
//!
//! - `parent`: parses the `traceparent` header.
//! - `span`: the span type.
//! - `export`: the queue and the OTLP exporter.

mod export;
#[cfg(any(test, feature = "testing"))]
pub mod fuzz;
mod parent;
mod span;

use std::num::NonZeroU64;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use opentelemetry::InstrumentationScope;
pub use opentelemetry::trace::SpanKind;
use tokio::time::Instant;

use self::export::Queue;
use self::parent::Parent;
pub use self::span::Span;
use crate::config::RuntimeConfig;
use crate::metrics::Registry;
use crate::task::spawn_blocking;
use gcache_types::ids::SpanContext;

/// Samples requests and starts their spans. The default is disabled. Clones share the state.
#[derive(Clone, Default)]
pub struct Tracer(Option<Arc<Tracing>>);

struct Tracing {
    queue: Queue,
    scope: InstrumentationScope,
    /// A request without a `traceparent` is sampled if a random `u64` is below this threshold.
    sample_threshold: u64,
    started_at: Instant,
    max_per_second: u64,
    /// The rate limiter's state: the current second and the number of traces started in it.
    rate_window: AtomicU64,
}

/// The low bits of [`Tracing::rate_window`], which hold the count. The high bits hold the second.
const COUNT_BITS: u32 = 32;

impl Tracer {
    /// Creates a tracer with `role` as the service name and the process name from `registry` as the instance ID.
    ///
    /// # Panics
    /// Tracing is enabled and there is no Tokio runtime.
    #[must_use]
    pub fn spawn(config: &RuntimeConfig, role: &'static str, registry: &Registry) -> Self {
        let Some((queue, scope)) = Queue::open(config, role, registry) else {
            return Self::default();
        };
        let config = &config.trace;
        Self(Some(Arc::new(Tracing {
            queue,
            scope,
            sample_threshold: (config.sample_ratio * u64::MAX as f64) as u64,
            started_at: Instant::now(),
            max_per_second: config.max_per_second.into(),
            rate_window: AtomicU64::new(0),
        })))
    }

    /// Whether any request may be traced.
    #[inline]
    #[must_use]
    pub fn is_on(&self) -> bool {
        self.0.is_some()
    }

    /// Starts the span of a client request, continuing its `traceparent` if present. Returns a no-op span if the
    /// request is not sampled.
    #[inline]
    pub fn request(&self, traceparent: Option<&[u8]>) -> Span {
        match &self.0 {
            None => Span::default(),
            Some(tracing) => Tracing::request(tracing, traceparent),
        }
    }

    /// Continues a trace that another process of the cluster started.
    #[inline]
    pub fn goes_on(&self, parent: Option<SpanContext>, name: &'static str) -> Span {
        match (&self.0, parent) {
            (Some(tracing), Some(parent)) => {
                Span::begin(tracing, (parent, true), name, SpanKind::Server)
            }
            _ => Span::default(),
        }
    }

    /// Flushes queued spans for at most `timeout`. Spans that end later are lost.
    pub async fn finish(&self, timeout: Duration) {
        let Some(tracing) = self.0.clone() else {
            return;
        };
        // Flushing blocks on the exporter's thread.
        let flush = move || tracing.queue.finish(timeout);
        let _result = spawn_blocking(flush).await;
    }
}

impl Tracing {
    fn request(tracing: &Arc<Self>, traceparent: Option<&[u8]>) -> Span {
        let parent = match traceparent.and_then(Parent::read) {
            Some(Parent::Traced(parent)) => Some(parent),
            Some(Parent::NotTraced) => return Span::default(),
            None if fastrand::u64(..) < tracing.sample_threshold => None,
            None => return Span::default(),
        };
        if !tracing.try_acquire() {
            return Span::default();
        }
        let parent = parent.map_or_else(
            || {
                (
                    SpanContext::root([fastrand::u64(..), fastrand::u64(..)]),
                    false,
                )
            },
            |parent| (parent, true),
        );
        let mut span = Span::begin(tracing, parent, "request", SpanKind::Server);
        // Completion overwrites this status, so it remains only if the client disconnects.
        span.fail("request canceled");
        span
    }

    /// Counts a trace against the per-second limit, which is needed because clients can force sampling. Returns `false`
    /// at the limit.
    fn try_acquire(&self) -> bool {
        let second = self.started_at.elapsed().as_secs() << COUNT_BITS;
        let increment = |rate_window: u64| {
            let is_current_second = rate_window >> COUNT_BITS == second >> COUNT_BITS;
            let count = if is_current_second {
                rate_window - second
            } else {
                0
            };
            (count < self.max_per_second).then_some(second + count + 1)
        };
        let result = self
            .rate_window
            .try_update(Ordering::Relaxed, Ordering::Relaxed, increment);
        result.is_ok()
    }
}

/// Generates a random span ID.
fn new_id() -> NonZeroU64 {
    NonZeroU64::new(fastrand::u64(1..)).unwrap_or(NonZeroU64::MIN)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{Layers, TraceConfig, load_layers};

    /// A tracer with a placeholder collector endpoint.
    fn tracer(sample_ratio: f64, max_per_second: u32) -> Tracer {
        let mut config = load_layers(&Layers::default()).unwrap().config;
        config.trace = TraceConfig {
            endpoint: Some("http://127.0.0.1:9".into()),
            sample_ratio,
            max_per_second,
        };
        Tracer::spawn(&config, "gcache-node", &Registry::new())
    }

    const TRACED: &[u8] = b"00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";
    const NOT_TRACED: &[u8] = b"00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-00";

    #[tokio::test]
    async fn the_callers_sampling_decision_overrides_the_sample_rate() {
        let (never, always) = (tracer(0.0, 100), tracer(1.0, 100));
        for (tracer, header, is_traced) in [
            (&never, Some(TRACED), true),
            (&always, Some(NOT_TRACED), false),
            (&always, Some(&b"nonsense"[..]), true),
            (&always, None, true),
            (&never, None, false),
            (&Tracer::default(), Some(TRACED), false),
        ] {
            assert_eq!(tracer.request(header).is_traced(), is_traced, "{header:?}");
        }
        let request = never.request(Some(TRACED));
        let context = request.context().expect("the request is traced");
        assert_eq!(context.to_string(), "4bf92f3577b34da6a3ce929d0e0e4736");
        let child = request.part("part", SpanKind::Internal);
        assert_eq!(
            child.context().map(|child| child.trace),
            Some(context.trace)
        );
        assert_ne!(child.context(), Some(context));
        assert!(never.goes_on(Some(context), "look up").is_traced());
        assert!(!never.goes_on(None, "look up").is_traced());
    }

    #[tokio::test(start_paused = true)]
    async fn new_traces_are_rate_limited() {
        let tracer = tracer(1.0, 3);
        let begin = || {
            (0..10)
                .filter(|_| tracer.request(Some(TRACED)).is_traced())
                .count()
        };
        assert_eq!((begin(), begin()), (3, 0));
        tokio::time::advance(Duration::from_secs(1)).await;
        assert_eq!(begin(), 3);
    }
}
