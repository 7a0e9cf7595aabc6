//! Splits a connection's bytes into requests: flat arrays of bulk strings, or inline commands. Pure.
//!
//! The parser does not recurse, allocates only for bytes that have arrived, and resumes where it stopped, so its result
//! and its cost do not depend on how the input is split.

use std::ops::Range;

use super::inline;

/// The maximum length of an inline command, as in Redis.
const INLINE_MAX_BYTES: usize = 64 << 10;

/// The size of an empty bulk string.
const BULK_MIN_BYTES: usize = "$0\r\n\r\n".len();

/// The maximum number of digits in a length prefix. Any such number fits in an `i64`.
const DIGITS_MAX: usize = 18;

/// Parser buffers with more elements are released after their request.
const RETAINED_MAX: usize = 256;

/// Why the input cannot be read any further. Errors that Redis also has keep its wording.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum ProtocolError {
    #[error("invalid multibulk length")]
    ArrayLength,
    #[error("invalid bulk length")]
    BulkLength,
    #[error("expected '$', got '{}'", .0.escape_ascii())]
    NotBulk(u8),
    #[error("expected CRLF after a bulk string")]
    Unterminated,
    #[error("unbalanced quotes in request")]
    Quotes,
    #[error("too big inline request")]
    InlineTooLarge,
    #[error("the command exceeds {0} bytes")]
    TooLarge(usize),
    #[error("not a RESP request; check the port and the client's TLS setting")]
    Binary,
    #[error("this port serves the Redis protocol, not HTTP")]
    Http,
}

/// The arguments of a request, starting with the command's name.
#[derive(Clone, Copy, Debug)]
pub(super) struct Args<'a> {
    data: &'a [u8],
    spans: &'a [Range<usize>],
}

impl<'a> Args<'a> {
    pub(super) fn len(self) -> usize {
        self.spans.len()
    }

    pub(super) fn is_empty(self) -> bool {
        self.spans.is_empty()
    }

    pub(super) fn iter(self) -> impl Iterator<Item = &'a [u8]> {
        self.spans.iter().map(|span| &self.data[span.clone()])
    }

    /// Returns the argument at `index`, or an empty one if there is none.
    pub(super) fn at(self, index: usize) -> &'a [u8] {
        let span = self.spans.get(index);
        span.map_or(&[], |span| &self.data[span.clone()])
    }

    /// Returns the arguments in `range`, which must exist.
    pub(super) fn slice(self, range: Range<usize>) -> Self {
        let spans = &self.spans[range];
        Self { spans, ..self }
    }

    /// Returns all arguments but the first, which must exist.
    pub(super) fn rest(self) -> Self {
        self.slice(1..self.len())
    }
}

/// A complete request. A blank line and an empty array have no arguments, and get no reply.
#[derive(Debug)]
pub(super) struct Frame<'a> {
    pub(super) args: Args<'a>,
    /// The number of input bytes that the request occupies.
    pub(super) len: usize,
}

/// The state of one connection's current request.
#[derive(Debug, Default)]
pub(super) struct Parser {
    /// The bytes of the request that have been parsed; 0 between requests.
    offset: usize,
    /// The elements of the array that are still missing.
    missing: usize,
    spans: Vec<Range<usize>>,
    /// The unescaped words of an inline command.
    words: Vec<u8>,
}

