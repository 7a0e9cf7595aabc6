//! The errors that clients see in every protocol: one constructor per situation.
//!
//! A problem has the fields of RFC 9457. Its HTTP status also classifies it for metrics, logs and other protocols.

use std::time::Duration;

use http::StatusCode;
use serde::Serialize;

use super::access::Refusal;
use crate::route::RouteError;
use gcache_rpc::pipeline::after::AfterError;
use gcache_rpc::proto::{Answer, Status};

/// The default retry delay. Reconnecting to a member and agreeing on ownership take less than a second.
const DEFAULT_RETRY_AFTER: Duration = Duration::from_secs(1);

/// The time after which the standby has replaced a failed or isolated owner.
const FAILOVER_RETRY_AFTER: Duration = Duration::from_secs(3);

/// The start of every problem type; the slug follows.
const TYPE_PREFIX: &str = "urn:gcache:problem:";

/// A client-facing error.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Problem {
    #[serde(rename = "type")]
    kind: String,
    title: &'static str,
    status: u16,
    #[serde(skip_serializing_if = "String::is_empty")]
    detail: String,
    /// The retry delay in seconds, which is also sent as `Retry-After`.
    #[serde(skip_serializing_if = "Option::is_none")]
    retry_after: Option<u64>,
    /// The request was not read to its end, so its connection cannot be reused.
    #[serde(skip)]
    closes_connection: bool,
    /// The reason, if authorization failed.
    #[serde(skip)]
    refusal: Option<Refusal>,
}

impl Problem {
    pub(crate) fn new(
        status: StatusCode,
        slug: &str,
        title: &'static str,
        detail: impl Into<String>,
    ) -> Self {
        Self {
            kind: format!("{TYPE_PREFIX}{slug}"),
            title,
            status: status.as_u16(),
            detail: detail.into(),
            retry_after: (status == StatusCode::SERVICE_UNAVAILABLE)
                .then(|| seconds(DEFAULT_RETRY_AFTER)),
            closes_connection: false,
            refusal: None,
        }
    }

    fn retry_after(self, wait: Duration) -> Self {
        Self {
            retry_after: Some(seconds(wait)),
            ..self
        }
    }

    /// Sets the retry delay, if there is one, to the duration of an owner failover.
    pub(crate) fn retry_after_failover(self) -> Self {
        match self.retry_after {
            Some(_) => self.retry_after(FAILOVER_RETRY_AFTER),
            None => self,
        }
    }

    /// Marks the problem as one after which the connection must be closed.
    pub(crate) fn closing_connection(self) -> Self {
        Self {
            closes_connection: true,
            ..self
        }
    }

    /// Replaces the detail, so that an adapter can give a protocol-specific remedy.
    pub(crate) fn with_detail(self, detail: impl Into<String>) -> Self {
        Self {
            detail: detail.into(),
            ..self
        }
    }

    /// The problem type, a URN.
    pub(crate) fn kind(&self) -> &str {
        &self.kind
    }

    /// The last part of the problem type, such as `no-such-group`.
    pub(crate) fn slug(&self) -> &str {
        &self.kind[TYPE_PREFIX.len()..]
    }

    pub(crate) fn title(&self) -> &str {
        self.title
    }

    /// The explanation, which may be empty and may contain any character of a client's key or an origin's message.
    pub(crate) fn detail(&self) -> &str {
        &self.detail
    }

    pub(crate) fn retry_after_seconds(&self) -> Option<u64> {
        self.retry_after
    }

    pub(crate) fn closes_connection(&self) -> bool {
        self.closes_connection
    }

    pub(crate) fn refusal(&self) -> Option<Refusal> {
        self.refusal
    }

    pub(crate) fn status(&self) -> StatusCode {
        StatusCode::from_u16(self.status).expect("made from a status code")
    }

