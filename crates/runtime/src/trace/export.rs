//! Exports spans over OTLP/gRPC, through a bounded queue and a background thread.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use metrics::Counter;
use opentelemetry::{InstrumentationScope, KeyValue};
use opentelemetry_otlp::{SpanExporter as Exporter, WithExportConfig, WithTonicConfig};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::trace::{
    BatchConfigBuilder, BatchSpanProcessor, SpanData, SpanExporter, SpanProcessor,
};
use tonic::transport::Endpoint;

use crate::config::RuntimeConfig;
use crate::metrics::Registry;

/// The queue capacity. Further spans are dropped, so an unavailable collector neither grows memory nor blocks requests.
const QUEUE_CAPACITY: usize = 2_048;

/// The maximum batching delay.
const BATCH_DELAY: Duration = Duration::from_secs(1);

/// The timeout for connecting, exporting and keepalives.
const EXPORT_TIMEOUT: Duration = Duration::from_secs(5);

/// The queue of spans awaiting export.
pub(super) struct Queue {
    processor: BatchSpanProcessor,
    queued: Arc<AtomicUsize>,
    lost: Counter,
}

impl Queue {
    /// Creates the queue, which connects lazily. Returns `None` if the endpoint is unset or invalid.
    pub(super) fn open(
        config: &RuntimeConfig,
        role: &'static str,
        registry: &Registry,
    ) -> Option<(Self, InstrumentationScope)> {
        let count =
            |outcome| registry.counter("gcache_process_spans_total", &[("outcome", outcome)]);
        let (sent, lost) = (count("sent"), count("lost"));
        let endpoint = config.trace.endpoint.clone()?;
        let exporter = match exporter(&endpoint) {
            Ok(exporter) => exporter,
            Err(error) => {
                tracing::error!(endpoint, %error, "tracing disabled: invalid collector endpoint");
                return None;
            }
        };
        let queued = Arc::new(AtomicUsize::new(0));
        let counting_exporter = CountingExporter {
            exporter,
            queued: Arc::clone(&queued),
            sent,
            lost: lost.clone(),
            is_failing: AtomicBool::new(false),
        };
        let batches = BatchConfigBuilder::default()
            .with_max_queue_size(QUEUE_CAPACITY)
            .with_scheduled_delay(BATCH_DELAY);
        let mut processor = BatchSpanProcessor::builder(counting_exporter)
            .with_batch_config(batches.build())
            .build();
        let resource = Resource::builder().with_service_name(role);
        let attributes = [
            KeyValue::new("service.namespace", config.cluster.name.clone()),
            KeyValue::new("service.instance.id", registry.node().to_owned()),
            KeyValue::new("service.version", env!("CARGO_PKG_VERSION")),
        ];
        processor.set_resource(&resource.with_attributes(attributes).build());
        let queue = Self {
            processor,
            queued,
            lost,
        };
        Some((queue, InstrumentationScope::builder("gcache").build()))
    }

    /// Enqueues a span, or drops it if the queue is full. Never blocks.
    pub(super) fn push(&self, span: SpanData) {
        if self.queued.fetch_add(1, Ordering::Relaxed) < QUEUE_CAPACITY {
            self.processor.on_end(span);
        } else {
            self.queued.fetch_sub(1, Ordering::Relaxed);
            self.lost.increment(1);
        }
    }

    /// Flushes the queue and shuts it down. Blocks for up to `timeout`.
    pub(super) fn finish(&self, timeout: Duration) {
        if let Err(error) = self.processor.shutdown_with_timeout(timeout) {
            tracing::warn!(%error, "failed to flush traces at shutdown");
        }
    }
}

/// Creates an exporter that connects lazily and reconnects after failures.
fn exporter(endpoint: &str) -> anyhow::Result<Exporter> {
    let channel = Endpoint::from_shared(endpoint.to_owned())?
        .connect_timeout(EXPORT_TIMEOUT)
        .http2_keep_alive_interval(EXPORT_TIMEOUT)
        .keep_alive_timeout(EXPORT_TIMEOUT)
        .connect_lazy();
    let exporter = Exporter::builder()
        .with_tonic()
        .with_channel(channel)
        .with_timeout(EXPORT_TIMEOUT);
    Ok(exporter.build()?)
}

/// An exporter wrapper that counts sent and lost spans.
#[derive(Debug)]
struct CountingExporter {
    exporter: Exporter,
    queued: Arc<AtomicUsize>,
    sent: Counter,
    lost: Counter,
    /// Whether the last export failed.
    is_failing: AtomicBool,
}

impl SpanExporter for CountingExporter {
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        let spans = batch.len();
        self.queued.fetch_sub(spans, Ordering::Relaxed);
        let result = self.exporter.export(batch).await;
        let was_failing = self.is_failing.swap(result.is_err(), Ordering::Relaxed);
        match &result {
            Ok(()) => {
                self.sent.increment(spans as u64);
                if was_failing {
                    tracing::info!("trace export recovered");
                }
            }
            Err(error) => {
                self.lost.increment(spans as u64);
                if !was_failing {
                    tracing::warn!(%error, "failed to export traces to the collector");
                }
            }
        }
        result
    }

    fn shutdown_with_timeout(&self, timeout: Duration) -> OTelSdkResult {
        self.exporter.shutdown_with_timeout(timeout)
    }

    fn set_resource(&mut self, resource: &Resource) {
        self.exporter.set_resource(resource);
    }
}
