//! Builds the HTTP response to a single-key read: `Cache-Status` (RFC 9211), `Age`, `ETag` and 304. Pure.

use std::time::Duration;

use bytes::Bytes;
use http::header::GetAll;
use http::{HeaderMap, HeaderValue, Response, StatusCode, header};
use http_body_util::Full;

use super::caching::for_value;
use super::list::{Quoted, members};
use crate::request::{Marks, Problem, cache_status, has_cache_status};
use crate::route::Routed;
use gcache_core::topology::model::group::CacheGroup;
use gcache_rpc::pipeline::behind;
use gcache_rpc::proto::Status;
use gcache_rpc::wire::etag::Validator;
use gcache_runtime::http::Reply;
use gcache_types::hash::{ContentHash, content_hash};

/// Upper bound of the length of a `Cache-Status` value.
const CACHE_STATUS_BYTES: usize = 128;

/// The HTTP options of a single-key read. The default is a plain `GET`.
#[derive(Default)]
pub(super) struct ValueRequest<'a> {
    pub(super) is_head: bool,
    /// Whether the request has a `Gcache-After` header.
    pub(super) has_after: bool,
    pub(super) if_none_match: Option<GetAll<'a, HeaderValue>>,
}

impl ValueRequest<'_> {
    /// Requests a large value's hash from the node, which omits the value if the client's first gcache entity tag
    /// matches.
    pub(super) fn validator(&self) -> Validator {
        let lists = self.if_none_match.iter().flatten();
        let mut tags = lists.flat_map(|list| members(list.as_bytes(), Quoted::EntityTags));
        let hash = tags.find_map(|tag| {
            let quoted = tag.strip_prefix(b"W/").unwrap_or(tag);
            gcache_rpc::wire::etag::parse(quoted.strip_prefix(b"\"")?.strip_suffix(b"\"")?)
        });
        hash.map_or(Validator::Hash, Validator::IfNoneMatch)
    }
}

fn ascii(text: &[u8]) -> HeaderValue {
    HeaderValue::from_bytes(text).expect("made of visible ASCII")
}

/// Converts a node's reply to the response to a GET or HEAD. The empty map `headers` is reused if there is a value.
/// `load_latency` returns the group's current load latency.
pub(super) fn respond(
    mut routed: Routed,
    group: &CacheGroup,
    request: &ValueRequest<'_>,
    headers: HeaderMap,
    load_latency: impl FnOnce() -> Duration,
) -> Reply {
    let body = std::mem::take(&mut routed.reply.value);
    let response = &routed.reply.answer;
    let mut reply =
        if let Some(problem) = Problem::from_response(response, &group.name, load_latency) {
            problem.reply()
        } else {
            let hash = routed.content_hash.unwrap_or_else(|| content_hash(&body));
            value(body, &etag(hash), group, request, headers)
        };
    let headers = reply.headers_mut();
    if has_cache_status(response.status()) {
        let mut text = [0; CACHE_STATUS_BYTES];
        let mut rest = &mut text[..];
        cache_status(response, routed.role, &mut rest);
        let len = CACHE_STATUS_BYTES - rest.len();
        headers.insert(header::CACHE_STATUS, ascii(&text[..len]));
    }
    if matches!(response.status(), Status::Ok | Status::Absent) {
        let age = ascii(
            itoa::Buffer::new()
                .format(response.age_ms / 1000)
                .as_bytes(),
        );
        headers.insert(header::AGE, age);
    }
    if response.status() == Status::Ok {
        let cache_control = for_value(max_age(&routed, group.definition.max_age), response.age_ms);
        headers.insert(header::CACHE_CONTROL, cache_control);
    }
    reply
}

/// How long HTTP caches may reuse a value: the group's `max_age`, capped at the remaining TTL for a stale or degraded
/// value.
fn max_age(routed: &Routed, configured: Duration) -> Duration {
    if configured.is_zero() {
        return configured;
    }
    if behind::is_marked(&routed.reply.answer) {
        return Duration::ZERO;
    }
    let marks = Marks::from_routed(routed);
    if !marks.is_stale && matches!(marks.detail, None | Some("hot")) {
        return configured;
    }
    let seconds = u64::try_from(routed.reply.answer.ttl_ms / 1000).unwrap_or(0);
    configured.min(Duration::from_secs(seconds))
}

