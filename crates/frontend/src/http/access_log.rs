//! Request IDs and access log lines for HTTP requests.

use std::time::Duration;

use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue};
use hyper::body::Body;

use super::caching::AFTER;
use super::path::{self, Path};
use crate::request::{AccessLog, Core, MAX_LOGGED_CHARS, MAX_LOGGED_KEY_CHARS};
use gcache_core::topology::model::rules::is_group_name;
use gcache_runtime::http::{Client, Reply};

/// Correlates a request across logs.
pub(super) const REQUEST_ID: HeaderName = HeaderName::from_static("x-request-id");

/// The request ID that an ALB assigns.
const AMZN_TRACE_ID: HeaderName = HeaderName::from_static("x-amzn-trace-id");

/// The client's address, as reported by a load balancer.
const FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");

const CACHE_STATUS: HeaderName = HeaderName::from_static("cache-status");

/// The log fields that come from neither the request nor the response.
pub(super) struct Fields<'a> {
    pub(super) client: Client,
    pub(super) elapsed: Duration,
    pub(super) token: Option<&'a str>,
}

/// The client's request ID, or a generated ID if the request may be logged. The response echoes the ID.
pub(super) fn request_id(log: &AccessLog, headers: &HeaderMap) -> Option<HeaderValue> {
    match headers.get(REQUEST_ID) {
        Some(client_id) if client_id.len() <= MAX_LOGGED_CHARS => Some(client_id.clone()),
        _ if !log.is_on() => None,
        _ => {
            let id = format!("{:032x}", fastrand::u128(..));
            HeaderValue::from_str(&id).ok()
        }
    }
}

/// Logs a request for which [`AccessLog::wants`] was true.
#[cold]
pub(super) fn write(core: &Core, head: &Parts, reply: &Reply, fields: &Fields<'_>) {
    // The arguments of a group with a token may be secrets, even if the key is invalid.
    let group = head.uri.path().split('/').nth(2).unwrap_or_default();
    let is_secret = core.may_be_secret(group);
    let text = |headers: &HeaderMap, name: HeaderName| {
        let value = headers.get(name).and_then(|value| value.to_str().ok());
        value
            .unwrap_or_default()
            .chars()
            .take(MAX_LOGGED_CHARS)
            .collect::<String>()
    };
    let address = fields
        .client
        .address
        .map(|address| address.ip().to_string());
    tracing::info!(
        target: "gcache::access",
        method = %head.method,
        path = logged_path(head.uri.path(), core.log.has_keys() && !is_secret),
        status = reply.status().as_u16(),
        bytes = reply.body().size_hint().lower(),
        ms = fields.elapsed.as_secs_f64() * 1000.0,
        cache = text(reply.headers(), CACHE_STATUS),
        after = head.headers.contains_key(AFTER).then(|| text(&head.headers, AFTER)),
        client = address.unwrap_or_default(),
        forwarded_for = text(&head.headers, FORWARDED_FOR),
        token = fields.token.unwrap_or_default(),
        request_id = text(reply.headers(), REQUEST_ID),
        amzn_trace_id = text(&head.headers, AMZN_TRACE_ID),
        "request"
    );
}

/// Returns the path to log. Unless `has_keys`, redacts the key and any unknown path, which may contain a key.
fn logged_path(path: &str, has_keys: bool) -> String {
    if has_keys {
        return path.chars().take(MAX_LOGGED_KEY_CHARS).collect();
    }
    match path::parse(path) {
        Ok(Path::Other(
            fixed_path @ ("/livez" | "/readyz" | "/health" | "/openapi.json" | "/prove"),
        )) => fixed_path.to_owned(),
        Ok(Path::Group(group)) if is_group_name(&group) => format!("/v1/{group}"),
        Ok(Path::Key { group, .. }) if is_group_name(&group) => format!("/v1/{group}/{{key}}"),
        _ => "other".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_has_its_key_only_on_demand() {
        for (path, expected) in [
            ("/v1/users/ann@x.org", "/v1/users/{key}"),
            ("/v1/users/%zz", "other"),
            ("/v1/users%2Fann@x.org", "other"),
            ("/V1/users/ann@x.org", "other"),
            ("/v1/users", "/v1/users"),
            ("/livez", "/livez"),
        ] {
            assert_eq!(logged_path(path, false), expected);
            assert_eq!(logged_path(path, true), path);
        }
    }
}