    pub(crate) fn no_such_group(group: &str) -> Self {
        // Truncates names that are too long to be valid.
        let name: String = group.chars().take(64).collect();
        Self::new(
            StatusCode::NOT_FOUND,
            "no-such-group",
            "no such group",
            format!("group {name:?} does not exist"),
        )
    }

    pub(crate) fn no_topology() -> Self {
        Self::new(
            StatusCode::SERVICE_UNAVAILABLE,
            "no-topology",
            "no topology yet",
            "this frontend has not received the cluster topology yet",
        )
        .retry_after(Duration::from_secs(1))
    }

    pub(crate) fn no_nodes() -> Self {
        Self::new(
            StatusCode::SERVICE_UNAVAILABLE,
            "no-nodes",
            "no reachable node",
            "this frontend reaches no node",
        )
    }

    pub(crate) fn too_many_connections(token: &str, limit: usize) -> Self {
        let problem = Self::new(
            StatusCode::TOO_MANY_REQUESTS,
            "too-many-connections",
            "too many connections",
            format!("token {token:?} has reached its max_connections of {limit} at this frontend"),
        );
        problem
            .retry_after(DEFAULT_RETRY_AFTER)
            .closing_connection()
    }

    pub(crate) fn no_groups() -> Self {
        Self::new(
            StatusCode::SERVICE_UNAVAILABLE,
            "no-groups",
            "no groups",
            "the cluster has no groups; if it is new, create them with gcache group apply FILE; \
             if it had groups, first check for a second cluster: run gcache cluster status with all nodes as seeds",
        )
    }

    pub(crate) fn no_such_key() -> Self {
        Self::new(
            StatusCode::NOT_FOUND,
            "no-such-key",
            "no such key",
            "the key does not exist in the origin",
        )
    }

    pub(crate) fn invalid_key(detail: String) -> Self {
        Self::new(StatusCode::BAD_REQUEST, "bad-key", "invalid key", detail)
    }

    /// The request lacks a token that authorizes it.
    pub(crate) fn no_access(refusal: Refusal) -> Self {
        let no_token = |detail| {
            Self::new(
                StatusCode::UNAUTHORIZED,
                "no-token",
                "token required",
                detail,
            )
        };
        let not_allowed =
            |detail| Self::new(StatusCode::FORBIDDEN, "not-allowed", "not allowed", detail);
        let problem = match refusal {
            Refusal::Missing | Refusal::Scheme => {
                no_token("authentication required; the password is the token")
            }
            Refusal::User => no_token(
                "without a token, this frontend serves only root and its own user, at localhost or a loopback \
                 address; for other clients, configure frontend.tokens, or set frontend.access to open",
            ),
            Refusal::Unknown => Self::new(
                StatusCode::UNAUTHORIZED,
                "bad-token",
                "unknown token",
                "the token is not configured on this frontend, or has been removed",
            ),
            Refusal::Scope => not_allowed("the token lacks the scope for this operation"),
            Refusal::Group => not_allowed("the token is not valid for this group"),
        };
        Self {
            refusal: Some(refusal),
            ..problem
        }
    }

    /// The consistency token (`Gcache-After` or `AFTER`) is invalid, or the group is not followed.
    pub(crate) fn bad_after(error: AfterError) -> Self {
        let (slug, title, detail) = match error {
            AfterError::Malformed(reason) => (
                "bad-after",
                "invalid Gcache-After header",
                format!("invalid AFTER token: {reason}"),
            ),
            AfterError::Repeated => (
                "bad-after",
                "invalid Gcache-After header",
                "AFTER is repeated; send only the newest token".into(),
            ),
            AfterError::NotFollowed => (
                "not-followed",
                "group does not follow the database",
                "AFTER requires a group that follows the database; set follow in its definition"
                    .into(),
            ),
        };
        Self::new(StatusCode::BAD_REQUEST, slug, title, detail)
    }