fn value(
    mut body: Bytes,
    etag: &[u8],
    group: &CacheGroup,
    request: &ValueRequest<'_>,
    mut headers: HeaderMap,
) -> Reply {
    let matches_etag = |tags: &HeaderValue| matches(tags.as_bytes(), etag);
    let lists = request.if_none_match.as_ref();
    let is_not_modified = lists.is_some_and(|lists| lists.iter().any(matches_etag));
    headers.insert(header::ETAG, ascii(etag));
    if !is_not_modified {
        if let Some(content_type) = content_type(group.definition.content_type.as_str()) {
            headers.insert(header::CONTENT_TYPE, content_type);
        }
        if request.is_head {
            // For a GET, hyper derives the length from the body.
            headers.insert(header::CONTENT_LENGTH, body.len().into());
        }
    }
    if is_not_modified || request.is_head {
        body = Bytes::new();
    }
    let mut reply = Response::new(Full::new(body));
    *reply.headers_mut() = headers;
    if is_not_modified {
        *reply.status_mut() = StatusCode::NOT_MODIFIED;
    }
    reply
}

/// Returns the header for a group's media type, without allocating for common types. The type was validated with the
/// group, but is omitted if it is not a valid header value.
fn content_type(media_type: &str) -> Option<HeaderValue> {
    const JSON: &str = "application/json";
    const TEXT: &str = "text/plain; charset=utf-8";
    const BINARY: &str = "application/octet-stream";
    match media_type {
        JSON => Some(const { HeaderValue::from_static(JSON) }),
        TEXT => Some(const { HeaderValue::from_static(TEXT) }),
        BINARY => Some(const { HeaderValue::from_static(BINARY) }),
        other => HeaderValue::from_str(other).ok(),
    }
}

/// The length of an entity tag: a quoted hexadecimal hash.
const ETAG_BYTES: usize = 34;

/// A strong validator: the content's hash, so that it is the same on every node and after a reload.
fn etag(hash: ContentHash) -> [u8; ETAG_BYTES] {
    const DIGITS: &[u8; 16] = b"0123456789abcdef";
    let mut etag = [b'"'; ETAG_BYTES];
    let (pairs, _) = etag[1..ETAG_BYTES - 1].as_chunks_mut();
    for (pair, byte) in pairs.iter_mut().zip(hash) {
        *pair = [byte >> 4, byte & 15].map(|it| DIGITS[usize::from(it)]);
    }
    etag
}

/// Whether an `If-None-Match` list matches `etag`, by the weak comparison that RFC 9110 requires.
pub(super) fn matches(list: &[u8], etag: &[u8]) -> bool {
    members(list, Quoted::EntityTags)
        .any(|tag| tag == b"*" || tag.strip_prefix(b"W/").unwrap_or(tag) == etag)
}

#[cfg(test)]
mod tests {
    use super::*;
    use gcache_rpc::proto::{Answer, Detail, Role, Via};

    #[test]
    fn http_caches_keep_a_degraded_value_no_longer_than_its_ttl() {
        for (role, detail, via, ttl_ms, seconds) in [
            (Role::Owner, Detail::None, Via::Hit, 1_500, 60),
            (Role::Owner, Detail::Hot, Via::Hit, 1_500, 60),
            (Role::Standby, Detail::None, Via::Miss, 1_900, 1),
            (Role::Owner, Detail::Standby, Via::Hit, 900, 0),
            (Role::LastResort, Detail::None, Via::Miss, 0, 0),
            (Role::Owner, Detail::Isolated, Via::Hit, 300_000, 60),
            (Role::Owner, Detail::None, Via::Stale, -5_000, 0),
            (Role::Owner, Detail::None, Via::StaleIfError, -1, 0),
        ] {
            let response = Answer {
                detail: detail.into(),
                via: via.into(),
                ttl_ms,
                ..Answer::default()
            };
            let value = Bytes::new();
            let reply = gcache_rpc::wire::Reply {
                answer: response,
                value,
            };
            let routed = Routed::new(reply, role);
            let effective_max_age = max_age(&routed, Duration::from_secs(60));
            assert_eq!(effective_max_age.as_secs(), seconds, "{routed:?}");
        }
    }

    #[test]
    fn if_none_match_may_list_several_weak_or_any() {
        let etag = etag(content_hash(b"630"));
        let tag = std::str::from_utf8(&etag).unwrap();
        let hash = xxhash_rust::xxh3::xxh3_128(b"630");
        assert_eq!(tag, format!("\"{hash:032x}\""));
        assert!(matches(format!("\"x\", W/{tag}").as_bytes(), &etag));
        assert!(matches(b" * ", &etag));
        assert!(!matches(b"\"x\"", &etag));
    }
}
