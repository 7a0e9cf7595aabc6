//! A trace collector that stores the spans it receives.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::net::SocketAddr;
use std::sync::Arc;

use opentelemetry_proto::tonic::collector::trace::v1::trace_service_server::{
    TraceService, TraceServiceServer,
};
use opentelemetry_proto::tonic::collector::trace::v1::{
    ExportTraceServiceRequest, ExportTraceServiceResponse,
};
use opentelemetry_proto::tonic::common::v1::{KeyValue, any_value};
use opentelemetry_proto::tonic::trace::v1::Span;
use parking_lot::Mutex;
use tokio::net::TcpListener;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::{Request, Response, Status};

/// Clones share the spans.
#[derive(Clone)]
pub(crate) struct Collector {
    got: Arc<Mutex<Vec<Got>>>,
    address: SocketAddr,
}

/// A span, and the service that sent it.
#[derive(Clone, Debug)]
pub(crate) struct Got {
    pub(crate) service: String,
    pub(crate) span: Span,
}

fn facts(attributes: &[KeyValue]) -> BTreeMap<&str, String> {
    let text = |pair: &KeyValue| {
        let value = pair.value.as_ref().and_then(|value| value.value.as_ref());
        match value {
            Some(any_value::Value::StringValue(text)) => text.clone(),
            Some(any_value::Value::IntValue(number)) => number.to_string(),
            Some(any_value::Value::BoolValue(is)) => is.to_string(),
            other => format!("{other:?}"),
        }
    };
    let pairs = attributes.iter().map(|pair| (&*pair.key, text(pair)));
    pairs.collect()
}

#[tonic::async_trait]
impl TraceService for Collector {
    async fn export(
        &self,
        request: Request<ExportTraceServiceRequest>,
    ) -> Result<Response<ExportTraceServiceResponse>, Status> {
        for of_resource in request.into_inner().resource_spans {
            let attributes = of_resource.resource.unwrap_or_default().attributes;
            let service = facts(&attributes)["service.name"].clone();
            let spans = of_resource.scope_spans.into_iter();
            let spans = spans.flat_map(|scope| scope.spans);
            self.got.lock().extend(spans.map(|span| Got {
                service: service.clone(),
                span,
            }));
        }
        Ok(Response::new(ExportTraceServiceResponse::default()))
    }
}

impl Collector {
    /// Starts a collector on loopback. It runs until the test ends.
    pub(crate) async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let collector = Self {
            got: Arc::default(),
            address: listener.local_addr().expect("the listener is bound"),
        };
        let server = tonic::transport::Server::builder()
            .add_service(TraceServiceServer::new(collector.clone()))
            .serve_with_incoming(TcpListenerStream::new(listener));
        tokio::spawn(server);
        collector
    }

    /// The setting that makes a process send its traces here.
    pub(crate) fn setting(&self) -> String {
        format!("trace.endpoint=http://{}", self.address)
    }

    pub(crate) fn spans(&self) -> Vec<Got> {
        self.got.lock().clone()
    }
}

/// An id in hexadecimal.
pub(crate) fn hex(id: &[u8]) -> String {
    id.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Formats the spans as readable trees: each request, with its child spans below it.
pub(crate) fn trees(spans: &[Got]) -> String {
    let mut text = String::new();
    let is_root = |got: &&Got| {
        !spans
            .iter()
            .any(|other| other.span.span_id == got.span.parent_span_id)
    };
    let mut roots: Vec<&Got> = spans.iter().filter(is_root).collect();
    roots.sort_by_key(|got| got.span.start_time_unix_nano);
    for root in roots {
        let _infallible = writeln!(text, "trace {}", hex(&root.span.trace_id));
        branch(&mut text, spans, root, 0);
    }
    text
}

fn branch(text: &mut String, spans: &[Got], got: &Got, depth: usize) {
    let Span {
        name,
        start_time_unix_nano,
        end_time_unix_nano,
        attributes,
        links,
        ..
    } = &got.span;
    let ms = (end_time_unix_nano - start_time_unix_nano) as f64 / 1e6;
    let of = facts(attributes);
    let of: Vec<String> = of.iter().map(|(what, is)| format!("{what}={is}")).collect();
    let _infallible = write!(
        text,
        "{:>8.1} ms  {}{name}  {}",
        ms,
        "   ".repeat(depth),
        of.join(" ")
    );
    for link in links {
        let trace = hex(&link.trace_id);
        let _infallible = write!(text, " → waits for the load of trace {trace}");
    }
    text.push('\n');
    let mut parts: Vec<&Got> = spans
        .iter()
        .filter(|other| other.span.parent_span_id == got.span.span_id)
        .collect();
    parts.sort_by_key(|part| part.span.start_time_unix_nano);
    for part in parts {
        branch(text, spans, part, depth + 1);
    }
}
