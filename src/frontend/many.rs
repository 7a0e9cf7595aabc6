//! `POST /v1/{group}`: many keys in one request, answered in the order asked.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures_util::stream::{FuturesUnordered, StreamExt};
use http::StatusCode;
use serde::ser::SerializeMap;
use serde::{Serialize, Serializer};
use serde_json::value::RawValue;
use tokio::task::spawn_blocking;

use super::keys::{Limits, Name};
use super::no_answer::NoAnswer;
use super::problem::Problem;
use super::query::Format;
use super::route::{Asking, Router, TOGETHER_MAX};
use super::unread::Reserved;
use crate::http::{Reply, with_type};
use crate::rpc::proto::Op;
use crate::rpc::wire;
use crate::topology::model::group::Group;

/// Answers with more than this are written elsewhere: that takes a millisecond or more.
const LONG_BYTES: usize = 1 << 20;

#[derive(Serialize)]
struct Answered {
    results: Vec<One>,
}

#[derive(Serialize)]
struct One {
    #[serde(flatten)]
    name: Name,
    status: u16,
    #[serde(flatten)]
    value: Option<Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    problem: Option<Problem>,
}

/// A value, held once however many fields it is written to.
struct Value {
    bytes: Vec<u8>,
    format: Format,
}

impl Serialize for Value {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut fields = serializer.serialize_map(None)?;
        let Ok(text) = std::str::from_utf8(&self.bytes) else {
            fields.serialize_entry("value_base64", &STANDARD.encode(&self.bytes))?;
            return fields.end();
        };
        let json = match self.format {
            Format::Text => None,
            Format::Json | Format::Both => serde_json::from_str::<&RawValue>(text).ok(),
        };
        if json.is_none() || self.format == Format::Both {
            fields.serialize_entry("value", text)?;
        }
        if let Some(json) = json {
            fields.serialize_entry("value_json", json)?;
        }
        fields.end()
    }
}

/// A parsed multi-get request.
pub(super) struct Request {
    pub(super) names: Vec<Name>,
    pub(super) format: Format,
}

/// Looks keys up: all at once, or as many as can be expected to fit in `max_value_bytes`.
///
/// The first value that comes beyond that is let go and reported as too large together with the others, and so are
/// all keys that were not asked for by then: a short request cannot ask for all the memory there is. JSON writes a
/// control byte as six.
pub(super) async fn answer(
    router: &Router,
    group: &Group,
    request: Request,
    limits: Limits,
    on: Asking<'_>,
) -> Reply {
    let unread = router.reserve();
    let results = results(router, group, (request, limits, &unread), on).await;
    let body = match results.iter().map(One::bytes).sum::<usize>() {
        0..LONG_BYTES => written(results),
        // Other requests of this core would wait for it.
        _ => spawn_blocking(|| written(results))
            .await
            .expect("writing does not panic"),
    };
    // The values are gone, and the body takes their place.
    drop(unread);
    match router.hold(group, body.into()) {
        Ok(body) => with_type(StatusCode::OK, "application/json", body),
        Err(reason) => Problem::no_answer(reason, || router.retry_after(group)).reply(),
    }
}

fn written(results: Vec<One>) -> Vec<u8> {
    let answered = Answered { results };
    let mut body = serde_json::to_vec(&answered).expect("strings and numbers always serialize");
    body.push(b'\n');
    body
}

/// Looks keys up; what comes of each, in their order.
async fn results(
    router: &Router,
    group: &Group,
    (request, limits, unread): (Request, Limits, &Reserved),
    on: Asking<'_>,
) -> Vec<One> {
    let room = Room::new(limits.max_value_bytes);
    let (keys, format) = (
        request.names,
        format_for(&group.spec.content_type, request.format),
    );
    let written = |key: Name, value: Result<Bytes, Problem>| {
        let value = room.take(value).and_then(|value| {
            let busy = || router.retry_after(group);
            let fields = if format == Format::Both { 2 } else { 1 };
            let reserved = router.grow(group, unread, fields * value.len());
            reserved.map_err(|reason| Problem::no_answer(reason, busy))?;
            Ok(value)
        });
        One::new(key, value, format)
    };
    let expected = router.expected_size(group);
    let mut results: Vec<Option<One>> = keys.iter().map(|_| None).collect();
    let mut apart = Vec::new();
    // Nearly always all fit, and the owners answer.
    let together = match keys.len() <= room.values(expected).min(TOGETHER_MAX) {
        true => keys.iter().map(|key| key.key().ok()).collect(),
        false => keys.iter().map(|_| None).collect(),
    };
    let most = limits.max_value_bytes;
    let together = router.get_together(group, (together, most), on).await;
    for ((place, key), answered) in keys.into_iter().enumerate().zip(together) {
        match answered {
            Some(reply) => results[place] = Some(written(key, value_of(router, group, reply))),
            None => apart.push((place, key)),
        }
    }
    let one = async |(place, key): (usize, Name)| {
        let value = match room.is_full() {
            true => Err(Problem::values_too_large()),
            false => look_up(router, group, &key, on).await,
        };
        (place, written(key, value))
    };
    let mut keys = apart.into_iter();
    // In no order: a key that takes long keeps no other from being asked for.
    let mut under_way = FuturesUnordered::new();
    loop {
        let more = room.values(expected).saturating_sub(under_way.len());
        under_way.extend(keys.by_ref().take(more).map(&one));
        match under_way.next().await {
            Some((place, answered)) => results[place] = Some(answered),
            None => break,
        }
    }
    if let Some(mean) = room.mean() {
        router.sized(group, mean);
    }
    results.into_iter().flatten().collect()
}

