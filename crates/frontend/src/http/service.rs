//! The HTTP API: dispatches requests to their handlers.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::ready;
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method, Request, StatusCode, header};
use hyper::body::{Body, Incoming};
use tokio::time::{Instant, sleep_until};

use super::access_log::{self, REQUEST_ID};
use super::caching::{self, AFTER, NO_STORE};
use super::get::FastPath;
use super::host::has_host;
use super::path::{self, Path};
use super::respond::{ValueRequest, respond};
use super::{delete_many, get_many, keys, query};
use crate::request::{
    Admitted, Core, Op as RequestOp, Operation, Outcome, Problem, RequestLabels, finish_span,
};
use crate::route::{ReadMode, RequestContext, RouteError, Routed, WhenFull};
use gcache_core::changes::After;
use gcache_core::topology::model::group::CacheGroup;
use gcache_rpc::pipeline::after;
use gcache_rpc::proto::{Op, Status};
use gcache_runtime::admin::{DEV_PATH, Probe};
use gcache_runtime::config::Scope;
use gcache_runtime::http::{Client, Reply, RequestTimer, empty, text, with_type};
use gcache_runtime::trace::Span;
use gcache_types::token_proof;

/// The document served at `/openapi.json`.
pub(super) const OPENAPI: &str = include_str!("openapi.json");

/// Handles requests. Shared by all connections that one core serves.
pub(crate) struct Service {
    pub(crate) core: Arc<Core>,
    /// Whether it serves the connections of root and the user of this process, and no others.
    pub(crate) is_for_own_user: bool,
    pub(crate) body_timeout: Duration,
    pub(crate) ready: Probe,
    pub(crate) dev_manifest: Option<Bytes>,
}

/// A cloneable handle that adapts [`Service`] to the HTTP server.
#[derive(Clone)]
pub(crate) struct ServiceHandle(pub(crate) Arc<Service>);

impl gcache_runtime::http::Service for ServiceHandle {
    async fn answer(self, request: Request<Incoming>, client: Client) -> Reply {
        self.0.handle(request, client).await
    }

    fn respond<'a>(
        &'a self,
        mut request: Request<Incoming>,
        client: Client,
        timer: &'a RequestTimer,
    ) -> impl Future<Output = Reply> + Send + 'a {
        // Futures that wait are boxed, because hyper copies the result several times for every request.
        match self.0.begin_plain_get(&mut request) {
            Some(FastPath::Done(reply)) => ready(reply).left_future(),
            Some(FastPath::Remote(read)) => self.0.read_remote(read, timer).boxed().right_future(),
            None => self.0.handle(request, client).boxed().right_future(),
        }
    }

    fn is_urgent(request: &Request<Incoming>) -> bool {
        matches!(request.uri().path(), "/health" | "/livez" | "/readyz")
    }

    fn full(&self) -> Reply {
        let reply = Problem::no_connection().reply();
        let labels = labels(RequestOp::Other, Outcome::Failed);
        self.0.count(&labels, &reply, Duration::ZERO);
        reply
    }

    fn refused(&self, status: StatusCode) -> Reply {
        self.0.core.metrics.unreadable();
        Problem::unreadable(status).reply()
    }
}

/// A response, its metric labels, and the name of the token that authorized the request.
type DispatchResult<'a> = (Reply, RequestLabels, Option<&'a str>);

/// A handler's response with its outcome, or the problem that fails the whole request.
type HandlerResult = Result<(Reply, Outcome), Problem>;

/// The result of a request that accessed no key. Its outcome is derived from the status.
fn keyless_result<'a>(op: RequestOp, reply: Reply) -> DispatchResult<'a> {
    let outcome = Outcome::from_status(reply.status());
    (reply, labels(op, outcome), None)
}

/// The W3C Trace Context header, which propagates the client's trace.
const TRACEPARENT: &str = "traceparent";

/// The metric labels of a request that accessed no key.
pub(super) fn labels(op: RequestOp, outcome: Outcome) -> RequestLabels {
    let group = None;
    RequestLabels { op, outcome, group }
}

/// Maps the method of a single-key request to its operation.
fn op_for_method(method: &Method) -> RequestOp {
    match *method {
        Method::GET | Method::HEAD => RequestOp::Get,
        Method::DELETE => RequestOp::Delete,
        _ => RequestOp::Other,
    }
}

