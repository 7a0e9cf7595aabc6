//! A line in the log for each request, or for some. It never has a value, and a key only if somebody asks for keys.

use std::time::Duration;

use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use hyper::body::Body;

use crate::config::{AccessLog as Which, Frontend};
use crate::frontend::http::caching::AFTER;
use crate::frontend::http::path::{self, Path};
use crate::http::{Client, Reply};
use crate::topology::model::rules::is_group_name;

/// By which a request is found again in other logs.
pub(in crate::frontend) const REQUEST_ID: HeaderName = HeaderName::from_static("x-request-id");

/// The same where an ALB has made it.
const AMZN_TRACE_ID: HeaderName = HeaderName::from_static("x-amzn-trace-id");

/// Whom a load balancer speaks for.
const FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");

/// What else says it, if the answer came from the cache.
const CACHE_STATUS: HeaderName = HeaderName::from_static("cache-status");

/// The longest text that is taken from a client.
const MAX_CHARS: usize = 128;

/// What is written of requests.
#[derive(Clone, Copy, Debug)]
pub(in crate::frontend) struct AccessLog {
    which: Which,
    ratio: f64,
    has_keys: bool,
}

/// What the line says beside the request and its answer.
pub(in crate::frontend) struct Told<'a> {
    pub(in crate::frontend) client: Client,
    pub(in crate::frontend) took: Duration,
    pub(in crate::frontend) token: Option<&'a str>,
}

impl AccessLog {
    pub(in crate::frontend) fn new(frontend: &Frontend) -> Self {
        Self {
            which: frontend.access_log,
            ratio: frontend.access_log_ratio,
            has_keys: frontend.access_log_keys,
        }
    }

    /// The id of a request: its own, or a new one if there may be a line about it. It goes back with the answer.
    pub(in crate::frontend) fn id(&self, headers: &HeaderMap) -> Option<HeaderValue> {
        match headers.get(REQUEST_ID) {
            Some(own) if own.len() <= MAX_CHARS => Some(own.clone()),
            _ if self.which == Which::Off => None,
            _ => {
                let id = format!("{:032x}", fastrand::u128(..));
                HeaderValue::from_str(&id).ok()
            }
        }
    }

    fn has(&self, status: StatusCode) -> bool {
        let is_error =
            status.is_server_error() || status.is_client_error() && status != StatusCode::NOT_FOUND;
        match self.which {
            Which::Off => false,
            Which::Errors => is_error,
            Which::Sampled => is_error || fastrand::f64() < self.ratio,
            Which::All => true,
        }
    }

    /// Writes the line, if there is to be one.
    pub(in crate::frontend) fn write(&self, head: &Parts, reply: &Reply, told: &Told<'_>) {
        if self.which != Which::Off && self.has(reply.status()) {
            self.line(head, reply, told);
        }
    }

    #[cold]
    fn line(&self, head: &Parts, reply: &Reply, told: &Told<'_>) {
        let text = |headers: &HeaderMap, name: HeaderName| {
            let value = headers.get(name).and_then(|value| value.to_str().ok());
            value
                .unwrap_or_default()
                .chars()
                .take(MAX_CHARS)
                .collect::<String>()
        };
        let address = told.client.address.map(|address| address.ip().to_string());
        tracing::info!(
            target: "gcache::access",
            method = %head.method,
            path = self.path(head.uri.path()),
            status = reply.status().as_u16(),
            bytes = reply.body().size_hint().lower(),
            ms = told.took.as_secs_f64() * 1000.0,
            cache = text(reply.headers(), CACHE_STATUS),
            after = head.headers.contains_key(AFTER).then(|| text(&head.headers, AFTER)),
            client = address.unwrap_or_default(),
            forwarded_for = text(&head.headers, FORWARDED_FOR),
            token = told.token.unwrap_or_default(),
            request_id = text(reply.headers(), REQUEST_ID),
            amzn_trace_id = text(&head.headers, AMZN_TRACE_ID),
            "request"
        );
    }

    /// The path, with a key only if keys are wanted. What is no path of ours may have a key in it.
    fn path(&self, path: &str) -> String {
        if self.has_keys {
            return path.chars().take(4 * MAX_CHARS).collect();
        }
        match path::parse(path) {
            Ok(Path::Other(known @ ("/livez" | "/readyz" | "/health" | "/openapi.json"))) => {
                known.to_owned()
            }
            Ok(Path::Group(group)) if is_group_name(&group) => format!("/v1/{group}"),
            Ok(Path::Key { group, .. }) if is_group_name(&group) => format!("/v1/{group}/{{key}}"),
            _ => "other".to_owned(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_chosen_by_status_and_have_keys_only_on_demand() {
        let log = |which, has_keys| AccessLog {
            which,
            ratio: 0.0,
            has_keys,
        };
        for (which, ok, absent, refused, failed) in [
            (Which::Off, false, false, false, false),
            (Which::Errors, false, false, true, true),
            (Which::Sampled, false, false, true, true),
            (Which::All, true, true, true, true),
        ] {
            let has = |status: u16| log(which, false).has(StatusCode::from_u16(status).unwrap());
            assert_eq!(
                (has(200), has(404), has(401), has(503)),
                (ok, absent, refused, failed)
            );
        }
        for (path, shown) in [
            ("/v1/users/ann@x.org", "/v1/users/{key}"),
            ("/v1/users/%zz", "other"),
            ("/v1/users%2Fann@x.org", "other"),
            ("/V1/users/ann@x.org", "other"),
            ("/v1/users", "/v1/users"),
            ("/livez", "/livez"),
        ] {
            assert_eq!(log(Which::All, false).path(path), shown);
            assert_eq!(log(Which::All, true).path(path), path);
        }
    }
}
