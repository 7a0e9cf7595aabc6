//! Authorizes requests and connections by their bearer tokens, and builds challenges (RFC 6750).
//!
//! With `GET /prove`, the frontend in turn proves that it knows a client's token.

use std::time::Duration;

use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method, Request, StatusCode, header};
use hyper::body::Incoming;

use super::caching::{self, NO_STORE};
use super::host::is_for_loopback;
use super::service::{Service, labels};
use crate::request::{Admitted, ConnectionPermit, Credential, Op, Outcome, Problem, Refusal};
use gcache_core::topology::model::group::CacheGroup;
use gcache_runtime::config::Scope;
use gcache_runtime::http::{KeepOpen, Reply, text};
use gcache_types::token_proof::{CHALLENGE_HEADER, Challenge, Ends};

impl Service {
    /// Authorizes a request and finds its group. The error is the response.
    pub(super) fn authorize(
        &self,
        headers: &HeaderMap,
        scope: Scope,
        group: &str,
    ) -> Result<Admitted, Box<Reply>> {
        let credential = self.credential(headers, scope);
        self.core
            .admit(&credential, scope, group)
            .map_err(|problem| {
                if let Some(refusal) = problem.refusal() {
                    return Box::new(challenge(refusal));
                }
                let mut reply = problem.reply();
                self.restrict_caching(&mut reply, scope, None);
                Box::new(reply)
            })
    }

    /// Assigns a connection to the bearer token of `request`, if it has a known one. The error is the response.
    pub(crate) fn admit_connection(
        &self,
        request: &Request<Incoming>,
    ) -> Result<Option<ConnectionPermit>, Box<Reply>> {
        let value = request.headers().get(header::AUTHORIZATION);
        let Some(token) = value.and_then(|value| bearer(value.as_bytes())) else {
            return Ok(None);
        };
        let mut permit = None;
        let assigned =
            self.core
                .guard
                .assign_connection(&Credential::token(token), None, &mut permit);
        assigned.map(|()| permit).map_err(|problem| {
            let reply = problem.reply();
            self.count(&labels(Op::Other, Outcome::Refused), &reply, Duration::ZERO);
            Box::new(reply)
        })
    }

    /// Marks the response as private if the read required a token.
    pub(super) fn restrict_caching(
        &self,
        reply: &mut Reply,
        scope: Scope,
        group: Option<&CacheGroup>,
    ) {
        let has_token = group.is_some_and(|it| it.definition.has_token());
        if scope == Scope::Read && (has_token || self.core.guard.needs(scope)) {
            caching::make_private(reply.headers_mut());
        }
    }

    pub(super) fn may_delete(&self, head: &Parts, group: &CacheGroup) -> bool {
        let guard = &self.core.guard;
        guard.may_delete(&self.credential(&head.headers, Scope::Delete), &group.name)
    }

    /// The credential of a request. If `scope` needs none, the header is ignored, which saves hashing it.
    #[inline]
    fn credential(&self, headers: &HeaderMap, scope: Scope) -> Credential {
        let guard = &self.core.guard;
        let anonymous = guard.anonymous(self.is_for_own_user && is_for_loopback(headers));
        if !guard.needs_token(&anonymous, scope) && !self.core.has_group_tokens() {
            return anonymous;
        }
        let value = headers.get(header::AUTHORIZATION);
        match value.map(|value| bearer(value.as_bytes())) {
            Some(Some(token)) => anonymous.with_token(token),
            Some(None) if !anonymous.is_own_user() => Credential::WrongScheme,
            _ => anonymous,
        }
    }

    /// Handles `GET /prove`.
    pub(super) fn prove(&self, head: &Parts) -> Reply {
        let mut reply = self.proof(head).unwrap_or_else(|reply| *reply);
        reply.headers_mut().insert(header::CACHE_CONTROL, NO_STORE);
        // The outcome holds only for this connection.
        reply.extensions_mut().insert(KeepOpen);
        reply
    }

    fn proof(&self, head: &Parts) -> Result<Reply, Box<Reply>> {
        if head.method != Method::GET {
            return Err(Problem::method("GET").into());
        }
        let value = head.headers.get(CHALLENGE_HEADER);
        let value = value.and_then(|it| it.to_str().ok()?.split_once(' '));
        let (nonce, mac) = value.unwrap_or_default();
        let parsed = Challenge::parse(nonce.as_bytes(), mac.as_bytes());
        let parsed = parsed.map_err(|error| Problem::bad_challenge(&error).reply())?;
        let ends = head.extensions.get::<Ends>().copied();
        let fields = self.core.prove(parsed, ends);
        let fields = fields.map_err(|it| it.refusal().map_or_else(|| it.reply(), challenge))?;
        Ok(text(StatusCode::OK, fields.join(" ")))
    }
}

/// The token in an `Authorization` header.
pub(super) fn bearer(value: &[u8]) -> Option<&[u8]> {
    let at = value.iter().position(|&byte| byte == b' ')?;
    let (scheme, token) = value.split_at(at);
    let token = token.trim_ascii();
    (scheme.eq_ignore_ascii_case(b"bearer") && !token.is_empty()).then_some(token)
}

/// The response to a request that failed authorization.
pub(super) fn challenge(refusal: Refusal) -> Reply {
    let problem = Problem::no_access(refusal);
    let (problem, challenge) = match refusal {
        Refusal::Missing => (
            problem.with_detail("send the header Authorization: Bearer TOKEN"),
            "Bearer realm=\"gcache\"",
        ),
        Refusal::Scheme => (
            problem.with_detail("the Authorization header must use the Bearer scheme"),
            "Bearer realm=\"gcache\"",
        ),
        Refusal::User => (problem, "Bearer realm=\"gcache\""),
        Refusal::Unknown => (problem, "Bearer realm=\"gcache\", error=\"invalid_token\""),
        Refusal::Scope | Refusal::Group => (
            problem,
            "Bearer realm=\"gcache\", error=\"insufficient_scope\"",
        ),
    };
    let mut reply = problem.reply();
    let challenge = HeaderValue::from_static(challenge);
    reply
        .headers_mut()
        .insert(header::WWW_AUTHENTICATE, challenge);
    reply
}
