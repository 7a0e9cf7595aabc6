//! From a node's answer to an HTTP response: `Cache-Status` (RFC 9211), `Age`, `ETag` and 304. Pure.

use std::fmt::Write;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode, header};
use http_body_util::Full;

use super::caching::of_value;
use super::list::{Quoted, members};
use crate::frontend::request::{Marks, Problem, cache_status, tells_of_the_cache};
use crate::frontend::route::Routed;
use crate::http::Reply;
use crate::rpc::behind;
use crate::rpc::lease::content_hash;
use crate::rpc::proto::Status;
use crate::topology::model::group::Group;

/// Room for the header values that are made for one answer. They share a buffer: an allocation for each cost more than its
/// text.
const TEXT_BYTES: usize = 256;

/// What was written, as a value of its own.
fn taken(text: &mut BytesMut) -> HeaderValue {
    let written = text.split().freeze();
    HeaderValue::from_maybe_shared(written).expect("made of visible ASCII")
}

/// The response to a GET or HEAD that a node answered. `busy`: how long a load of the group takes these
/// days.
pub(super) fn respond(
    routed: &Routed,
    group: &Group,
    request: &HeaderMap,
    method: &Method,
    busy: impl FnOnce() -> Duration,
) -> Reply {
    let answer = &routed.reply.answer;
    let mut text = BytesMut::with_capacity(TEXT_BYTES);
    let mut reply = match Problem::of_answer(answer, &group.name, busy) {
        Some(problem) => problem.reply(),
        None => value(routed, group, (request, method), &mut text),
    };
    let headers = reply.headers_mut();
    if tells_of_the_cache(answer.status()) {
        cache_status(answer, routed.role, &mut text);
        headers.insert(header::CACHE_STATUS, taken(&mut text));
    }
    if matches!(answer.status(), Status::Ok | Status::Absent) {
        write!(text, "{}", answer.age_ms / 1000).expect(GROWS);
        headers.insert(header::AGE, taken(&mut text));
    }
    if answer.status() == Status::Ok {
        let allowed = of_value(max_age(routed, group.spec.max_age), answer.age_ms);
        headers.insert(header::CACHE_CONTROL, allowed);
    }
    reply
}

/// How long HTTP caches may reuse a value: the group's `max_age`, but a stale or degraded one no longer than its own TTL.
fn max_age(routed: &Routed, configured: Duration) -> Duration {
    if configured.is_zero() {
        return configured;
    }
    if behind::is_marked(&routed.reply.answer) {
        return Duration::ZERO;
    }
    let marks = Marks::of(routed);
    if !marks.is_stale && matches!(marks.detail, None | Some("hot")) {
        return configured;
    }
    let seconds = u64::try_from(routed.reply.answer.ttl_ms / 1000).unwrap_or(0);
    configured.min(Duration::from_secs(seconds))
}

/// Why writing to a buffer does not fail.
const GROWS: &str = "the buffer grows";

fn value(
    routed: &Routed,
    group: &Group,
    (request, method): (&HeaderMap, &Method),
    text: &mut BytesMut,
) -> Reply {
    let value = &routed.reply.value;
    let etag = etag(routed.content_hash.unwrap_or_else(|| content_hash(value)));
    let is_known = request
        .get_all(header::IF_NONE_MATCH)
        .iter()
        .any(|tags| matches(tags.as_bytes(), &etag));
    let (status, body) = if is_known {
        (StatusCode::NOT_MODIFIED, Bytes::new())
    } else if method == Method::HEAD {
        (StatusCode::OK, Bytes::new())
    } else {
        (StatusCode::OK, value.clone())
    };
    let mut reply = Response::new(Full::new(body));
    *reply.status_mut() = status;
    let headers = reply.headers_mut();
    text.extend_from_slice(&etag);
    headers.insert(header::ETAG, taken(text));
    if status == StatusCode::OK {
        text.extend_from_slice(group.spec.media_type().as_bytes());
        // Checked when the group was read; a value that is no header after all is left out.
        if let Ok(content_type) = HeaderValue::from_maybe_shared(text.split().freeze()) {
            headers.insert(header::CONTENT_TYPE, content_type);
        }
        if method == Method::HEAD {
            // Elsewhere the library takes it from the body.
            headers.insert(header::CONTENT_LENGTH, value.len().into());
        }
    }
    reply
}

/// The bytes of an etag: a hash in hexadecimal between quotes.
const ETAG_BYTES: usize = 34;

/// A strong validator: the content's hash, so that it is the same on every node and after a reload.
fn etag(hash: [u8; 16]) -> [u8; ETAG_BYTES] {
    const DIGITS: &[u8; 16] = b"0123456789abcdef";
    let mut etag = [b'"'; ETAG_BYTES];
    for (pair, byte) in etag[1..ETAG_BYTES - 1].chunks_exact_mut(2).zip(hash) {
        pair[0] = DIGITS[usize::from(byte >> 4)];
        pair[1] = DIGITS[usize::from(byte & 15)];
    }
    etag
}

/// Whether an `If-None-Match` list names `etag`. The comparison is weak, as RFC 9110 wants here.
pub(super) fn matches(list: &[u8], etag: &[u8]) -> bool {
    members(list, Quoted::EntityTags)
        .any(|tag| tag == b"*" || tag.strip_prefix(b"W/").unwrap_or(tag) == etag)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rpc::proto::{Answer, Detail, Role, Via};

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
            let answer = Answer {
                detail: detail.into(),
                via: via.into(),
                ttl_ms,
                ..Answer::default()
            };
            let value = Bytes::new();
            let reply = crate::rpc::wire::Reply { answer, value };
            let routed = Routed::new(reply, role);
            let allowed = max_age(&routed, Duration::from_secs(60));
            assert_eq!(allowed.as_secs(), seconds, "{routed:?}");
        }
    }

    #[test]
    fn if_none_match_may_list_several_weak_or_any() {
        let etag = etag(content_hash(b"630"));
        let same = std::str::from_utf8(&etag).unwrap();
        let hash = xxhash_rust::xxh3::xxh3_128(b"630");
        assert_eq!(same, format!("\"{hash:032x}\""));
        assert!(matches(format!("\"x\", W/{same}").as_bytes(), &etag));
        assert!(matches(b" * ", &etag));
        assert!(!matches(b"\"x\"", &etag));
    }
}
