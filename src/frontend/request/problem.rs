//! Errors as `application/problem+json` (RFC 9457): one constructor per situation.

use std::time::Duration;

use http::{HeaderValue, StatusCode, header};
use serde::Serialize;

use super::access::Refusal;
use super::no_answer::NoAnswer;
use crate::frontend::http::caching::NO_STORE;
use crate::frontend::http::json::escaped_len;
use crate::frontend::http::path::BadKey;
use crate::http::{Reply, why_refused, with_type};
use crate::rpc::after::AfterError;
use crate::rpc::proto::{Answer, Status};

/// How long a client should wait before it asks again where nothing better is known: members are
/// connected to again, and agree on what each of them owns, within a second.
const SOON: Duration = Duration::from_secs(1);

/// After this time a lost or isolated owner's keys are its standby's.
const TAKEN_OVER: Duration = Duration::from_secs(3);

/// Upper bound of a problem's JSON apart from its type, title and detail.
const FIELD_NAMES_BYTES: usize = 100;

/// What went wrong, as a client reads it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(in crate::frontend) struct Problem {
    #[serde(rename = "type")]
    kind: String,
    title: &'static str,
    status: u16,
    #[serde(skip_serializing_if = "String::is_empty")]
    detail: String,
    /// Seconds after which asking again may help: also the header of that name.
    #[serde(skip_serializing_if = "Option::is_none")]
    retry_after: Option<u64>,
    /// The request's body was not read to its end.
    #[serde(skip)]
    leaves_body: bool,
}

impl Problem {
    fn new(status: StatusCode, slug: &str, title: &'static str, detail: impl Into<String>) -> Self {
        Self {
            kind: format!("urn:gcache:problem:{slug}"),
            title,
            status: status.as_u16(),
            detail: detail.into(),
            retry_after: (status == StatusCode::SERVICE_UNAVAILABLE).then(|| seconds(SOON)),
            leaves_body: false,
        }
    }

    fn retry_after(self, wait: Duration) -> Self {
        Self {
            retry_after: Some(seconds(wait)),
            ..self
        }
    }

    /// The owner has to be replaced before the request can be carried out.
    pub(in crate::frontend) fn until_taken_over(self) -> Self {
        match self.retry_after {
            Some(_) => self.retry_after(TAKEN_OVER),
            None => self,
        }
    }

    fn leaving_body(self) -> Self {
        Self {
            leaves_body: true,
            ..self
        }
    }

    pub(in crate::frontend) fn status(&self) -> StatusCode {
        StatusCode::from_u16(self.status).expect("made from a status code")
    }

    /// Returns an upper bound of its size as a JSON field.
    pub(in crate::frontend) fn encoded_len(&self) -> usize {
        FIELD_NAMES_BYTES + self.kind.len() + self.title.len() + escaped_len(&self.detail)
    }

    /// As an answer of its own.
    pub(in crate::frontend) fn reply(&self) -> Reply {
        let mut body = serde_json::to_vec(self).expect("strings and numbers always serialize");
        // A person with curl gets the prompt on a line of its own.
        body.push(b'\n');
        let mut reply = with_type(self.status(), "application/problem+json", body);
        reply.headers_mut().insert(header::CACHE_CONTROL, NO_STORE);
        if let Some(seconds) = self.retry_after {
            reply
                .headers_mut()
                .insert(header::RETRY_AFTER, seconds.into());
        }
        if self.leaves_body {
            // The connection cannot be used again: what follows on it is the rest of the body.
            reply
                .headers_mut()
                .insert(header::CONNECTION, HeaderValue::from_static("close"));
        }
        reply
    }

    pub(in crate::frontend) fn no_such_group(group: &str) -> Self {
        // A name longer than any group's is not worth repeating.
        let shown: String = group.chars().take(64).collect();
        Self::new(
            StatusCode::NOT_FOUND,
            "no-such-group",
            "no such group",
            format!("group {shown:?} does not exist"),
        )
    }

    pub(in crate::frontend) fn no_topology() -> Self {
        Self::new(
            StatusCode::SERVICE_UNAVAILABLE,
            "no-topology",
            "no topology yet",
            "this frontend has not received the cluster topology yet",
        )
        .retry_after(Duration::from_secs(1))
    }

