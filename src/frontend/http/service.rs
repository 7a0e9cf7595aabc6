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
use super::get::Begun;
use super::host::has_host;
use super::path::{self, Path};
use super::respond::{ValueRequest, respond};
use super::{auth, delete_many, keys, many, query};
use crate::admin::{DEV_PATH, Probe};
use crate::changes::After;
use crate::config::Scope;
use crate::frontend::request::{
    Admitted, Core, Counted, NoAnswer, Op as Asked, Operation, Outcome, Problem, ReadMode,
    finish_span,
};
use crate::frontend::route::{Asking, Routed};
use crate::http::{Client, Reply, RequestTimer, empty, text, with_type};
use crate::rpc::after;
use crate::rpc::proto::{Op, Status};
use crate::topology::model::group::Group;
use crate::trace::Span;

/// The document served at `/openapi.json`.
pub(super) const OPENAPI: &str = include_str!("openapi.json");

/// Handles requests. Shared by all connections that one core serves.
pub(in crate::frontend) struct Service {
    pub(in crate::frontend) core: Arc<Core>,
    pub(in crate::frontend) body_timeout: Duration,
    pub(in crate::frontend) ready: Probe,
    pub(in crate::frontend) dev_manifest: Option<Bytes>,
}

/// A cloneable handle that adapts [`Service`] to the HTTP server.
#[derive(Clone)]
pub(in crate::frontend) struct Door(pub(in crate::frontend) Arc<Service>);

impl crate::http::Service for Door {
    async fn answer(self, request: Request<Incoming>, client: Client) -> Reply {
        self.0.answer(request, client).await
    }

    fn respond<'a>(
        &'a self,
        mut request: Request<Incoming>,
        client: Client,
        timer: &'a RequestTimer,
    ) -> impl Future<Output = Reply> + Send + 'a {
        // Futures that wait are boxed, because hyper copies the result several times for every request.
        match self.0.begin_plain_get(&mut request) {
            Some(Begun::Done(reply)) => ready(reply).left_future(),
            Some(Begun::Remote(read)) => self.0.read_remote(read, timer).boxed().right_future(),
            None => self.0.answer(request, client).boxed().right_future(),
        }
    }

    fn is_urgent(request: &Request<Incoming>) -> bool {
        matches!(request.uri().path(), "/health" | "/livez" | "/readyz")
    }

    fn full(&self) -> Reply {
        let reply = Problem::no_connection().reply();
        let counted = counted(Asked::Other, Outcome::Failed);
        self.0.count(&counted, &reply, Duration::ZERO);
        reply
    }

    fn refused(&self, status: StatusCode) -> Reply {
        self.0.core.metrics.unreadable();
        Problem::unreadable(status).reply()
    }
}

/// A response, its metric labels, and the name of the token that authorized the request.
type Came<'a> = (Reply, Counted, Option<&'a str>);

/// A handler's response with its outcome, or the problem that fails the whole request.
type Handled = Result<(Reply, Outcome), Problem>;

/// The result of a request that accessed no key. Its outcome is derived from the status.
fn of_status<'a>(op: Asked, reply: Reply) -> Came<'a> {
    let outcome = Outcome::of_status(reply.status());
    (reply, counted(op, outcome), None)
}

/// The W3C Trace Context header, which propagates the client's trace.
const TRACEPARENT: &str = "traceparent";

/// The metric labels of a request that accessed no key.
fn counted(op: Asked, outcome: Outcome) -> Counted {
    let group = None;
    Counted { op, outcome, group }
}

/// Maps the method of a single-key request to its operation.
fn op_of(method: &Method) -> Asked {
    match *method {
        Method::GET | Method::HEAD => Asked::Get,
        Method::DELETE => Asked::Delete,
        _ => Asked::Other,
    }
}

/// Completes a request's span, named after its route. A request without keys has no trace.
#[cold]
fn trace(span: &mut Span, counted: &Counted, status: StatusCode) {
    let route = match counted.op {
        Asked::Get => "GET /v1/{group}/{key}",
        Asked::GetMany => "POST /v1/{group}",
        Asked::Delete | Asked::Expire => "DELETE /v1/{group}/{key}",
        Asked::DeleteMany => "POST /v1/{group}/delete",
        Asked::Other => return span.discard(),
    };
    span.set("http.response.status_code", i64::from(status.as_u16()));
    finish_span(span, route, counted, status.as_u16());
}

impl Service {
    /// Handles any request. A header that changes the response to a `GET` must also be known to the fast path in `get`.
    async fn answer(&self, request: Request<Incoming>, client: Client) -> Reply {
        let began = Instant::now();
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
        let asked = (began + core.limits.deadline, &span);
        let (mut reply, counted, token) = match has_host(&head) {
            true => self.dispatch(&head, body, asked).await,
            false => of_status(Asked::Other, Problem::bad_host().reply()),
        };
        let took = self.finish(&mut reply, id, &counted, began);
        if core.log.wants(reply.status().as_u16()) {
            let fields = access_log::Fields {
                client,
                took,
                token,
            };
            access_log::write(&core.log, &head, &reply, &fields);
        }
        if span.is_traced() {
            trace(&mut span, &counted, reply.status());
        }
        reply
    }

