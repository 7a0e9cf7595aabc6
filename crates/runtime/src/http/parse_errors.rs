//! A connection wrapper that adds explanations to hyper's parse errors. By itself, hyper sends an empty response to a
//! malformed request, and nothing to an HTTP/2 client.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf, Bytes, BytesMut};
use http::{StatusCode, header};
use http_body_util::Full;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::Reply;

/// The HTTP/2 client preface (RFC 9113, 3.4).
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// The server preface (empty SETTINGS), then GOAWAY with `HTTP_1_1_REQUIRED`, which lets the client retry over HTTP/1.1
/// (RFC 9113, 6.5, 6.8 and 7).
const HTTP_1_1_REQUIRED: &[u8] = &[
    0, 0, 0, 4, 0, 0, 0, 0, 0, // SETTINGS
    0, 0, 8, 7, 0, 0, 0, 0, 0, // GOAWAY, eight bytes long
    0, 0, 0, 0, 0, 0, 0, 0x0d, // last stream ID and error code
];

/// Upper bound on the size of hyper's built-in error responses.
const MAX_BUILTIN_RESPONSE_BYTES: usize = 512;

/// A connection that replaces hyper's built-in error responses with those returned by `error_response`.
pub(super) struct ParseErrorStream<T, R> {
    inner: T,
    error_response: R,
    /// Number of HTTP/2 preface bytes matched so far. `None` once matching has ended.
    preface: Option<usize>,
    /// Whether all output has been flushed, so that the next write starts a response.
    is_response_start: bool,
    /// The unsent part of the replacement response.
    replacement: Bytes,
}

impl<T, R: Fn(StatusCode) -> Reply> ParseErrorStream<T, R> {
    pub(super) fn new(inner: T, error_response: R) -> Self {
        Self {
            inner,
            error_response,
            preface: Some(0),
            is_response_start: true,
            replacement: Bytes::new(),
        }
    }

    /// If `buf` is a built-in error response, queues its replacement and returns true.
    fn intercept(&mut self, buf: &[u8]) -> bool {
        // A cached value may look like an error response, but it is always preceded by its own headers.
        let is_response_start = std::mem::replace(&mut self.is_response_start, false);
        let Some(status) = builtin_error_status(buf).filter(|_| is_response_start) else {
            return false;
        };
        self.replacement = serialize(&(self.error_response)(status));
        true
    }
}

/// Returns the status if `buf` is a built-in error response of hyper. Unlike ours, those have no content type.
fn builtin_error_status(buf: &[u8]) -> Option<StatusCode> {
    let rest = buf.strip_prefix(b"HTTP/1.1 4")?;
    if buf.len() > MAX_BUILTIN_RESPONSE_BYTES {
        return None;
    }
    let head = buf.strip_suffix(b"\r\n\r\n")?.to_ascii_lowercase();
    let has = |name: &[u8]| head.windows(name.len()).any(|part| part == name);
    let is_bare = has(b"\r\ncontent-length: 0") && !has(b"\r\ncontent-type:");
    let last = rest.get(..2).filter(|_| is_bare)?;
    StatusCode::from_bytes(&[b'4', last[0], last[1]]).ok()
}

/// Serializes a response, with `Connection: close`.
fn serialize(reply: &Reply) -> Bytes {
    let body = body(reply.body());
    let mut text = BytesMut::new();
    text.extend_from_slice(format!("HTTP/1.1 {}\r\n", reply.status()).as_bytes());
    for (name, value) in reply.headers() {
        if name != header::CONNECTION {
            text.extend_from_slice(name.as_str().as_bytes());
            text.extend_from_slice(b": ");
            text.extend_from_slice(value.as_bytes());
            text.extend_from_slice(b"\r\n");
        }
    }
    let end = format!(
        "content-length: {}\r\nconnection: close\r\n\r\n",
        body.len()
    );
    text.extend_from_slice(end.as_bytes());
    text.extend_from_slice(&body);
    text.freeze()
}

fn body(full: &Full<Bytes>) -> Bytes {
    use http_body_util::BodyExt;
    use std::future::Future;

    let collected = std::pin::pin!(full.clone().collect());
    match collected.poll(&mut Context::from_waker(std::task::Waker::noop())) {
        Poll::Ready(Ok(body)) => body.to_bytes(),
        // Unreachable: the body is in memory.
        Poll::Pending => Bytes::new(),
    }
}

impl<T: AsyncWrite + Unpin, R> ParseErrorStream<T, R> {
    fn poll_replacement(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.replacement.is_empty() {
            let sent = ready!(Pin::new(&mut self.inner).poll_write(cx, &self.replacement))?;
            if sent == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.replacement.advance(sent);
        }
        Poll::Ready(Ok(()))
    }
}

