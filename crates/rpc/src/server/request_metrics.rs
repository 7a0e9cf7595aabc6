//! Per-method gRPC server metrics: request count, time to response headers, and open streams.

use std::sync::Arc;
use std::task::{Context, Poll};

use futures_util::future::BoxFuture;
use http::{Request, Response};
use http_body_util::BodyExt;
use metrics::{Counter, Gauge};
use tokio::time::Instant;
use tonic::body::Body;
use tower::{Layer, Service};

use gcache_runtime::metrics::catalogue::GRPC_METHODS;
use gcache_runtime::metrics::{Histogram, Registry};

struct MethodMetrics {
    succeeded: Counter,
    failed: Counter,
    seconds: Histogram,
    open: Gauge,
}

/// A Tower layer that records request metrics.
#[derive(Clone)]
pub(crate) struct MetricsLayer(Arc<[MethodMetrics]>);

impl MetricsLayer {
    pub(crate) fn register(registry: &Registry) -> Self {
        let method_metrics = |method| {
            let labels = [("method", method)];
            let result = |result| {
                let labels = [("method", method), ("result", result)];
                registry.counter("gcache_grpc_requests_total", &labels)
            };
            MethodMetrics {
                succeeded: result("ok"),
                failed: result("error"),
                seconds: registry.histogram("gcache_grpc_request_seconds", &labels),
                open: registry.gauge("gcache_grpc_open_streams", &labels),
            }
        };
        Self(GRPC_METHODS.iter().copied().map(method_metrics).collect())
    }
}

impl<S> Layer<S> for MetricsLayer {
    type Service = Instrumented<S>;

    fn layer(&self, inner: S) -> Instrumented<S> {
        let methods = Arc::clone(&self.0);
        Instrumented { inner, methods }
    }
}

/// A service instrumented with request metrics.
#[derive(Clone)]
pub(crate) struct Instrumented<S> {
    inner: S,
    methods: Arc<[MethodMetrics]>,
}

/// Counts a response stream as open until dropped.
struct OpenStream {
    methods: Arc<[MethodMetrics]>,
    method: usize,
}

impl Drop for OpenStream {
    fn drop(&mut self) {
        self.methods[self.method].open.decrement(1.0);
    }
}

/// The index in [`GRPC_METHODS`] for a request path of the form `/package.Service/Method`.
fn method_index(path: &str) -> usize {
    let name = path
        .strip_prefix("/gcache.")
        .and_then(|rest| rest.split('/').nth(1));
    let index = GRPC_METHODS.iter().position(|method| Some(*method) == name);
    index.unwrap_or(GRPC_METHODS.len() - 1)
}

impl<S> Service<Request<Body>> for Instrumented<S>
where
    S: Service<Request<Body>, Response = Response<Body>>,
    S::Future: Send + 'static,
    S::Error: 'static,
{
    type Response = Response<Body>;
    type Error = S::Error;
    type Future = BoxFuture<'static, Result<Response<Body>, S::Error>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let method = method_index(request.uri().path());
        let methods = Arc::clone(&self.methods);
        let (started_at, response) = (Instant::now(), self.inner.call(request));
        Box::pin(async move {
            let response = response.await?;
            let counts = &methods[method];
            counts.seconds.record(started_at.elapsed());
            // An immediate error has its status in the headers; `0` means OK.
            let status = response.headers().get("grpc-status");
            if status.is_none_or(|status| status == "0") {
                counts.succeeded.increment(1)
            } else {
                counts.failed.increment(1)
            }
            counts.open.increment(1.0);
            let open = OpenStream { methods, method };
            Ok(response.map(|body| {
                Body::new(body.map_frame(move |frame| {
                    // Ties the guard's lifetime to the body.
                    let _open = &open;
                    frame
                }))
            }))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_method_is_identified_by_its_path() {
        for (path, method) in [
            ("/gcache.cache.v1.Cache/Pipeline", "Pipeline"),
            ("/gcache.control.v1.Control/Renew", "Renew"),
            ("/grpc.health.v1.Health/Watch", "other"),
            ("/", "other"),
        ] {
            assert_eq!(GRPC_METHODS[method_index(path)], method, "{path}");
        }
    }

    #[test]
    fn every_method_in_the_proto_files_has_a_label() {
        let mut declared = vec!["other".to_owned()];
        for file in std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../../proto")).unwrap()
        {
            let path = file.unwrap().path();
            // Raft has its own port and metrics.
            if path
                .extension()
                .is_some_and(|extension| extension == "proto")
                && !path.ends_with("raft.proto")
            {
                let text = std::fs::read_to_string(path).unwrap();
                let methods = text
                    .lines()
                    .filter_map(|line| line.trim().strip_prefix("rpc ")?.split_once('('));
                declared.extend(methods.map(|(name, _)| name.trim().to_owned()));
            }
        }
        declared.sort();
        assert_eq!(declared, GRPC_METHODS);
        assert!(
            declared.is_sorted_by(|a, b| a < b),
            "two services would share a label"
        );
    }
}