/// Completes a request's span, named after its route. A request without keys has no trace.
#[cold]
fn trace(span: &mut Span, labels: &RequestLabels, status: StatusCode) {
    let route = match labels.op {
        RequestOp::Get => "GET /v1/{group}/{key}",
        RequestOp::GetMany => "POST /v1/{group}",
        RequestOp::Delete | RequestOp::Expire => "DELETE /v1/{group}/{key}",
        RequestOp::DeleteMany => "POST /v1/{group}/delete",
        RequestOp::Other => return span.discard(),
    };
    span.set("http.response.status_code", i64::from(status.as_u16()));
    finish_span(span, route, labels, status.as_u16());
}

impl Service {
    /// Handles any request. The fast path in `get` must also check every header that changes the response to a `GET`.
    async fn handle(&self, request: Request<Incoming>, client: Client) -> Reply {
        let started_at = Instant::now();
        let (head, body) = request.into_parts();
        let traceparent = || head.headers.get(TRACEPARENT);
        let core = &*self.core;
        let mut span = if core.tracer.is_on() {
            core.tracer
                .request(traceparent().map(HeaderValue::as_bytes))
        } else {
            Span::default()
        };
        let id = access_log::request_id(&core.log, &head.headers);
        let ctx = (started_at + core.limits.deadline, &span);
        let (mut reply, labels, token) = if has_host(&head) {
            self.dispatch(&head, body, ctx).await
        } else {
            keyless_result(RequestOp::Other, Problem::bad_host().reply())
        };
        let elapsed = self.finish(&mut reply, id, &labels, started_at);
        if core.log.wants(reply.status().as_u16()) {
            let fields = access_log::Fields {
                client,
                elapsed,
                token,
            };
            access_log::write(core, &head, &reply, &fields);
        }
        if span.is_traced() {
            trace(&mut span, &labels, reply.status());
        }
        reply
    }

    /// Adds the common response headers, records the request's metrics, and returns its latency.
    pub(super) fn finish(
        &self,
        reply: &mut Reply,
        request_id: Option<HeaderValue>,
        labels: &RequestLabels,
        started_at: Instant,
    ) -> Duration {
        if let Some(id) = request_id {
            reply.headers_mut().insert(REQUEST_ID, id);
        }
        if reply.status() == StatusCode::SERVICE_UNAVAILABLE {
            // A 503 without a problem body, such as a failed readiness check, is also transient.
            let headers = reply.headers_mut();
            headers.entry(header::RETRY_AFTER).or_insert(1.into());
        }
        let elapsed = started_at.elapsed();
        self.count(labels, reply, elapsed);
        elapsed
    }

    pub(super) fn count(&self, labels: &RequestLabels, reply: &Reply, elapsed: Duration) {
        let (status, bytes) = (reply.status().as_u16(), reply.body().size_hint().lower());
        self.core.count(labels, status, bytes, elapsed);
    }

