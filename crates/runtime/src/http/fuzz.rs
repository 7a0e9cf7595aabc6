//! Fuzz property for the connection wrappers: the output does not depend on how the bytes are split.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::FutureExt;
use tokio::io::{AsyncReadExt, AsyncWrite, AsyncWriteExt, join};

use super::parse_errors::ParseErrorStream;
use super::timeouts::{TimeoutStream, Timeouts};
use gcache_types::property::{Property, take};

/// Fuzz properties of the stream wrappers for timeouts and parse errors.
pub const PROPERTIES: &[Property] = &[Property {
    name: "stream",
    check: stream,
    seeds: || {
        let streams: [&[u8]; 3] = [
            b"GET /v1/scores/Tom HTTP/1.1\r\nhost: a\r\n\r\n",
            PREFACE,
            BUILTIN_ERROR,
        ];
        let seeds = [[0, 0], [9, 4], [254, 254]]
            .iter()
            .flat_map(|sizes| streams.map(|bytes| [&sizes[..], bytes].concat()));
        seeds.collect()
    },
    tokens: "PRI HTTP/1.1 \r\n \r\n\r\n content-length: content-type:",
}];

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// hyper's response to a request that it cannot parse.
const BUILTIN_ERROR: &[u8] = b"HTTP/1.1 400 Bad Request\r\ncontent-length: 0\r\n\r\n";

const HEAD: &[u8] = b"HTTP/1.1 200 OK\r\ncontent-type: text/plain\r\n\r\n";

/// A socket's sending side that accepts at most `limit` bytes in each write.
struct ShortWriter<'a> {
    written: &'a mut Vec<u8>,
    limit: usize,
}

impl AsyncWrite for ShortWriter<'_> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let count = bytes.len().min(self.limit);
        self.written.extend_from_slice(&bytes[..count]);
        Poll::Ready(Ok(count))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

/// The input is the sizes of reads and writes, then the client's bytes.
fn stream(mut input: &[u8]) {
    let read_bytes = take::<1>(&mut input) as usize + 1;
    let mut write_bytes = take::<1>(&mut input) as usize + 1;
    if input.starts_with(PREFACE) {
        // GOAWAY is one write, to a socket whose buffer is empty.
        write_bytes = usize::MAX;
    }
    let written = exchange(input, read_bytes, write_bytes);
    assert_eq!(written, exchange(input, input.len() + 1, usize::MAX));
    let response = [HEAD, input, b"HTTP/1.1 400"].concat();
    assert_eq!(written.starts_with(&response), !input.starts_with(PREFACE));
    assert!(written.ends_with(b"\r\n\r\nreason"));
}

/// Reads `input`, sends it back as a body and then refuses a request. Returns what the client receives.
fn exchange(input: &[u8], read_bytes: usize, write_bytes: usize) -> Vec<u8> {
    let mut written = Vec::new();
    let writer = ShortWriter {
        written: &mut written,
        limit: write_bytes,
    };
    let hour = Duration::from_hours(1);
    let timeouts = Timeouts {
        idle: hour,
        head: hour,
        write: hour,
    };
    let (socket, _) = TimeoutStream::new(join(input, writer), timeouts);
    let mut socket = ParseErrorStream::new(socket, |status| super::text(status, "reason"));
    let run = async move {
        let (mut read, mut buffer) = (Vec::new(), vec![0; read_bytes]);
        while let count @ 1.. = socket.read(&mut buffer).await? {
            read.extend_from_slice(&buffer[..count]);
        }
        socket.write_all(HEAD).await?;
        socket.write_all(&read).await?;
        socket.flush().await?;
        socket.write_all(BUILTIN_ERROR).await?;
        socket.shutdown().await
    };
    assert!(matches!(run.now_or_never(), Some(Ok(()))));
    written
}