/// The requested format if values of this type are JSON, and text otherwise.
fn format_for(content_type: &str, requested: Format) -> Format {
    let kind = content_type.split(';').next().unwrap_or_default().trim();
    let is_json = kind.eq_ignore_ascii_case("application/json")
        || kind.to_ascii_lowercase().ends_with("+json");
    if is_json { requested } else { Format::Text }
}

/// Bytes of values that are asked for at once even where they may not fit: the last ones are not to go one by one.
const AT_ONCE: u64 = 4 << 20;

/// The room of one answer for values.
struct Room {
    left: AtomicU64,
    /// A value came that did not fit.
    is_full: AtomicBool,
    /// Values that came.
    values: AtomicU64,
    /// Their bytes.
    bytes: AtomicU64,
}

impl Room {
    fn new(bytes: u64) -> Self {
        Self {
            left: bytes.into(),
            is_full: false.into(),
            values: 0.into(),
            bytes: 0.into(),
        }
    }

    fn is_full(&self) -> bool {
        self.is_full.load(Relaxed)
    }

    /// Returns the value if it fits in what is left. A key without one counts, too.
    fn take(&self, value: Result<Bytes, Problem>) -> Result<Bytes, Problem> {
        let size = value.as_ref().map_or(0, Bytes::len) as u64;
        self.values.fetch_add(1, Relaxed);
        self.bytes.fetch_add(size, Relaxed);
        let less = |left: u64| left.checked_sub(size);
        if self.left.try_update(Relaxed, Relaxed, less).is_err() {
            self.is_full.store(true, Relaxed);
            return Err(Problem::values_too_large());
        }
        value
    }

    /// Returns how long the values were on the mean, if any came.
    fn mean(&self) -> Option<u64> {
        let values = self.values.load(Relaxed);
        self.bytes.load(Relaxed).checked_div(values)
    }

    /// Returns how many more values can be expected to fit, or in [`AT_ONCE`] if that is more; at least one. As long as
    /// none came, one is taken to have the `expected` size.
    fn values(&self, expected: u64) -> usize {
        let size = self.mean().unwrap_or(expected).max(1);
        let values = self.left.load(Relaxed).max(AT_ONCE) / size;
        usize::try_from(values).unwrap_or(usize::MAX).max(1)
    }
}

impl One {
    /// The result for one key. The value is copied, so that it does not keep a pipeline's whole message alive.
    fn new(name: Name, looked_up: Result<Bytes, Problem>, format: Format) -> Self {
        let (value, problem) = match looked_up {
            Ok(bytes) => (
                Some(Value {
                    bytes: bytes.into(),
                    format,
                }),
                None,
            ),
            Err(problem) => (None, Some(problem)),
        };
        let status = problem
            .as_ref()
            .map_or(StatusCode::OK, Problem::status)
            .as_u16();
        Self {
            name,
            status,
            value,
            problem,
        }
    }

    /// Bytes of its value.
    fn bytes(&self) -> usize {
        self.value.as_ref().map_or(0, |value| value.bytes.len())
    }
}

async fn look_up(
    router: &Router,
    group: &Group,
    name: &Name,
    asked: Asking<'_>,
) -> Result<Bytes, Problem> {
    let routed = router.get((Op::Get, group), name.key()?, asked).await;
    value_of(router, group, routed.map(|routed| routed.reply))
}

fn value_of(
    router: &Router,
    group: &Group,
    reply: Result<wire::Reply, NoAnswer>,
) -> Result<Bytes, Problem> {
    let busy = || router.retry_after(group);
    let reply = reply.map_err(|reason| Problem::no_answer(reason, busy))?;
    match Problem::of_answer(&reply.answer, &group.name, busy) {
        Some(problem) => Err(problem),
        None => Ok(reply.value),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_json_value_is_written_in_the_requested_format() {
        use Format::{Both, Json, Text};
        const JSON: &str = "application/json";
        for (value, content_type, format, written) in [
            (&b"{\"a\": 1}"[..], JSON, Json, r#""value_json":{"a": 1}"#),
            (b" 7\n", JSON, Both, r#""value":" 7\n","value_json":7"#),
            (b"null", JSON, Both, r#""value":"null","value_json":null"#),
            (b"7", JSON, Text, r#""value":"7""#),
            (
                b"7",
                "Application/Problem+JSON; charset=utf-8",
                Json,
                r#""value_json":7"#,
            ),
            (b"{", JSON, Json, r#""value":"{""#),
            (b"{", JSON, Both, r#""value":"{""#),
            (b"7", "text/plain", Json, r#""value":"7""#),
            (b"\xff", JSON, Both, r#""value_base64":"/w==""#),
        ] {
            let (name, format) = (Name::Plain("k".into()), format_for(content_type, format));
            let one = One::new(name, Ok(Bytes::from_static(value)), format);
            assert_eq!(
                serde_json::to_string(&one).unwrap(),
                format!(r#"{{"key":"k","status":200,{written}}}"#)
            );
        }
    }
}