    pub(in crate::frontend) fn no_groups() -> Self {
        Self::new(
            StatusCode::SERVICE_UNAVAILABLE,
            "no-groups",
            "no groups",
            "the cluster has no groups; create them with gcache group apply FILE",
        )
    }

    pub(in crate::frontend) fn no_such_key() -> Self {
        Self::new(
            StatusCode::NOT_FOUND,
            "no-such-key",
            "no such key",
            "the key does not exist in the origin",
        )
    }

    pub(in crate::frontend) fn no_such_path() -> Self {
        Self::new(
            StatusCode::NOT_FOUND,
            "no-such-path",
            "no such path",
            "available paths: /v1/{group}/{key}, /v1/{group}, /v1/{group}/delete, /livez, /readyz, /health, \
             /openapi.json",
        )
    }

    pub(in crate::frontend) fn method(allow: &'static str) -> Reply {
        let problem = Self::new(
            StatusCode::METHOD_NOT_ALLOWED,
            "method-not-allowed",
            "method not allowed",
            format!("allowed methods: {allow}"),
        );
        let mut reply = problem.reply();
        reply
            .headers_mut()
            .insert(header::ALLOW, HeaderValue::from_static(allow));
        reply
    }

    pub(in crate::frontend) fn bad_key(error: &BadKey) -> Self {
        Self::new(
            StatusCode::BAD_REQUEST,
            "bad-key",
            "invalid key",
            error.to_string(),
        )
    }

    /// A multi-delete was sent with the method DELETE.
    pub(in crate::frontend) fn key_list_in_delete() -> Self {
        let detail = "DELETE would invalidate the key \"delete\" and ignore the body; send a key list with \
                      POST /v1/{group}/delete";
        Self::new(StatusCode::BAD_REQUEST, "bad-key", "invalid key", detail)
    }

    /// A request without the token that it needs, with what is wrong in the words of RFC 6750.
    pub(in crate::frontend) fn no_access(refusal: Refusal) -> Reply {
        let unauthorized = StatusCode::UNAUTHORIZED;
        let (status, slug, title, detail, challenge) = match refusal {
            Refusal::Missing => (
                unauthorized,
                "no-token",
                "token required",
                "send the header Authorization: Bearer TOKEN",
                "Bearer realm=\"gcache\"",
            ),
            Refusal::Scheme => (
                unauthorized,
                "no-token",
                "token required",
                "the Authorization header must use the Bearer scheme",
                "Bearer realm=\"gcache\"",
            ),
            Refusal::Unknown => (
                unauthorized,
                "bad-token",
                "unknown token",
                "the token is not configured on this frontend, or has been removed",
                "Bearer realm=\"gcache\", error=\"invalid_token\"",
            ),
            Refusal::Scope => (
                StatusCode::FORBIDDEN,
                "not-allowed",
                "not allowed",
                "the token lacks the scope for this operation",
                "Bearer realm=\"gcache\", error=\"insufficient_scope\"",
            ),
            Refusal::Group => (
                StatusCode::FORBIDDEN,
                "not-allowed",
                "not allowed",
                "the token is not valid for this group",
                "Bearer realm=\"gcache\", error=\"insufficient_scope\"",
            ),
        };
        let mut reply = Self::new(status, slug, title, detail).reply();
        let challenge = HeaderValue::from_static(challenge);
        reply
            .headers_mut()
            .insert(header::WWW_AUTHENTICATE, challenge);
        reply
    }

    /// The HTTP library could not read the request.
    pub(in crate::frontend) fn unreadable(status: StatusCode) -> Self {
        let why = why_refused(status);
        Self::new(status, "unreadable", "invalid request", why)
    }

    pub(in crate::frontend) fn bad_host() -> Self {
        let detail = "the request must have exactly one Host header with a single host";
        Self::new(
            StatusCode::BAD_REQUEST,
            "bad-host",
            "invalid Host header",
            detail,
        )
    }

    pub(in crate::frontend) fn bad_after(error: AfterError) -> Self {
        let (slug, title) = match error {
            AfterError::Malformed(_) | AfterError::Repeated => {
                ("bad-after", "invalid Gcache-After header")
            }
            AfterError::NotFollowed => ("not-followed", "group does not follow the database"),
        };
        Self::new(StatusCode::BAD_REQUEST, slug, title, error.to_string())
    }