    async fn dispatch(
        &self,
        head: &Parts,
        body: Incoming,
        ctx: RequestContext<'_>,
    ) -> DispatchResult<'_> {
        let (name, mut key) = match path::parse(head.uri.path()) {
            Ok(Path::Key { group, key }) => (group, Some(Bytes::from(key.into_owned()))),
            Ok(Path::Group(group)) => (group, None),
            Ok(Path::Other(token_proof::HTTP_PATH)) => {
                return keyless_result(RequestOp::Other, self.prove(head));
            }
            Ok(Path::Other(path)) => {
                let reply = self.respond_fixed_path(path, &head.method, head.uri.query());
                // A health check that reports "not ready" is not a failed request.
                let outcome = match reply.status() {
                    StatusCode::SERVICE_UNAVAILABLE => Outcome::Ok,
                    status => Outcome::from_status(status),
                };
                return (reply, labels(RequestOp::Other, outcome), None);
            }
            Err(error) => {
                let problem = Problem::invalid_key(error.to_string());
                return keyless_result(op_for_method(&head.method), problem.reply());
            }
        };
        let is_delete_path = key.as_ref().is_some_and(|key| key == DELETE_MANY);
        let (mut op, scope) = match (&head.method, &key) {
            (&Method::GET | &Method::HEAD, Some(_)) => (RequestOp::Get, Scope::Read),
            (&Method::DELETE, Some(_)) => (RequestOp::Delete, Scope::Delete),
            (&Method::POST, None) => (RequestOp::GetMany, Scope::Read),
            (&Method::POST, _) if is_delete_path => (RequestOp::DeleteMany, Scope::Delete),
            _ if is_delete_path => {
                return self.method_not_allowed(head, &name, "GET, HEAD, DELETE, POST");
            }
            (_, Some(_)) => return self.method_not_allowed(head, &name, "GET, HEAD, DELETE"),
            (_, None) => return self.method_not_allowed(head, &name, "POST"),
        };
        let Admitted { group, grant } = match self.authorize(&head.headers, scope, &name) {
            Ok(admitted) => admitted,
            Err(refusal) => return keyless_result(op, *refusal),
        };
        let operation = Operation {
            grant,
            ..self.core.operation(&group, ctx)
        };
        if let Some(key) = &mut key {
            group.normalize(key);
        }
        let result = match (op, key) {
            (RequestOp::Get, Some(key)) => self.get(operation, key, head).await,
            (RequestOp::Delete, Some(key)) => {
                if matches!(invalidation(head), Ok(Op::Expire)) {
                    op = RequestOp::Expire;
                }
                self.delete(operation, key, head, body).await
            }
            (RequestOp::DeleteMany, _) => self.delete_many(operation, head, body).await,
            _ => self.get_many(operation, head, body).await,
        };
        let (mut reply, outcome) = result
            .unwrap_or_else(|problem| (problem.reply(), Outcome::from_status(problem.status())));
        self.restrict_caching(&mut reply, scope, Some(&group));
        if scope == Scope::Read && group.definition.is_followed() {
            echo_after(head, &group, &mut reply);
        }
        let group = (op == RequestOp::Get).then_some(group);
        (
            reply,
            RequestLabels { op, outcome, group },
            self.core.guard.name(grant),
        )
    }

    /// Responds with 405 and the `allowed` methods, if the request is authorized and the group exists.
    fn method_not_allowed(
        &self,
        head: &Parts,
        group: &str,
        allowed: &'static str,
    ) -> DispatchResult<'_> {
        match self.authorize(&head.headers, Scope::Read, group) {
            Ok(_) => keyless_result(RequestOp::Other, Problem::method(allowed)),
            Err(refusal) => keyless_result(RequestOp::Other, *refusal),
        }
    }

    /// The read mode that `Cache-Control` specifies. Only a client that may delete can force a load.
    fn read_mode(&self, head: &Parts, group: &CacheGroup) -> ReadMode {
        let directives = caching::Directives::from_headers(&head.headers);
        if directives.only_if_cached {
            ReadMode::CachedOnly
        } else if directives.no_cache && self.may_delete(head, group) {
            ReadMode::Reload
        } else {
            ReadMode::Normal
        }
    }

    async fn get(&self, operation: Operation<'_>, key: Bytes, head: &Parts) -> HandlerResult {
        query::none(head.uri.query()).map_err(|excerpt| Problem::no_query(&excerpt))?;
        let group = operation.group;
        let after = parse_after_header(head, group)?;
        let mut mode = self.read_mode(head, group).after(after);
        if mode == ReadMode::Reload {
            mode = operation
                .prepare_reload(key.clone(), WhenFull::Shed)
                .await?;
        }
        let request = ValueRequest {
            is_head: head.method == Method::HEAD,
            has_after: after.is_some(),
            if_none_match: Some(head.headers.get_all(header::IF_NONE_MATCH)),
        };
        let (router, ctx) = (operation.router, operation.ctx);
        let routed = match router.read_near(mode, group, &key) {
            Ok(routed) => Ok(routed),
            Err(mut miss) => {
                miss.validator = request.validator();
                router
                    .get_remote((mode, group), &key, &miss, ctx, sleep_until(ctx.0))
                    .await
            }
        };
        Self::value_reply(operation, routed, &request, HeaderMap::new())
    }

    /// Converts the result of a single-key read to a response, reusing the empty map `headers`.
    #[inline]
    pub(super) fn value_reply(
        operation: Operation<'_>,
        routed: Result<Routed, RouteError>,
        request: &ValueRequest<'_>,
        headers: HeaderMap,
    ) -> HandlerResult {
        let (router, group) = (operation.router, operation.group);
        let route_problem = |reason| operation.route_problem(reason);
        let mut routed = routed.map_err(route_problem)?;
        if !request.is_head {
            let value = std::mem::take(&mut routed.reply.value);
            routed.reply.value = router.gate().hold(group, value).map_err(route_problem)?;
        }
        let outcome = operation.record(&routed);
        let is_reusable =
            !group.definition.max_age.is_zero() && routed.reply.answer.status() == Status::Ok;
        let mut reply = respond(routed, group, request, headers, || operation.retry_after());
        if is_reusable && group.definition.is_followed() {
            let must_be_current = request.has_after || router.is_strict(group);
            caching::restrict_followed(reply.headers_mut(), must_be_current);
        }
        Ok((reply, outcome))
    }

    async fn delete(
        &self,
        operation: Operation<'_>,
        key: Bytes,
        head: &Parts,
        body: Incoming,
    ) -> HandlerResult {
        let op = invalidation(head)?;
        if !body.is_end_stream() && key.strip_suffix(b"/").unwrap_or(&key) == DELETE_MANY.as_bytes()
        {
            // Closing a connection with an unread body resets it, and the client may miss the response.
            return Err(match self.names(head, body).await {
                Err(problem) if problem.status() != StatusCode::BAD_REQUEST => problem,
                _ => Problem::key_list_in_delete(),
            });
        }
        self.core
            .invalidate(op, operation.group, key, operation.ctx)
            .await?;
        Ok((empty(StatusCode::NO_CONTENT), Outcome::Ok))
    }

    async fn get_many(
        &self,
        operation: Operation<'_>,
        head: &Parts,
        body: Incoming,
    ) -> HandlerResult {
        let format =
            query::format(head.uri.query()).map_err(|excerpt| Problem::bad_format(&excerpt))?;
        let names = self.names(head, body).await?;
        let after = parse_after_header(head, operation.group)?;
        let request = get_many::Request {
            names,
            format,
            mode: self.read_mode(head, operation.group).after(after),
            max_value_bytes: self.core.limits.max_value_bytes,
        };
        let response = get_many::handle(operation, request).await;
        response.map_err(|reason| operation.route_problem(reason))
    }

    async fn delete_many(
        &self,
        operation: Operation<'_>,
        head: &Parts,
        body: Incoming,
    ) -> HandlerResult {
        let op = invalidation(head)?;
        let names = self.names(head, body).await?;
        let response = delete_many::handle(operation, op, names).await;
        response.map_err(|reason| operation.route_problem(reason))
    }

    /// Reads the key list from the request body.
    async fn names(&self, head: &Parts, body: Incoming) -> Result<Vec<keys::Name>, Problem> {
        let mut codings = head.headers.get_all(header::TRANSFER_ENCODING).iter();
        let is_plain = |coding: &HeaderValue| coding.as_bytes().eq_ignore_ascii_case(b"chunked");
        if !codings.all(is_plain) {
            return Err(Problem::bad_coding());
        }
        keys::read(body, &self.core, self.body_timeout).await
    }

    fn respond_fixed_path(&self, path: &str, method: &Method, query: Option<&str>) -> Reply {
        let mut reply = match (path, query::flag(query, "verbose")) {
            ("/livez" | "/readyz" | "/health" | "/openapi.json", _)
                if !matches!(*method, Method::GET | Method::HEAD) =>
            {
                Problem::method("GET, HEAD")
            }
            ("/livez", Ok(_)) => text(StatusCode::OK, "alive\n"),
            ("/readyz" | "/health", Ok(is_verbose)) => (self.ready)().reply(is_verbose),
            ("/openapi.json", Ok(false)) => with_type(StatusCode::OK, "application/json", OPENAPI),
            ("/livez" | "/readyz" | "/health" | "/openapi.json", _) => {
                Problem::bad_query("only ?verbose is accepted, and only by health checks".into())
                    .reply()
            }
            _ => match &self.dev_manifest {
                Some(manifest) if path == DEV_PATH && method == Method::GET => {
                    with_type(StatusCode::OK, "application/json", manifest.clone())
                }
                _ => Problem::no_such_path().reply(),
            },
        };
        reply.headers_mut().insert(header::CACHE_CONTROL, NO_STORE);
        reply
    }
}

