//! Encodes problems as `application/problem+json` responses (RFC 9457), and defines the HTTP-specific problems.

use http::{HeaderValue, StatusCode, header};

use super::caching::NO_STORE;
use super::json::escaped_len;
use crate::request::Problem;
use gcache_runtime::http::{Reply, why_refused, with_type};
use gcache_types::token_proof::MalformedChallenge;

/// Upper bound of a problem's JSON apart from its type, title and detail.
const FIELD_NAMES_BYTES: usize = 100;

impl Problem {
    /// Returns an upper bound of the problem's size as a JSON field.
    pub(super) fn encoded_len(&self) -> usize {
        FIELD_NAMES_BYTES + self.kind().len() + self.title().len() + escaped_len(self.detail())
    }

    /// Encodes the problem as a complete response.
    pub(super) fn reply(&self) -> Reply {
        let mut body = serde_json::to_vec(self).expect("strings and numbers always serialize");
        // Keeps the shell prompt on its own line after curl prints the body.
        body.push(b'\n');
        let mut reply = with_type(self.status(), "application/problem+json", body);
        let headers = reply.headers_mut();
        headers.insert(header::CACHE_CONTROL, NO_STORE);
        if let Some(seconds) = self.retry_after_seconds() {
            headers.insert(header::RETRY_AFTER, seconds.into());
        }
        if self.closes_connection() {
            headers.insert(header::CONNECTION, HeaderValue::from_static("close"));
        }
        reply
    }

    pub(super) fn no_such_path() -> Self {
        Self::new(
            StatusCode::NOT_FOUND,
            "no-such-path",
            "no such path",
            "available paths: /v1/{group}/{key}, /v1/{group}, /v1/{group}/delete, /livez, /readyz, /health, \
             /openapi.json",
        )
    }

    pub(super) fn method(allow: &'static str) -> Reply {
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

    /// A multi-delete was sent with the method DELETE.
    pub(super) fn key_list_in_delete() -> Self {
        let detail = "DELETE would invalidate the key \"delete\" and ignore the body; send a key list with \
                      POST /v1/{group}/delete";
        Self::invalid_key(detail.into())
    }

    /// The HTTP library could not parse the request.
    pub(super) fn unreadable(status: StatusCode) -> Self {
        let reason = why_refused(status);
        Self::new(status, "unreadable", "invalid request", reason)
    }

    pub(super) fn bad_host() -> Self {
        let detail = "the request must have exactly one Host header with a single host";
        Self::new(
            StatusCode::BAD_REQUEST,
            "bad-host",
            "invalid Host header",
            detail,
        )
    }

    pub(super) fn bad_challenge(error: &MalformedChallenge) -> Self {
        Self::new(
            StatusCode::BAD_REQUEST,
            "bad-challenge",
            "invalid Gcache-Challenge header",
            format!("{error}, separated by a space"),
        )
    }

    pub(super) fn bad_coding() -> Self {
        Self::new(
            StatusCode::NOT_IMPLEMENTED,
            "bad-coding",
            "unsupported transfer coding",
            "only the chunked transfer coding is supported",
        )
        .closing_connection()
    }

    /// An unexpected query string, which may be an unescaped part of the key.
    pub(super) fn no_query(query: &str) -> Self {
        Self::bad_query(format!(
            "unexpected query {query:?}; encode a ? in a key as %3F"
        ))
    }

    /// A query that delete does not accept.
    pub(super) fn not_expire(query: &str) -> Self {
        Self::bad_query(format!(
            "unexpected query {query:?}; a delete accepts only ?expire, which allows stale values to be \
             served; encode a ? in a key as %3F"
        ))
    }

    /// A query that multi-get does not accept.
    pub(super) fn bad_format(query: &str) -> Self {
        Self::bad_query(format!(
            "unexpected query {query:?}; multi-get accepts only ?format=json, ?format=text or ?format=both; \
             encode a ? in a path as %3F"
        ))
    }

    pub(super) fn bad_query(detail: String) -> Self {
        Self::new(
            StatusCode::BAD_REQUEST,
            "bad-query",
            "invalid query",
            detail,
        )
    }

    pub(super) fn body_too_slow() -> Self {
        Self::new(
            StatusCode::REQUEST_TIMEOUT,
            "body-too-slow",
            "request body timeout",
            "",
        )
        .closing_connection()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::route::RouteError;
    use gcache_rpc::proto::{Answer, Status};

    fn retry_after_header(problem: &Problem) -> Option<String> {
        let reply = problem.reply();
        let value = reply.headers().get(header::RETRY_AFTER)?;
        Some(value.to_str().unwrap().to_owned())
    }

    #[test]
    fn a_temporary_rejection_has_retry_after() {
        let load_latency = || Duration::from_millis(2_100);
        let problem_for = |status: Status, ttl_ms| {
            let mut response = Answer {
                ttl_ms,
                ..Answer::default()
            };
            response.set_status(status);
            Problem::from_response(&response, "g", load_latency).unwrap()
        };
        for (problem, seconds) in [
            (problem_for(Status::Overloaded, 0), "3"),
            (problem_for(Status::OriginUnavailable, 1_001), "2"),
            (problem_for(Status::OriginUnavailable, -5), "1"),
            (problem_for(Status::Isolated, 0), "3"),
            (problem_for(Status::NotOwner, 0), "1"),
            (
                Problem::from_route(RouteError::Overloaded("x.y"), load_latency),
                "3",
            ),
            (
                Problem::from_route(RouteError::Unreachable, load_latency),
                "1",
            ),
            (
                Problem::from_route(RouteError::Unreachable, load_latency).retry_after_failover(),
                "3",
            ),
        ] {
            assert_eq!(problem.status(), StatusCode::SERVICE_UNAVAILABLE);
            assert_eq!(
                retry_after_header(&problem).as_deref(),
                Some(seconds),
                "{problem:?}"
            );
        }
        for problem in [problem_for(Status::Deadline, 0), Problem::no_such_key()] {
            assert_eq!(retry_after_header(&problem.retry_after_failover()), None);
        }
    }
}