    /// No place for the connection has become free in time.
    pub(in crate::frontend) fn no_connection() -> Self {
        Self::overloaded(
            "too many open connections: frontend.max_connections reached",
            SOON,
        )
    }

    pub(in crate::frontend) fn bad_coding() -> Self {
        Self::new(
            StatusCode::NOT_IMPLEMENTED,
            "bad-coding",
            "unsupported transfer coding",
            "only the chunked transfer coding is supported",
        )
        .leaving_body()
    }

    pub(in crate::frontend) fn bad_base64(why: &str) -> Self {
        let status = StatusCode::BAD_REQUEST;
        Self::new(
            status,
            "bad-key",
            "invalid key",
            format!("invalid base64: {why}"),
        )
    }

    /// A query that may belong to the key.
    pub(in crate::frontend) fn no_query(shown: &str) -> Self {
        Self::bad_query(format!(
            "unexpected query {shown:?}; encode a ? in a key as %3F"
        ))
    }

    /// Another query than a delete may have.
    pub(in crate::frontend) fn not_expire(shown: &str) -> Self {
        Self::bad_query(format!(
            "unexpected query {shown:?}; a delete accepts only ?expire, which allows stale values to be \
             served; encode a ? in a key as %3F"
        ))
    }

    /// A query that multi-get does not accept.
    pub(in crate::frontend) fn bad_format(shown: &str) -> Self {
        Self::bad_query(format!(
            "unexpected query {shown:?}; multi-get accepts only ?format=json, ?format=text or ?format=both; \
             encode a ? in a path as %3F"
        ))
    }

    pub(in crate::frontend) fn bad_query(detail: String) -> Self {
        Self::new(
            StatusCode::BAD_REQUEST,
            "bad-query",
            "invalid query",
            detail,
        )
    }

    pub(in crate::frontend) fn bad_body(detail: String) -> Self {
        Self::new(
            StatusCode::BAD_REQUEST,
            "bad-body",
            "invalid request body",
            detail,
        )
    }

    pub(in crate::frontend) fn body_too_large(max: u64) -> Self {
        Self::new(
            StatusCode::PAYLOAD_TOO_LARGE,
            "body-too-large",
            "request body too large",
            format!("at most {max} bytes are allowed (frontend.max_body_bytes)"),
        )
        .leaving_body()
    }

    pub(in crate::frontend) fn values_too_large() -> Self {
        Self::new(
            StatusCode::PAYLOAD_TOO_LARGE,
            "values-too-large",
            "combined values too large",
            "the response would exceed frontend.multi_get_max_bytes; request fewer keys at once",
        )
    }

    pub(in crate::frontend) fn body_too_slow() -> Self {
        Self::new(
            StatusCode::REQUEST_TIMEOUT,
            "body-too-slow",
            "request body timeout",
            "",
        )
        .leaving_body()
    }

    /// No node answered. `busy`: how long a load of the key's group takes these days.
    pub(in crate::frontend) fn no_answer(
        reason: NoAnswer,
        busy: impl FnOnce() -> Duration,
    ) -> Self {
        let unavailable = StatusCode::SERVICE_UNAVAILABLE;
        match reason {
            NoAnswer::Unreachable => Self::new(
                unavailable,
                "owner-unreachable",
                "owner unreachable",
                "no node that can serve this key is reachable",
            ),
            NoAnswer::Overloaded(setting) => Self::overloaded(
                format!("too many pending requests: {setting} reached"),
                busy(),
            ),
            NoAnswer::Deadline => Self::deadline("no node responded before the deadline"),
            NoAnswer::Unknown => Self::new(
                StatusCode::GATEWAY_TIMEOUT,
                "outcome-unknown",
                "outcome unknown",
                "the owner stopped responding; the request may or may not have been applied",
            ),
            NoAnswer::Unsettled => Self::unsettled(),
        }
    }

    fn unsettled() -> Self {
        Self::new(
            StatusCode::SERVICE_UNAVAILABLE,
            "ownership-unsettled",
            "ownership unsettled",
            "the nodes do not yet agree on the owner of this key",
        )
    }

    fn overloaded(detail: impl Into<String>, busy: Duration) -> Self {
        let status = StatusCode::SERVICE_UNAVAILABLE;
        Self::new(status, "overloaded", "overloaded", detail).retry_after(busy)
    }