impl<T, R> AsyncRead for ParseErrorStream<T, R>
where
    T: AsyncRead + AsyncWrite + Unpin,
    R: Fn(StatusCode) -> Reply + Unpin,
{
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        let read = Pin::new(&mut self.inner).poll_read(cx, buf);
        let new = &buf.filled()[before..];
        if let Some(matched) = self.preface {
            let rest = &PREFACE[matched..];
            let compared = rest.len().min(new.len());
            self.preface = (new[..compared] == rest[..compared]).then_some(matched + compared);
            if self.preface == Some(PREFACE.len()) {
                self.preface = None;
                (self.error_response)(StatusCode::HTTP_VERSION_NOT_SUPPORTED);
                // hyper closes the connection next. The send buffer is still empty, so this small write fits.
                let _ = Pin::new(&mut self.inner).poll_write(cx, HTTP_1_1_REQUIRED);
                let _ = Pin::new(&mut self.inner).poll_flush(cx);
            }
        }
        read
    }
}

impl<T, R> AsyncWrite for ParseErrorStream<T, R>
where
    T: AsyncWrite + Unpin,
    R: Fn(StatusCode) -> Reply + Unpin,
{
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_replacement(cx))?;
        if self.intercept(buf) {
            Poll::Ready(Ok(buf.len()))
        } else {
            Pin::new(&mut self.inner).poll_write(cx, buf)
        }
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_replacement(cx))?;
        ready!(Pin::new(&mut self.inner).poll_flush(cx))?;
        self.is_response_start = true;
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_replacement(cx))?;
        Pin::new(&mut self.inner).poll_shutdown(cx)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_replacement(cx))?;
        match bufs {
            [only] if self.intercept(only) => Poll::Ready(Ok(only.len())),
            _ => {
                self.is_response_start = false;
                Pin::new(&mut self.inner).poll_write_vectored(cx, bufs)
            }
        }
    }

    fn is_write_vectored(&self) -> bool {
        self.inner.is_write_vectored()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn error_response(status: StatusCode) -> Reply {
        crate::http::text(status, "why")
    }

    #[tokio::test]
    async fn a_value_that_looks_like_a_parse_error_is_sent_unchanged() {
        use tokio::io::{AsyncReadExt, AsyncWriteExt};

        let bare = b"HTTP/1.1 400 Bad Request\r\ncontent-length: 0\r\n\r\n";
        let (mut client, server) = tokio::io::duplex(4096);
        let mut server = ParseErrorStream::new(server, error_response);
        // Simulate a partial write of only the headers.
        let head = b"HTTP/1.1 200 OK\r\ncontent-length: 47\r\n\r\n";
        server.write_all(head).await.unwrap();
        server.write_all(bare).await.unwrap();
        server.flush().await.unwrap();
        server.write_all(bare).await.unwrap();
        server.shutdown().await.unwrap();
        let mut sent = Vec::new();
        client.read_to_end(&mut sent).await.unwrap();
        let sent = String::from_utf8(sent).unwrap();
        let (value, error) = sent.split_at(head.len() + bare.len());
        assert!(
            value.ends_with(std::str::from_utf8(bare).unwrap()),
            "{sent}"
        );
        assert!(error.ends_with("\r\n\r\nwhy"), "{sent}");
    }

    #[tokio::test]
    async fn http_2_is_rejected_however_its_preface_arrives() {
        use tokio::io::{AsyncReadExt, AsyncWriteExt};

        let (mut client, server) = tokio::io::duplex(4096);
        let mut server = ParseErrorStream::new(server, error_response);
        let mut buf = [0; 64];
        for part in PREFACE.chunks(10) {
            client.write_all(part).await.unwrap();
            let _ = server.read(&mut buf).await.unwrap();
        }
        drop(server);
        let mut received = Vec::new();
        client.read_to_end(&mut received).await.unwrap();
        assert_eq!(received, HTTP_1_1_REQUIRED);
    }

    #[test]
    fn only_responses_generated_by_the_library_are_replaced() {
        let bare = b"HTTP/1.1 431 Request Header Fields Too Large\r\nconnection: close\r\ncontent-length: 0\r\n\r\n";
        let from_handler =
            b"HTTP/1.1 404 Not Found\r\ncontent-type: text/plain\r\ncontent-length: 0\r\n\r\n";
        let value = b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n";
        assert_eq!(
            builtin_error_status(bare).map(|status| status.as_u16()),
            Some(431)
        );
        assert_eq!(
            (
                builtin_error_status(from_handler),
                builtin_error_status(value)
            ),
            (None, None)
        );
        assert_eq!(builtin_error_status(b"HTTP/1.1 4"), None);
    }
}
