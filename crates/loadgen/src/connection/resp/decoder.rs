//! Decodes RESP2 replies into the results that reports count, with the equivalent HTTP statuses. Pure.

use bytes::{Buf, BytesMut};
use http::HeaderValue;
use xxhash_rust::xxh3::xxh3_64;

use crate::connection::Reply;
use crate::digests::Digest;
use gcache_core::resp_reply::{Malformed, Token, next_token};

/// The maximum length of an error name in a report.
const MAX_ERROR_NAME_BYTES: usize = 48;

/// The reply that a command expects, unless it fails.
#[derive(Clone, Copy, Debug)]
pub(super) enum Shape {
    /// A simple string, such as `OK`.
    Status,
    /// The integer that `DEL` returns.
    Count,
    /// A bulk string or null.
    Value,
    /// The value, `Cache-Status` text and age that `GCACHE.GET` returns.
    ValueWithStatus,
    /// An array of this many values, at least one.
    Values(usize),
}

/// Decodes one reply. It consumes an array element by element, so the input never has to hold more than one value.
pub(super) struct Decoder {
    shape: Shape,
    hash_bodies: bool,
    /// The number of tokens decoded so far, including an array's header.
    position: usize,
    reply: Reply,
}

impl Decoder {
    /// Creates a decoder, which hashes values only if `hash_bodies` is set.
    pub(super) fn new(shape: Shape, hash_bodies: bool) -> Self {
        Self {
            shape,
            hash_bodies,
            position: 0,
            reply: Reply {
                status: 200,
                omits_cache_status: !matches!(shape, Shape::ValueWithStatus),
                ..Reply::default()
            },
        }
    }

    /// Consumes the reply's part of `input`. Returns `None` if more input is needed.
    pub(super) fn decode(&mut self, input: &mut BytesMut) -> Result<Option<Reply>, Malformed> {
        while let Some((token, length)) = next_token(input)? {
            let is_complete = self.accept(&token)?;
            input.advance(length);
            self.position += 1;
            if is_complete {
                return Ok(Some(std::mem::take(&mut self.reply)));
            }
        }
        Ok(None)
    }

    /// Returns whether the token completes the reply.
    fn accept(&mut self, token: &Token<'_>) -> Result<bool, Malformed> {
        let reply = &mut self.reply;
        match (self.shape, self.position, token) {
            (_, 0, Token::Error(text)) => {
                let name = error_name(text);
                reply.status = error_status(&name);
                reply.error = Some(name);
                Ok(true)
            }
            (Shape::Status, 0, Token::Simple) | (Shape::ValueWithStatus, 3, Token::Integer) => {
                Ok(true)
            }
            (Shape::Count, 0, Token::Integer) => {
                reply.status = 204;
                Ok(true)
            }
            (Shape::Value, 0, Token::Value(value))
            | (Shape::ValueWithStatus, 1, Token::Value(value)) => {
                match value {
                    Some(value) if self.hash_bodies => reply.body_hash = xxh3_64(value),
                    Some(_) => {}
                    None => reply.status = 404,
                }
                reply.body_bytes = value.map_or(0, <[u8]>::len) as u64;
                Ok(self.position == 0)
            }
            (Shape::ValueWithStatus, 0, Token::Array(3)) => Ok(false),
            (Shape::ValueWithStatus, 2, Token::Value(Some(text))) => {
                reply.cache_status = HeaderValue::from_bytes(text).ok();
                Ok(false)
            }
            (Shape::Values(count), 0, Token::Array(length)) if *length == count => Ok(false),
            (Shape::Values(count), 1.., Token::Value(value)) => {
                reply.body_bytes += value.map_or(0, <[u8]>::len) as u64;
                if self.hash_bodies {
                    reply.values.push(Digest::from_body(*value));
                }
                Ok(self.position == count)
            }
            _ => Err(Malformed),
        }
    }
}

/// Returns the prefix and problem type of an error, such as `TRYAGAIN deadline`, as printable ASCII.
fn error_name(text: &[u8]) -> Box<str> {
    // Omit the detail after a colon or quote, which may contain keys.
    let name = text.iter().take_while(|byte| !matches!(byte, b':' | b'\''));
    let printable = name.filter(|byte| byte.is_ascii_graphic() || **byte == b' ');
    let name: String = printable
        .take(MAX_ERROR_NAME_BYTES)
        .map(|byte| char::from(*byte))
        .collect();
    name.trim_end().into()
}

