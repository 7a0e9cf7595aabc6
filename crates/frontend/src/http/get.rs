//! The fast path for a plain `GET` of one key: no query, body, conditional or cache header, trace or access log.
//!
//! The fast path runs as soon as the request is parsed and retains none of its bytes, so that hyper can reuse the read
//! buffer. A near-cache hit needs no future, and a remote read needs no dedicated timer. The response is identical to
//! the general path's.

use std::sync::Arc;

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method, Request, header};
use hyper::body::{Body, Incoming};
use tokio::time::Instant;

use super::access_log::{self, REQUEST_ID};
use super::caching::AFTER;
use super::host::is_host;
use super::path::{self, Path};
use super::respond::ValueRequest;
use super::service::Service;
use crate::request::{Admitted, Grant, Op, Operation, Outcome, RequestLabels};
use crate::route::{LocalMiss, ReadMode, RouteError, Routed};
use gcache_core::topology::model::group::CacheGroup;
use gcache_rpc::wire::etag::Validator;
use gcache_runtime::config::Scope;
use gcache_runtime::http::{Reply, RequestTimer};
use gcache_runtime::trace::Span;

/// The result of the synchronous part of the fast path.
pub(super) enum FastPath {
    Done(Reply),
    Remote(RemoteRead),
}

/// An authorized plain `GET`.
struct PlainGet {
    started_at: Instant,
    group: Arc<CacheGroup>,
    grant: Grant,
    request_id: Option<HeaderValue>,
    /// The request's header map, cleared for reuse in the response.
    headers: HeaderMap,
}

/// A plain `GET` that must be sent to a node.
pub(super) struct RemoteRead {
    get: PlainGet,
    key: Bytes,
    miss: LocalMiss,
}

/// Returns whether there is a request ID, or `None` if the headers need the general path.
fn scan(headers: &HeaderMap) -> Option<bool> {
    let (mut hosts, mut has_id) = (0, false);
    for (name, value) in headers {
        if name == header::HOST && is_host(value) {
            hosts += 1;
        } else if name == header::HOST
            || name == header::CACHE_CONTROL
            || name == header::IF_NONE_MATCH
            || name == AFTER
        {
            return None;
        } else {
            has_id |= name == REQUEST_ID;
        }
    }
    (hosts == 1).then_some(has_id)
}

impl Service {
    /// Starts a plain `GET`, and takes the request's header map. Returns `None` and has no effect for any other
    /// request.
    pub(super) fn begin_plain_get(&self, request: &mut Request<Incoming>) -> Option<FastPath> {
        let core = &*self.core;
        if request.method() != Method::GET
            || request.uri().query().is_some()
            || !request.body().is_end_stream()
            || core.tracer.is_on()
            || core.log.is_on()
        {
            return None;
        }
        let has_id = scan(request.headers())?;
        let Ok(Path::Key { group, mut key }) = path::parse(request.uri().path()) else {
            return None;
        };
        let started_at = Instant::now();
        let request_id = has_id.then(|| access_log::request_id(&core.log, request.headers()));
        let request_id = request_id.flatten();
        let Admitted { group, grant } = match self.authorize(request.headers(), Scope::Read, &group)
        {
            Ok(admitted) => admitted,
            Err(mut refusal) => {
                let labels = RequestLabels {
                    op: Op::Get,
                    outcome: Outcome::from_status(refusal.status()),
                    group: None,
                };
                self.finish(&mut refusal, request_id, &labels, started_at);
                return Some(FastPath::Done(*refusal));
            }
        };
        if let Some(normalized) = group.normalize_key(&key) {
            key = normalized.into();
        }
        let read = core.router.read_near(ReadMode::Normal, &group, &key);
        let read = read.map_err(|miss| (Bytes::copy_from_slice(&key), miss));
        let mut headers = std::mem::take(request.headers_mut());
        headers.clear();
        let get = PlainGet {
            started_at,
            group,
            grant,
            request_id,
            headers,
        };
        Some(match read {
            Ok(routed) => FastPath::Done(self.finish_plain_get(get, Ok(routed))),
            Err((key, mut miss)) => {
                miss.validator = Validator::Hash;
                FastPath::Remote(RemoteRead { get, key, miss })
            }
        })
    }

    /// Reads the key from a node, within the request's deadline. Cancel-safe.
    pub(super) async fn read_remote(&self, read: RemoteRead, timer: &RequestTimer) -> Reply {
        let (deadline, span) = (
            read.get.started_at + self.core.limits.deadline,
            Span::default(),
        );
        let routed = self.core.router.get_remote(
            (ReadMode::Normal, &read.get.group),
            &read.key,
            &read.miss,
            (deadline, &span),
            timer.sleep_until(deadline),
        );
        let routed = routed.await;
        self.finish_plain_get(read.get, routed)
    }

    fn finish_plain_get(&self, get: PlainGet, routed: Result<Routed, RouteError>) -> Reply {
        let span = Span::default();
        let ctx = (get.started_at + self.core.limits.deadline, &span);
        let operation = Operation {
            grant: get.grant,
            ..self.core.operation(&get.group, ctx)
        };
        let (mut reply, outcome) =
            Self::value_reply(operation, routed, &ValueRequest::default(), get.headers)
                .unwrap_or_else(|problem| {
                    (problem.reply(), Outcome::from_status(problem.status()))
                });
        self.restrict_caching(&mut reply, Scope::Read, Some(&get.group));
        let labels = RequestLabels {
            op: Op::Get,
            outcome,
            group: Some(get.group),
        };
        self.finish(&mut reply, get.request_id, &labels, get.started_at);
        reply
    }
}