    /// No connection slot became available in time.
    pub(crate) fn no_connection() -> Self {
        Self::overloaded(
            "too many open connections: frontend.max_connections reached",
            DEFAULT_RETRY_AFTER,
        )
    }

    pub(crate) fn bad_body(detail: String) -> Self {
        Self::new(
            StatusCode::BAD_REQUEST,
            "bad-body",
            "invalid request body",
            detail,
        )
    }

    pub(crate) fn body_too_large(max: u64) -> Self {
        Self::new(
            StatusCode::PAYLOAD_TOO_LARGE,
            "body-too-large",
            "request body too large",
            format!("at most {max} bytes are allowed (frontend.max_body_bytes)"),
        )
        .closing_connection()
    }

    pub(crate) fn values_too_large() -> Self {
        Self::new(
            StatusCode::PAYLOAD_TOO_LARGE,
            "values-too-large",
            "combined values too large",
            "the response would exceed frontend.multi_get_max_bytes; request fewer keys at once",
        )
    }

    /// No node responded. `load_latency` returns the group's current load latency.
    pub(crate) fn from_route(reason: RouteError, load_latency: impl FnOnce() -> Duration) -> Self {
        let unavailable = StatusCode::SERVICE_UNAVAILABLE;
        match reason {
            RouteError::Unreachable => Self::new(
                unavailable,
                "owner-unreachable",
                "owner unreachable",
                "no node that can serve this key is reachable",
            ),
            RouteError::Overloaded(setting) => Self::overloaded(
                format!("too many pending requests: {setting} reached"),
                load_latency(),
            ),
            RouteError::Deadline => Self::deadline("no node responded before the deadline"),
            RouteError::Unknown => Self::new(
                StatusCode::GATEWAY_TIMEOUT,
                "outcome-unknown",
                "outcome unknown",
                "the owner stopped responding; the request may or may not have been applied",
            ),
            RouteError::Unsettled => Self::unsettled(),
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

    fn overloaded(detail: impl Into<String>, load_latency: Duration) -> Self {
        let status = StatusCode::SERVICE_UNAVAILABLE;
        Self::new(status, "overloaded", "overloaded", detail).retry_after(load_latency)
    }

    fn deadline(detail: impl Into<String>) -> Self {
        Self::new(
            StatusCode::GATEWAY_TIMEOUT,
            "deadline",
            "deadline exceeded",
            detail,
        )
    }

    /// Converts a node's response to a problem, or returns `None` for a success. `load_latency` returns the group's current
    /// load latency.
    pub(crate) fn from_response(
        response: &Answer,
        group: &str,
        load_latency: impl FnOnce() -> Duration,
    ) -> Option<Self> {
        let detail = response.message.as_str();
        let unavailable = StatusCode::SERVICE_UNAVAILABLE;
        Some(match response.status() {
            Status::Ok => return None,
            Status::Absent => Self::no_such_key(),
            Status::NoSuchGroup => Self::no_such_group(group),
            Status::BadKey => Self::invalid_key(detail.into()),
            Status::TooLarge => Self::new(
                StatusCode::PAYLOAD_TOO_LARGE,
                "value-too-large",
                "value too large",
                detail,
            ),
            Status::Overloaded => Self::overloaded(detail, load_latency()),
            Status::Deadline => Self::deadline(detail),
            Status::OriginUnavailable => Self::new(
                unavailable,
                "origin-unavailable",
                "origin unavailable",
                detail,
            )
            // The node caches the failure for this long, so an earlier retry would not reach the origin.
            .retry_after(Duration::from_millis(response.ttl_ms.max(0).unsigned_abs())),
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
                Self::new(unavailable, "isolated", "owner isolated", detail).retry_after_failover()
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

/// Converts a delay for `Retry-After`: seconds, rounded up, and at least 1.
fn seconds(wait: Duration) -> u64 {
    let rounded = wait.as_secs() + u64::from(wait.subsec_nanos() > 0);
    rounded.max(1)
}