    fn deadline(detail: impl Into<String>) -> Self {
        Self::new(
            StatusCode::GATEWAY_TIMEOUT,
            "deadline",
            "deadline exceeded",
            detail,
        )
    }

    /// A node answered, but not with a value; none if it did. `busy`: how long a load of the group takes
    /// these days.
    pub(in crate::frontend) fn of_answer(
        answer: &Answer,
        group: &str,
        busy: impl FnOnce() -> Duration,
    ) -> Option<Self> {
        let detail = answer.message.as_str();
        let unavailable = StatusCode::SERVICE_UNAVAILABLE;
        Some(match answer.status() {
            Status::Ok => return None,
            Status::Absent => Self::no_such_key(),
            Status::NoSuchGroup => Self::no_such_group(group),
            Status::BadKey => Self::new(StatusCode::BAD_REQUEST, "bad-key", "invalid key", detail),
            Status::TooLarge => Self::new(
                StatusCode::PAYLOAD_TOO_LARGE,
                "value-too-large",
                "value too large",
                detail,
            ),
            Status::Overloaded => Self::overloaded(detail, busy()),
            Status::Deadline => Self::deadline(detail),
            Status::OriginUnavailable => Self::new(
                unavailable,
                "origin-unavailable",
                "origin unavailable",
                detail,
            )
            // Before that its failure is remembered, and it is not asked again.
            .retry_after(Duration::from_millis(answer.ttl_ms.max(0).unsigned_abs())),
            Status::OriginTimeout => Self::new(
                StatusCode::GATEWAY_TIMEOUT,
                "origin-timeout",
                "origin timeout",
                detail,
            ),
            Status::BadStatement => Self::new(
                StatusCode::BAD_GATEWAY,
                "bad-statement",
                "origin rejected the group's statement",
                detail,
            ),
            Status::BadValue => Self::new(
                StatusCode::BAD_GATEWAY,
                "bad-value",
                "origin value cannot be served",
                detail,
            ),
            Status::NotCached => Self::new(
                StatusCode::GATEWAY_TIMEOUT,
                "not-cached",
                "not cached",
                "the key is not cached and the request specified only-if-cached",
            ),
            Status::Isolated => {
                Self::new(unavailable, "isolated", "owner isolated", detail).until_taken_over()
            }
            Status::NotOwner => Self::unsettled(),
            Status::Internal => Self::new(
                StatusCode::INTERNAL_SERVER_ERROR,
                "internal",
                "internal error",
                detail,
            ),
        })
    }
}

/// Whole seconds, as `Retry-After` has them: rounded up, and one at least.
fn seconds(wait: Duration) -> u64 {
    let up = wait.as_secs() + u64::from(wait.subsec_nanos() > 0);
    up.max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn header_of(problem: &Problem) -> Option<String> {
        let reply = problem.reply();
        let value = reply.headers().get(header::RETRY_AFTER)?;
        Some(value.to_str().unwrap().to_owned())
    }

    #[test]
    fn a_client_that_is_refused_for_now_hears_when_to_come_back() {
        let busy = || Duration::from_millis(2_100);
        let of = |status: Status, ttl_ms| {
            let mut answer = Answer {
                ttl_ms,
                ..Answer::default()
            };
            answer.set_status(status);
            Problem::of_answer(&answer, "g", busy).unwrap()
        };
        for (problem, seconds) in [
            (of(Status::Overloaded, 0), "3"),
            (of(Status::OriginUnavailable, 1_001), "2"),
            (of(Status::OriginUnavailable, -5), "1"),
            (of(Status::Isolated, 0), "3"),
            (of(Status::NotOwner, 0), "1"),
            (Problem::no_answer(NoAnswer::Overloaded("x.y"), busy), "3"),
            (Problem::no_answer(NoAnswer::Unreachable, busy), "1"),
            (
                Problem::no_answer(NoAnswer::Unreachable, busy).until_taken_over(),
                "3",
            ),
        ] {
            assert_eq!(problem.status(), StatusCode::SERVICE_UNAVAILABLE);
            assert_eq!(header_of(&problem).as_deref(), Some(seconds), "{problem:?}");
        }
        for problem in [of(Status::Deadline, 0), Problem::no_such_key()] {
            assert_eq!(header_of(&problem.until_taken_over()), None);
        }
    }
}
