//! Values as JSON fields, and upper bounds of their encoded size. Pure.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde::Serialize;
use serde_json::value::RawValue;

use super::query::Format;

/// Upper bound of the field names and punctuation around one value.
const FIELD_NAMES_BYTES: usize = 32;

/// Returns an upper bound of the size of `text` as a JSON string, without the quotes.
pub(super) fn escaped_len(text: &str) -> usize {
    // A control character takes up to six bytes, a quote or backslash two.
    let extra = |byte: &u8| 5 * u8::from(*byte < b' ') + u8::from(matches!(*byte, b'"' | b'\\'));
    // The sum of a chunk fits in a byte, which lets the compiler vectorize it.
    let (chunks, rest) = text.as_bytes().as_chunks::<16>();
    let sum = |chunk: &[u8]| usize::from(chunk.iter().map(extra).sum::<u8>());
    text.len() + chunks.iter().map(|chunk| sum(chunk)).sum::<usize>() + sum(rest)
}

/// Appends `value` as JSON.
pub(super) fn write(out: &mut Vec<u8>, value: &(impl Serialize + ?Sized)) {
    serde_json::to_writer(out, value).expect("strings and numbers always serialize");
}

/// The requested format if values of this content type are JSON, and text otherwise.
pub(super) fn format_for(content_type: &str, requested: Format) -> Format {
    let kind = content_type.split(';').next().unwrap_or_default().trim();
    let is_json = kind.eq_ignore_ascii_case("application/json")
        || kind.to_ascii_lowercase().ends_with("+json");
    if is_json { requested } else { Format::Text }
}

/// A value, stored once even if it is written to several JSON fields.
pub(super) enum Value {
    Text {
        text: String,
        /// The text's [`escaped_len`].
        escaped_len: usize,
        format: Format,
    },
    Binary(Vec<u8>),
}

impl Value {
    /// Copies the value, so that it does not keep a whole pipeline message alive.
    pub(super) fn new(value: Bytes, format: Format) -> Self {
        let mut bytes = Vec::from(value);
        // The last slice of a message inherits its buffer.
        bytes.shrink_to_fit();
        match String::from_utf8(bytes) {
            Ok(text) => Self::Text {
                escaped_len: escaped_len(&text),
                text,
                format,
            },
            Err(error) => Self::Binary(error.into_bytes()),
        }
    }

    /// Returns the size of the value itself.
    pub(super) fn raw_len(&self) -> usize {
        match self {
            Self::Text { text, .. } => text.len(),
            Self::Binary(bytes) => bytes.len(),
        }
    }

    /// Returns an upper bound of the size of the value's JSON fields.
    pub(super) fn encoded_len(&self) -> usize {
        let contents = match self {
            Self::Text {
                text,
                escaped_len,
                format: Format::Both,
            } => escaped_len + text.len(),
            Self::Text { escaped_len, .. } => *escaped_len,
            Self::Binary(bytes) => bytes.len().div_ceil(3) * 4,
        };
        FIELD_NAMES_BYTES + contents
    }

    /// Appends the value's JSON fields, each after a comma.
    pub(super) fn write_fields(&self, out: &mut Vec<u8>) {
        let (text, escaped_len, format) = match self {
            Self::Text {
                text,
                escaped_len,
                format,
            } => (text, *escaped_len, *format),
            Self::Binary(bytes) => return write_base64_field(out, bytes),
        };
        let json = match format {
            Format::Text => None,
            Format::Json | Format::Both => serde_json::from_str::<&RawValue>(text).ok(),
        };
        if json.is_none() || format == Format::Both {
            out.extend_from_slice(b",\"value\":");
            if escaped_len == text.len() {
                out.push(b'"');
                out.extend_from_slice(text.as_bytes());
                out.push(b'"');
            } else {
                write(out, text);
            }
        }
        if let Some(json) = json {
            out.extend_from_slice(b",\"value_json\":");
            out.extend_from_slice(json.get().as_bytes());
        }
    }
}

fn write_base64_field(out: &mut Vec<u8>, bytes: &[u8]) {
    out.extend_from_slice(b",\"value_base64\":\"");
    let start = out.len();
    out.resize(start + bytes.len().div_ceil(3) * 4, 0);
    let encoded = STANDARD.encode_slice(bytes, &mut out[start..]);
    encoded.expect("three bytes take four characters");
    out.push(b'"');
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_is_written_in_the_requested_format_within_its_size_bound() {
        use Format::{Both, Json, Text};
        const JSON: &str = "application/json";
        for (value, content_type, format, expected) in [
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
            let value = Value::new(Bytes::from_static(value), format_for(content_type, format));
            let mut encoded = Vec::new();
            value.write_fields(&mut encoded);
            let encoded = String::from_utf8(encoded).unwrap();
            assert_eq!(encoded, format!(",{expected}"));
            assert!(encoded.len() <= value.encoded_len(), "{encoded}");
        }
    }

    #[test]
    fn no_character_is_encoded_larger_than_its_bound() {
        for character in '\0'..='\u{2100}' {
            let text = character.to_string().repeat(35);
            let encoded = serde_json::to_string(&text).unwrap();
            assert!(encoded.len() - 2 <= escaped_len(&text), "{character:?}");
            let mut field = Vec::new();
            Value::new(text.into(), Format::Text).write_fields(&mut field);
            assert_eq!(field, format!(",\"value\":{encoded}").as_bytes());
        }
        assert_eq!(escaped_len("plain"), 5);
    }
}
