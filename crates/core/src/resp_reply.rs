//! Splits RESP2 replies into tokens, for the load generator and the proxy. Pure.

use crate::topology::model::rules::MAX_VALUE_BYTES;

/// The maximum length of a header, simple string or error.
pub const MAX_LINE_BYTES: usize = 64 << 10;

/// The input is not RESP2, or does not have the expected shape.
#[derive(Debug, PartialEq, Eq)]
pub struct Malformed;

/// A scalar, or the header of an array.
pub enum Token<'a> {
    /// A simple string (`+`), without its text.
    Simple,
    /// The text of an error (`-`).
    Error(&'a [u8]),
    /// An integer (`:`), without its value.
    Integer,
    /// A bulk string (`$`); `None` for null.
    Value(Option<&'a [u8]>),
    /// The number of elements that follow an array header (`*`).
    Array(usize),
}

/// Returns the first token and its length in bytes, or `None` if it is incomplete.
pub fn next_token(input: &[u8]) -> Result<Option<(Token<'_>, usize)>, Malformed> {
    let Some(end) = input
        .iter()
        .take(MAX_LINE_BYTES)
        .position(|byte| *byte == b'\n')
    else {
        return if input.len() < MAX_LINE_BYTES {
            Ok(None)
        } else {
            Err(Malformed)
        };
    };
    let line = input[..end].strip_suffix(b"\r").ok_or(Malformed)?;
    let (kind, text) = line.split_first().ok_or(Malformed)?;
    let header_bytes = end + 1;
    let token = match kind {
        b'+' => Token::Simple,
        b'-' => Token::Error(text),
        b':' => Token::Integer,
        b'*' => Token::Array(length(text)?),
        b'$' if text == b"-1" => Token::Value(None),
        b'$' => {
            let total_bytes = header_bytes + length(text)? + 2;
            let Some(payload) = input.get(header_bytes..total_bytes) else {
                return Ok(None);
            };
            let value = payload.strip_suffix(b"\r\n").ok_or(Malformed)?;
            return Ok(Some((Token::Value(Some(value)), total_bytes)));
        }
        _ => return Err(Malformed),
    };
    Ok(Some((token, header_bytes)))
}

fn length(text: &[u8]) -> Result<usize, Malformed> {
    let length = str::from_utf8(text).ok().and_then(|text| text.parse().ok());
    length
        .filter(|length| *length as u64 <= MAX_VALUE_BYTES)
        .ok_or(Malformed)
}