    /// Adds the headers that any response may have, counts the request, and returns how long it took.
    pub(super) fn finish(
        &self,
        reply: &mut Reply,
        request_id: Option<HeaderValue>,
        counted: &Counted,
        began: Instant,
    ) -> Duration {
        if let Some(id) = request_id {
            reply.headers_mut().insert(REQUEST_ID, id);
        }
        if reply.status() == StatusCode::SERVICE_UNAVAILABLE {
            // A 503 without a problem body, such as a failed readiness check, is also transient.
            let headers = reply.headers_mut();
            headers.entry(header::RETRY_AFTER).or_insert(1.into());
        }
        let took = began.elapsed();
        self.count(counted, reply, took);
        took
    }

    fn count(&self, counted: &Counted, reply: &Reply, took: Duration) {
        let (status, bytes) = (reply.status().as_u16(), reply.body().size_hint().lower());
        self.core.count(counted, status, bytes, took);
    }

    async fn dispatch(&self, head: &Parts, body: Incoming, asking: Asking<'_>) -> Came<'_> {
        let (name, mut key) = match path::parse(head.uri.path()) {
            Ok(Path::Key { group, key }) => (group, Some(Bytes::from(key.into_owned()))),
            Ok(Path::Group(group)) => (group, None),
            Ok(Path::Other(path)) => {
                let reply = self.fixed(path, &head.method, head.uri.query());
                // A health check that reports "not ready" is not a failed request.
                let outcome = match reply.status() {
                    StatusCode::SERVICE_UNAVAILABLE => Outcome::Ok,
                    status => Outcome::of_status(status),
                };
                return (reply, counted(Asked::Other, outcome), None);
            }
            Err(error) => {
                let problem = Problem::invalid_key(error.to_string());
                return of_status(op_of(&head.method), problem.reply());
            }
        };
        let is_delete_path = key.as_ref().is_some_and(|key| key == DELETE_MANY);
        let (mut op, scope) = match (&head.method, &key) {
            (&Method::GET | &Method::HEAD, Some(_)) => (Asked::Get, Scope::Read),
            (&Method::DELETE, Some(_)) => (Asked::Delete, Scope::Delete),
            (&Method::POST, None) => (Asked::GetMany, Scope::Read),
            (&Method::POST, _) if is_delete_path => (Asked::DeleteMany, Scope::Delete),
            _ if is_delete_path => return self.no_method(head, &name, "GET, HEAD, DELETE, POST"),
            (_, Some(_)) => return self.no_method(head, &name, "GET, HEAD, DELETE"),
            (_, None) => return self.no_method(head, &name, "POST"),
        };
        let Admitted { group, token } = match self.enter(&head.headers, scope, &name) {
            Ok(entered) => entered,
            Err(refused) => return of_status(op, *refused),
        };
        let operation = self.core.operation(&group, asking);
        if let Some(key) = &mut key {
            self.core.normalize(&group, key);
        }
        let handled = match (op, key) {
            (Asked::Get, Some(key)) => self.get(operation, key, head).await,
            (Asked::Delete, Some(key)) => {
                if matches!(invalidation(head), Ok(Op::Expire)) {
                    op = Asked::Expire;
                }
                self.delete(operation, key, head, body).await
            }
            (Asked::DeleteMany, _) => self.delete_many(operation, head, body).await,
            _ => self.get_many(operation, head, body).await,
        };
        let (mut reply, outcome) = handled
            .unwrap_or_else(|problem| (problem.reply(), Outcome::of_status(problem.status())));
        self.restrict_caching(&mut reply, scope);
        if scope == Scope::Read && group.spec.is_followed() {
            echo_after(head, &group, &mut reply);
        }
        let group = (op == Asked::Get).then_some(group);
        (reply, Counted { op, outcome, group }, token)
    }

    /// Responds with 405 and the `allowed` methods, if the request is authorized and the group exists.
    fn no_method(&self, head: &Parts, group: &str, allowed: &'static str) -> Came<'_> {
        match self.enter(&head.headers, Scope::Read, group) {
            Ok(_) => of_status(Asked::Other, Problem::method(allowed)),
            Err(refused) => of_status(Asked::Other, *refused),
        }
    }

    /// Authorizes a request and finds its group. The error is the response.
    pub(super) fn enter(
        &self,
        headers: &HeaderMap,
        scope: Scope,
        group: &str,
    ) -> Result<Admitted<'_>, Box<Reply>> {
        let credential = auth::credential(&self.core.guard, headers, scope);
        self.core
            .admit(&credential, scope, group)
            .map_err(|problem| {
                if let Some(refusal) = problem.refusal() {
                    return Box::new(auth::challenge(refusal));
                }
                let mut reply = problem.reply();
                self.restrict_caching(&mut reply, scope);
                Box::new(reply)
            })
    }

    /// Marks the response as private if the read required a token.
    pub(super) fn restrict_caching(&self, reply: &mut Reply, scope: Scope) {
        if scope == Scope::Read && self.core.guard.needs(scope) {
            caching::make_private(reply.headers_mut());
        }
    }

    fn may_delete(&self, head: &Parts, group: &Group) -> bool {
        let guard = &self.core.guard;
        guard.may_delete(
            &auth::credential(guard, &head.headers, Scope::Delete),
            &group.name,
        )
    }

    /// The read mode that `Cache-Control` specifies. Only a client that may delete can force a load.
    fn read_mode(&self, head: &Parts, group: &Group) -> ReadMode {
        let directives = caching::Asked::of(&head.headers);
        if directives.only_if_cached {
            ReadMode::CachedOnly
        } else if directives.no_cache && self.may_delete(head, group) {
            ReadMode::Reload
        } else {
            ReadMode::Normal
        }
    }

    async fn get(&self, operation: Operation<'_>, key: Bytes, head: &Parts) -> Handled {
        query::none(head.uri.query()).map_err(|shown| Problem::no_query(&shown))?;
        let group = operation.group;
        let after = after_of(head, group)?;
        let mut mode = self.read_mode(head, group).after(after);
        if mode == ReadMode::Reload {
            mode = operation.prepare_reload(key.clone()).await?;
        }
        let request = ValueRequest {
            is_head: head.method == Method::HEAD,
            has_after: after.is_some(),
            if_none_match: Some(head.headers.get_all(header::IF_NONE_MATCH)),
        };
        let (router, asking) = (operation.router, operation.asking);
        let routed = match router.read_near(mode, group, &key) {
            Ok(routed) => Ok(routed),
            Err(mut miss) => {
                miss.validator = request.validator();
                router
                    .get_remote((mode, group), &key, &miss, asking, sleep_until(asking.0))
                    .await
            }
        };
        Self::value_reply(operation, routed, &request, HeaderMap::new())
    }

    /// Turns the result of a single-key read into its response, whose headers go into the empty map `headers`.
    #[inline]
    pub(super) fn value_reply(
        operation: Operation<'_>,
        routed: Result<Routed, NoAnswer>,
        request: &ValueRequest<'_>,
        headers: HeaderMap,
    ) -> Handled {
        let (router, group) = (operation.router, operation.group);
        let unanswered = |reason| operation.unanswered(reason);
        let mut routed = routed.map_err(unanswered)?;
        if !request.is_head {
            let value = std::mem::take(&mut routed.reply.value);
            routed.reply.value = router.gate().hold(group, value).map_err(unanswered)?;
        }
        let outcome = operation.record(&routed);
        let is_reusable =
            !group.spec.max_age.is_zero() && routed.reply.answer.status() == Status::Ok;
        let mut reply = respond(routed, group, request, headers, || operation.retry_after());
        if is_reusable && group.spec.is_followed() {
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
    ) -> Handled {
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
            .invalidate(op, operation.group, key, operation.asking)
            .await?;
        Ok((empty(StatusCode::NO_CONTENT), Outcome::Ok))
    }

    async fn get_many(&self, operation: Operation<'_>, head: &Parts, body: Incoming) -> Handled {
        let format =
            query::format(head.uri.query()).map_err(|shown| Problem::bad_format(&shown))?;
        let names = self.names(head, body).await?;
        let after = after_of(head, operation.group)?;
        let request = many::Request {
            names,
            format,
            mode: self.read_mode(head, operation.group).after(after),
            max_value_bytes: self.core.limits.max_value_bytes,
        };
        let response = many::answer(operation, request).await;
        response.map_err(|reason| operation.unanswered(reason))
    }

    async fn delete_many(&self, operation: Operation<'_>, head: &Parts, body: Incoming) -> Handled {
        let op = invalidation(head)?;
        let names = self.names(head, body).await?;
        let response = delete_many::answer(operation, op, names).await;
        response.map_err(|reason| operation.unanswered(reason))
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

    fn fixed(&self, path: &str, method: &Method, query: Option<&str>) -> Reply {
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

/// The commits that a read must reflect, by its `Gcache-After` header.
fn after_of(head: &Parts, group: &Group) -> Result<Option<After>, Problem> {
    let values = head.headers.get_all(AFTER).into_iter();
    after::parse(values.map(HeaderValue::as_bytes), group.spec.is_followed())
        .map_err(|error| Problem::bad_after(error).with_detail(error.to_string()))
}

/// Echoes a valid `Gcache-After` header in the response, so that a client can verify that it was not ignored.
fn echo_after(head: &Parts, group: &Group, reply: &mut Reply) {
    if let Some(value) = head.headers.get(AFTER)
        && after_of(head, group).is_ok()
    {
        reply.headers_mut().insert(AFTER, value.clone());
    }
}

/// The kind of invalidation that the query string specifies.
fn invalidation(head: &Parts) -> Result<Op, Problem> {
    match query::flag(head.uri.query(), EXPIRE) {
        Ok(false) => Ok(Op::Delete),
        Ok(true) => Ok(Op::Expire),
        Err(shown) => Err(Problem::not_expire(&shown)),
    }
}
