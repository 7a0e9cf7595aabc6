//! Serves one HTTP/2 connection of a node's gRPC port.
//!
//! tonic's server spawns its tasks on the current runtime, from where they cannot move to another worker. This module
//! therefore drives hyper directly, with the same call limits and statuses as tonic.

use std::convert::Infallible;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use http::{HeaderMap, Request, Response};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tonic::body::Body;
use tonic::service::Routes;
use tonic::transport::server::Connected;
use tonic::{Status, TimeoutExpired};
use tower::ServiceExt;
use tower::util::MapResponse;

use crate::server::connection_limit::{Info, Limited, identify};
use crate::server::request_metrics::Instrumented;
use gcache_runtime::net::{Affinity, PerConnection};

/// The routes of the port, with their layers.
type Services = Instrumented<MapResponse<Routes, fn(Response<Body>) -> Response<Body>>>;

/// State shared by the connections of a port.
pub(super) struct Server {
    pub(super) routes: Services,
    pub(super) limits: PerConnection,
    /// Timeout for a call's response headers.
    pub(super) call_timeout: Duration,
    /// Starts a graceful shutdown.
    pub(super) shutdown: CancellationToken,
}

impl Server {
    /// Serves `stream` until it closes, or until its calls have ended after a shutdown. Spawn it with `affinity`.
    pub(super) fn serve(&self, stream: Limited, affinity: Affinity) -> BoxFuture<'static, ()> {
        let service = ConnectionService {
            routes: self.routes.clone(),
            info: stream.connect_info(),
            affinity: affinity.clone(),
            slots: Arc::new(Semaphore::new(self.limits.streams as usize)),
            timeout: self.call_timeout,
        };
        let builder = self.limits.http2(affinity);
        let mut connection = Box::pin(builder.serve_connection(TokioIo::new(stream), service));
        // Poll the cancellation only after its own wakeups, because polling takes a lock that all connections share.
        let mut shutdown = FuturesUnordered::from_iter([self.shutdown.clone().cancelled_owned()]);
        Box::pin(std::future::poll_fn(move |cx| {
            if shutdown.poll_next_unpin(cx) == Poll::Ready(Some(())) {
                connection.as_mut().graceful_shutdown();
            }
            connection.as_mut().poll(cx).map(|result| {
                if let Err(error) = result {
                    tracing::debug!(%error, "gRPC connection ended");
                }
            })
        }))
    }
}

/// The hyper service that handles the calls of one connection.
struct ConnectionService {
    routes: Services,
    info: Info,
    affinity: Affinity,
    /// Limits running handlers. HTTP/2's own limit no longer counts a stream that the client has reset.
    slots: Arc<Semaphore>,
    timeout: Duration,
}

impl hyper::service::Service<Request<Incoming>> for ConnectionService {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Response<Body>, Infallible>>;

    fn call(&self, request: Request<Incoming>) -> Self::Future {
        let Ok(slot) = Arc::clone(&self.slots).try_acquire_owned() else {
            let status = Status::resource_exhausted("too many concurrent calls on this connection");
            return Box::pin(std::future::ready(Ok(status.into_http())));
        };
        let mut request = request.map(Body::new);
        identify(&mut request, &self.info);
        request.extensions_mut().insert(self.affinity.clone());
        let limit = client_timeout(request.headers()).map_or(self.timeout, |t| t.min(self.timeout));
        let call = timeout(limit, self.routes.clone().oneshot(request));
        Box::pin(async move {
            let response = call.await;
            drop(slot);
            response.unwrap_or_else(|_| {
                Ok(Status::cancelled(TimeoutExpired(()).to_string()).into_http())
            })
        })
    }
}

/// Parses the `grpc-timeout` header: up to eight digits and a unit. An invalid header is ignored.
pub(crate) fn client_timeout(headers: &HeaderMap) -> Option<Duration> {
    let text = headers.get("grpc-timeout")?.to_str().ok()?;
    let (digits, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    let unit = match unit {
        "H" => Duration::from_secs(3_600),
        "M" => Duration::from_secs(60),
        "S" => Duration::from_secs(1),
        "m" => Duration::from_millis(1),
        "u" => Duration::from_micros(1),
        "n" => Duration::from_nanos(1),
        _ => return None,
    };
    unit.checked_mul(digits.parse().ok().filter(|_| digits.len() <= 8)?)
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    #[test]
    fn a_client_timeout_has_up_to_eight_digits_and_a_unit() {
        let read = |value: &[u8]| {
            let mut headers = HeaderMap::new();
            headers.insert("grpc-timeout", HeaderValue::from_bytes(value).unwrap());
            client_timeout(&headers)
        };
        for (value, nanos) in [
            ("99999999H", 99_999_999 * 3_600_000_000_000),
            ("2M", 120_000_000_000),
            ("3S", 3_000_000_000),
            ("4m", 4_000_000),
            ("5u", 5_000),
            ("0n", 0),
        ] {
            assert_eq!(read(value.as_bytes()).unwrap().as_nanos(), nanos, "{value}");
        }
        for invalid in ["", "S", "1", "1s", "-1S", "1.5S", "123456789S", "1é"] {
            assert_eq!(read(invalid.as_bytes()), None, "{invalid}");
        }
    }
}
