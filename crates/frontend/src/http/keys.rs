//! Parses the key list in a request body: `{"keys": ["Tom", 42], "keys_base64": ["AAE="]}`.

use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::body::{Body, Incoming};
use serde::{Deserialize, Deserializer};
use serde_json::{Number, Value};
use tokio::time::timeout;

use super::json::{self, escaped_len};
use crate::request::{Core, Problem};

/// The maximum number of bytes that are drained from an oversized body.
const MAX_DRAIN_BYTES: u64 = 16 << 20;

/// Draining stops after this idle time, when the client is assumed to be waiting for the response.
const DRAIN_IDLE_TIMEOUT: Duration = Duration::from_millis(50);

/// The schema of the request body.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
// Clients see this name in the error for a body that is not an object.
#[serde(expecting = "struct Asked")]
struct KeyList {
    #[serde(default, deserialize_with = "non_null")]
    keys: Option<Vec<Value>>,
    #[serde(default, deserialize_with = "non_null")]
    keys_base64: Option<Vec<String>>,
}

/// Deserializes an optional field that is present, and rejects `null`.
fn non_null<'de, T: Deserialize<'de>, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<T>, D::Error> {
    T::deserialize(deserializer).map(Some)
}

/// Returns the value of an integer in any JSON notation, such as `1.0`.
fn integer(number: &Number) -> Option<i128> {
    // Floats from 2^53 up may have lost precision during parsing.
    const EXACT_LIMIT: f64 = 9_007_199_254_740_992.0;
    if let Some(integer) = number.as_i128() {
        return Some(integer);
    }
    let number = number
        .as_f64()
        .filter(|number| number.fract() == 0.0 && number.abs() < EXACT_LIMIT)?;
    Some(number as i128)
}

/// A key in the client's notation, which is echoed in its result.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Name {
    /// A string or an integer.
    Plain(Value),
    /// Arbitrary bytes in base64.
    Base64(String),
}

/// Upper bound of the size of an integer key in JSON.
const NUMBER_BYTES: usize = 24;

impl Name {
    /// Returns an upper bound of the key's size in JSON, without quotes.
    pub(super) fn encoded_len(&self) -> usize {
        match self {
            Self::Plain(Value::String(text)) | Self::Base64(text) => escaped_len(text),
            Self::Plain(_) => NUMBER_BYTES,
        }
    }

    /// Appends the key as a JSON field.
    pub(super) fn write_field(&self, out: &mut Vec<u8>) {
        match self {
            Self::Plain(value) => {
                out.extend_from_slice(b"\"key\":");
                json::write(out, value);
            }
            Self::Base64(text) => {
                out.extend_from_slice(b"\"key_base64\":");
                json::write(out, text);
            }
        }
    }

    /// Decodes the key, which is not yet validated.
    pub(super) fn key(&self) -> Result<Bytes, Problem> {
        match self {
            Self::Plain(Value::String(text)) => Ok(Bytes::copy_from_slice(text.as_bytes())),
            Self::Plain(value) => {
                let integer = value.as_number().and_then(integer);
                let mut digits = itoa::Buffer::new();
                let digits = digits.format(integer.expect("the parser accepts only integers"));
                Ok(Bytes::copy_from_slice(digits.as_bytes()))
            }
            Self::Base64(text) => match STANDARD.decode(text) {
                Ok(bytes) => Ok(bytes.into()),
                Err(error) => Err(Problem::invalid_key(format!("invalid base64: {error}"))),
            },
        }
    }
}

const EXPECTED: &str =
    "expected {\"keys\": [\"…\"]} with strings or integers, or {\"keys_base64\": [\"…\"]}";

/// Reads the body, and returns its keys in order, with the base64 keys last.
pub(super) async fn read(
    body: Incoming,
    core: &Core,
    body_timeout: Duration,
) -> Result<Vec<Name>, Problem> {
    let buffered = timeout(body_timeout, read_limited(body, core.limits.max_body_bytes))
        .await
        .map_err(|_| Problem::body_too_slow())??;
    let names = names(&buffered).map_err(Problem::bad_body)?;
    core.check_key_count(names.len())?;
    Ok(names)
}

/// Buffers a body of at most `max` bytes.
async fn read_limited(mut body: Incoming, max: u64) -> Result<Vec<u8>, Problem> {
    let mut buffered = Vec::new();
    let mut is_too_large = body.size_hint().lower() > max;
    while !is_too_large && let Some(frame) = body.frame().await {
        let frame =
            frame.map_err(|_| Problem::bad_body("the request body is incomplete".into()))?;
        if let Ok(data) = frame.into_data() {
            buffered.extend_from_slice(&data);
            is_too_large = buffered.len() as u64 > max;
        }
    }
    if !is_too_large {
        return Ok(buffered);
    }
    drop(buffered);
    drain(body).await;
    Err(Problem::body_too_large(max))
}