/// The last path segment of a multi-delete.
const DELETE_MANY: &str = "delete";

/// The flag that expires instead of deleting.
const EXPIRE: &str = "expire";

/// Parses the `Gcache-After` header, which specifies the commits that a read must reflect.
fn parse_after_header(head: &Parts, group: &CacheGroup) -> Result<Option<After>, Problem> {
    let values = head.headers.get_all(AFTER).into_iter();
    after::parse(
        values.map(HeaderValue::as_bytes),
        group.definition.is_followed(),
    )
    .map_err(|error| Problem::bad_after(error).with_detail(error.to_string()))
}

/// Echoes a valid `Gcache-After` header in the response, so that a client can verify that it was not ignored.
fn echo_after(head: &Parts, group: &CacheGroup, reply: &mut Reply) {
    if let Some(value) = head.headers.get(AFTER)
        && parse_after_header(head, group).is_ok()
    {
        reply.headers_mut().insert(AFTER, value.clone());
    }
}

/// The kind of invalidation that the query string specifies.
fn invalidation(head: &Parts) -> Result<Op, Problem> {
    match query::flag(head.uri.query(), EXPIRE) {
        Ok(false) => Ok(Op::Delete),
        Ok(true) => Ok(Op::Expire),
        Err(excerpt) => Err(Problem::not_expire(&excerpt)),
    }
}