impl Parser {
    /// Parses the request at the start of `input`, which may occupy at most `max_bytes`.
    ///
    /// After `None`, call it again with more bytes appended to the same input. After a frame, remove that frame from
    /// the input.
    ///
    /// # Errors
    /// The input is malformed or too large. The parser must not be used again without a [reset](Self::reset).
    #[inline]
    pub(super) fn parse<'a>(
        &'a mut self,
        input: &'a [u8],
        max_bytes: usize,
    ) -> Result<Option<Frame<'a>>, ProtocolError> {
        if self.offset == 0 {
            self.spans.clear();
            self.words.clear();
            if self.spans.capacity().max(self.words.capacity()) > RETAINED_MAX {
                self.spans.shrink_to(RETAINED_MAX);
                self.words.shrink_to(RETAINED_MAX);
            }
        }
        let data = match input.first() {
            Some(b'*') if self.array(input, max_bytes)? => input,
            None | Some(b'*') => return Ok(None),
            Some(_) if self.inline(input, max_bytes)? => &self.words,
            Some(_) => return Ok(None),
        };
        let spans = &self.spans;
        Ok(Some(Frame {
            args: Args { data, spans },
            len: std::mem::take(&mut self.offset),
        }))
    }

    /// Discards an incomplete or malformed request.
    pub(super) fn reset(&mut self) {
        self.offset = 0;
    }

    /// Returns whether the array is complete.
    fn array(&mut self, input: &[u8], max_bytes: usize) -> Result<bool, ProtocolError> {
        if self.offset == 0 {
            let Some((count, end)) = length(input, 1, ProtocolError::ArrayLength)? else {
                return Ok(false);
            };
            self.missing = usize::try_from(count).unwrap_or(0);
            self.offset = end;
        }
        while self.missing > 0 {
            let min_bytes = self.missing.saturating_mul(BULK_MIN_BYTES);
            if self.offset.saturating_add(min_bytes) > max_bytes {
                return Err(ProtocolError::TooLarge(max_bytes));
            }
            let Some(span) = bulk(input, self.offset, max_bytes)? else {
                return Ok(false);
            };
            self.offset = span.end + 2;
            self.missing -= 1;
            self.spans.push(span);
        }
        Ok(true)
    }

    /// Returns whether the line is complete.
    #[cold]
    fn inline(&mut self, input: &[u8], max_bytes: usize) -> Result<bool, ProtocolError> {
        // A TLS or PostgreSQL handshake may contain no line ending, and its client would wait for a timeout.
        if !input[0].is_ascii_graphic() && !input[0].is_ascii_whitespace() {
            return Err(ProtocolError::Binary);
        }
        let max_bytes = max_bytes.min(INLINE_MAX_BYTES);
        let input = &input[..input.len().min(max_bytes)];
        let mut unscanned = input.iter().skip(self.offset);
        let Some(found) = unscanned.position(|&byte| byte == b'\n') else {
            self.offset = input.len();
            if input.len() == max_bytes {
                return Err(ProtocolError::InlineTooLarge);
            }
            return Ok(false);
        };
        self.offset += found + 1;
        inline::split(&input[..self.offset], &mut self.words, &mut self.spans)
            .ok_or(ProtocolError::Quotes)?;
        let (data, spans) = (&self.words, &self.spans);
        if is_http(Args { data, spans }) {
            return Err(ProtocolError::Http);
        }
        Ok(true)
    }
}

/// Whether an inline command is a line of an HTTP request, whose body a web page could fill with commands.
fn is_http(args: Args<'_>) -> bool {
    let name = args.at(0);
    name.eq_ignore_ascii_case(b"POST")
        || name.eq_ignore_ascii_case(b"Host:")
        || args.len() == 3 && matches!(args.at(2), b"HTTP/1.0" | b"HTTP/1.1" | b"HTTP/2.0")
}

/// Returns the position of the contents of the bulk string at `start`, once it is complete.
#[inline]
fn bulk(
    input: &[u8],
    start: usize,
    max_bytes: usize,
) -> Result<Option<Range<usize>>, ProtocolError> {
    match input.get(start) {
        Some(b'$') => {}
        Some(&other) => return Err(ProtocolError::NotBulk(other)),
        None => return Ok(None),
    }
    let Some((len, start)) = length(input, start + 1, ProtocolError::BulkLength)? else {
        return Ok(None);
    };
    let len = usize::try_from(len).map_err(|_| ProtocolError::BulkLength)?;
    let end = start + len;
    if end + 2 > max_bytes {
        return Err(ProtocolError::TooLarge(max_bytes));
    }
    match input.get(end..end + 2) {
        Some(b"\r\n") => Ok(Some(start..end)),
        Some(_) => Err(ProtocolError::Unterminated),
        None => Ok(None),
    }
}