/// Discards the rest of a rejected body. Closing a connection with unread input resets it, and the client would miss
/// the response.
async fn drain(mut body: Incoming) {
    let mut read = 0;
    while read < MAX_DRAIN_BYTES
        && let Ok(Some(Ok(frame))) = timeout(DRAIN_IDLE_TIMEOUT, body.frame()).await
    {
        read += frame.data_ref().map_or(0, |data| data.len() as u64);
    }
}

/// The maximum displayed length of a JSON error, which can quote a field name or a string of any length.
const MAX_ERROR_CHARS: usize = 200;

/// Returns an error message that identifies the encoding, if the body is not UTF-8 text.
fn wrong_encoding(body: &[u8]) -> Option<String> {
    let compression = match body {
        [0x1f, 0x8b, ..] => "gzip",
        [0x78, 0x01 | 0x5e | 0x9c | 0xda, ..] => "deflate",
        [0x28, 0xb5, 0x2f, 0xfd, ..] => "zstd",
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] | [b'{', 0, ..] | [0, b'{', ..] => {
            return Some("the request body is encoded as UTF-16; send it as UTF-8".to_owned());
        }
        _ => {
            let offset = str::from_utf8(body).err()?.valid_up_to();
            return Some(format!(
                "the request body is not valid UTF-8 at byte {offset}; send uncompressed UTF-8, with binary keys in \
                 keys_base64"
            ));
        }
    };
    Some(format!(
        "the request body is compressed with {compression}, which is not supported; send uncompressed JSON"
    ))
}

fn describe(error: &serde_json::Error) -> String {
    let text = error.to_string();
    let Some((end, _)) = text.char_indices().nth(MAX_ERROR_CHARS) else {
        return format!("{text}; {EXPECTED}");
    };
    let (start, line, column) = (&text[..end], error.line(), error.column());
    format!("{start}… at line {line} column {column}; {EXPECTED}")
}

pub(super) fn names(body: &[u8]) -> Result<Vec<Name>, String> {
    // RFC 8259 requires UTF-8 and lets a parser ignore the byte order mark.
    let body = body.strip_prefix("\u{feff}".as_bytes()).unwrap_or(body);
    let list: KeyList = serde_json::from_slice(body)
        .map_err(|error| wrong_encoding(body).unwrap_or_else(|| describe(&error)))?;
    let (keys, encoded) = (list.keys, list.keys_base64);
    if keys.is_none() && encoded.is_none() {
        return Err(format!("the request body has no keys; {EXPECTED}"));
    }
    let (keys, encoded) = (keys.unwrap_or_default(), encoded.unwrap_or_default());
    let is_key = |value: &Value| {
        value.is_string()
            || value
                .as_number()
                .is_some_and(|number| integer(number).is_some())
    };
    if let Some(index) = keys.iter().position(|value| !is_key(value)) {
        return Err(format!(
            "keys[{index}] is not a string or an integer; {EXPECTED}"
        ));
    }
    let plain = keys.into_iter().map(Name::Plain);
    let encoded = encoded.into_iter().map(Name::Base64);
    Ok(plain.chain(encoded).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_text_integers_or_any_bytes() {
        let read = |text: &str| {
            let names = names(text.as_bytes())?;
            let keys = names
                .iter()
                .map(|name| name.key().map_err(|problem| format!("{problem:?}")));
            keys.collect::<Result<Vec<_>, String>>()
        };
        let keys = read(r#"{"keys": ["a", 42, -7.0], "keys_base64": ["AP8="]}"#).unwrap();
        assert_eq!(keys, [&b"a"[..], b"42", b"-7", b"\0\xff"]);
        assert_eq!(read(r#"{"keys": []}"#).unwrap(), Vec::<Bytes>::new());
        for (text, expected) in [
            (r#"{"keys": ["a", 1.5]}"#, "keys[1]"),
            (r#"{"keys": [null]}"#, "keys[0]"),
            (r#"{"keys": null}"#, "null"),
            (r#"{"keys": [-9223372036854775809]}"#, "keys[0]"),
            (r#"{"key": ["a"]}"#, "unknown field"),
            (r#"["a"]"#, "expected {"),
            ("{}", "no keys"),
            (r#"{"keys_base64": ["?"]}"#, "base64"),
        ] {
            let error = read(text).unwrap_err();
            assert!(error.contains(expected), "{text}: {error}");
        }
    }
}