/// Returns the HTTP status of the same problem, except that an unknown group is 400: 404 stands for null.
fn error_status(name: &str) -> u16 {
    match name.split_once(' ').unwrap_or((name, "")) {
        ("NOAUTH" | "WRONGPASS", _) => 401,
        ("NOPERM", _) => 403,
        (_, "value-too-large" | "values-too-large" | "body-too-large") => 413,
        (_, "too-many-connections") => 429,
        (_, "internal") => 500,
        (_, "bad-statement" | "bad-value") => 502,
        (_, "deadline" | "origin-timeout" | "outcome-unknown") => 504,
        ("TRYAGAIN" | "LOADING", _) | (_, "overloaded" | "max number of clients reached") => 503,
        _ => 400,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use gcache_core::resp_reply::MAX_LINE_BYTES;

    fn decode(shape: Shape, input: &str) -> Result<Option<Reply>, Malformed> {
        Decoder::new(shape, true).decode(&mut input.into())
    }

    fn reply(shape: Shape, input: &str) -> Reply {
        decode(shape, input).unwrap().unwrap()
    }

    #[test]
    fn values_nulls_and_counts_have_the_http_status() {
        let value = reply(Shape::Value, "$4\r\na\r\nb\r\n");
        let expected = (200, 4, xxh3_64(b"a\r\nb"));
        assert_eq!((value.status, value.body_bytes, value.body_hash), expected);
        assert_eq!(reply(Shape::Count, ":1\r\n").status, 204);

        let absent = "*3\r\n$-1\r\n$11\r\ngcache; hit\r\n:0\r\n";
        let absent = reply(Shape::ValueWithStatus, absent);
        assert_eq!(absent.status, 404);
        assert_eq!(absent.cache_status.unwrap(), "gcache; hit");

        let many = reply(Shape::Values(3), "*3\r\n$1\r\na\r\n$-1\r\n$0\r\n\r\n");
        let expected = [
            Digest::from_body(Some(b"a")),
            Digest::Absent,
            Digest::from_body(Some(b"")),
        ];
        assert_eq!((many.status, &many.values[..]), (200, &expected[..]));
    }

    #[test]
    fn an_error_has_a_status_and_a_printable_name_without_details() {
        for (text, status, name) in [
            ("ERR no-such-group: \"x\"", 400, "ERR no-such-group"),
            ("ERR unknown command 'X'", 400, "ERR unknown command"),
            ("ERR \x1b[2J", 400, "ERR [2J"),
            ("NOAUTH no-token: x", 401, "NOAUTH no-token"),
            ("NOPERM not-allowed: x", 403, "NOPERM not-allowed"),
            ("ERR bad-statement: x", 502, "ERR bad-statement"),
            ("ERR overloaded: x", 503, "ERR overloaded"),
            ("TRYAGAIN isolated: x", 503, "TRYAGAIN isolated"),
            ("TRYAGAIN deadline: x", 504, "TRYAGAIN deadline"),
        ] {
            let error = reply(Shape::Values(2), &format!("-{text}\r\n"));
            assert_eq!((error.status, error.error.as_deref()), (status, Some(name)));
        }
    }

    #[test]
    fn other_protocols_shapes_and_oversized_lengths_are_malformed() {
        for (shape, input) in [
            (Shape::Status, "HTTP/1.1 400 Bad Request\r\n"),
            (Shape::Status, &"+".repeat(MAX_LINE_BYTES)),
            (Shape::Value, ":1\r\n"),
            (Shape::Value, "$1\r\nabc"),
            (Shape::Value, "$-2\r\n"),
            (Shape::Value, "$18446744073709551615\r\n"),
            (Shape::Values(2), "*1\r\n"),
            (Shape::Values(1), "*1\r\n*1\r\n"),
            (Shape::Values(1), "*1\r\n-ERR x\r\n"),
        ] {
            assert_eq!(decode(shape, input), Err(Malformed), "{input:.40}");
        }
    }
}