/// Reads the decimal number and CRLF at `start`, and returns the number and the position after them.
#[inline]
fn length(
    input: &[u8],
    start: usize,
    invalid: ProtocolError,
) -> Result<Option<(i64, usize)>, ProtocolError> {
    let digit = |byte: u8| i64::from(byte - b'0');
    match *input.get(start..).unwrap_or_default() {
        [ones @ b'0'..=b'9', b'\r', b'\n', ..] => Ok(Some((digit(ones), start + 3))),
        [tens @ b'1'..=b'9', ones @ b'0'..=b'9', b'\r', b'\n', ..] => {
            Ok(Some((10 * digit(tens) + digit(ones), start + 4)))
        }
        _ => any_length(input, start, invalid),
    }
}

/// As [`length`], without its shortcut for one or two digits.
#[inline(never)]
fn any_length(
    input: &[u8],
    start: usize,
    invalid: ProtocolError,
) -> Result<Option<(i64, usize)>, ProtocolError> {
    let is_negative = input.get(start) == Some(&b'-');
    let first = start + usize::from(is_negative);
    let (mut number, mut end) = (0, first);
    while let Some(digit @ b'0'..=b'9') = input.get(end) {
        let has_leading_zero = number == 0 && (end > first || is_negative && *digit == b'0');
        if has_leading_zero || end - first == DIGITS_MAX {
            return Err(invalid);
        }
        number = number * 10 + i64::from(digit - b'0');
        end += 1;
    }
    match &input[end..] {
        [] => Ok(None),
        _ if end == first => Err(invalid),
        [b'\r'] => Ok(None),
        [b'\r', b'\n', ..] => Ok(Some((if is_negative { -number } else { number }, end + 2))),
        _ => Err(invalid),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn first(input: &[u8], max_bytes: usize) -> Result<Option<Vec<Vec<u8>>>, ProtocolError> {
        let mut parser = Parser::default();
        let frame = parser.parse(input, max_bytes)?;
        Ok(frame.map(|frame| frame.args.iter().map(<[u8]>::to_vec).collect()))
    }

    #[test]
    fn both_forms_give_the_same_arguments() {
        let expected = vec![b"GET".to_vec(), b"a:\r\n\0".to_vec(), Vec::new()];
        for input in [
            &b"*3\r\n$3\r\nGET\r\n$5\r\na:\r\n\0\r\n$0\r\n\r\nPING"[..],
            b" GET\t\"a:\\r\\n\\x00\" ''\r\nPING",
        ] {
            assert_eq!(first(input, 100), Ok(Some(expected.clone())));
        }
        for blank in ["\r\n", "\n", "*0\r\n", "*-1\r\n"] {
            assert_eq!(first(blank.as_bytes(), 100), Ok(Some(Vec::new())));
        }
    }

    #[test]
    fn malformed_input_is_refused_without_waiting_for_more() {
        for (input, error) in [
            ("*x", ProtocolError::ArrayLength),
            ("*\r", ProtocolError::ArrayLength),
            ("*01", ProtocolError::ArrayLength),
            ("*1\n", ProtocolError::ArrayLength),
            ("*1234567890123456789", ProtocolError::ArrayLength),
            ("*1\r\n*", ProtocolError::NotBulk(b'*')),
            ("*1\r\n$-1\r\n", ProtocolError::BulkLength),
            ("*1\r\n$-0", ProtocolError::BulkLength),
            ("*1\r\n$+1", ProtocolError::BulkLength),
            ("*1\r\n$1\r\nabc", ProtocolError::Unterminated),
            ("*999999999999999999\r\n", ProtocolError::TooLarge(32)),
            ("*1\r\n$2147483647\r\n", ProtocolError::TooLarge(32)),
            ("GET \"a\n", ProtocolError::Quotes),
            (&"a".repeat(32), ProtocolError::InlineTooLarge),
            ("\x16", ProtocolError::Binary),
            ("post /\r\n", ProtocolError::Http),
            ("Host: a\r\n", ProtocolError::Http),
            ("GET /v1/a/b HTTP/1.1\r\n", ProtocolError::Http),
        ] {
            assert_eq!(first(input.as_bytes(), 32), Err(error), "{input:?}");
        }
    }

    #[test]
    fn the_limit_includes_the_framing() {
        let input = b"*1\r\n$4\r\nPING\r\n";
        assert!(first(input, input.len()).unwrap().is_some());
        assert!(first(input, input.len() - 1).is_err());
    }
}
