//! Bearer tokens in requests, and challenges in responses (RFC 6750).

use http::{HeaderMap, HeaderValue, header};

use crate::config::Scope;
use crate::frontend::request::{Credential, Guard, Problem, Refusal};
use crate::http::Reply;

/// The credential of a request. If `scope` needs none, the header is ignored, which saves hashing it.
#[inline]
pub(super) fn credential(guard: &Guard, headers: &HeaderMap, scope: Scope) -> Credential {
    if !guard.needs(scope) {
        return Credential::Missing;
    }
    let Some(value) = headers.get(header::AUTHORIZATION) else {
        return Credential::Missing;
    };
    bearer(value.as_bytes()).map_or(Credential::WrongScheme, Credential::token)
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
