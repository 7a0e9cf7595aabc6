//! A transport that counts and times every statement of a connection, by following the protocol's message headers.

use std::collections::VecDeque;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Instant;
use tokio_postgres::tls::{ChannelBinding, TlsStream};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::replication::Transport;
use crate::timelines::Meter;

/// The server answers each of these two with `READY_FOR_QUERY`.
const QUERY: u8 = b'Q';
const SYNC: u8 = b'S';
const READY_FOR_QUERY: u8 = b'Z';
const COMMAND_COMPLETE: u8 = b'C';

/// The position in one direction's messages.
#[derive(Default)]
struct Framing {
    header: Vec<u8>,
    remaining_bytes: usize,
}

impl Framing {
    /// Consumes `bytes` through the next header, and returns its message type.
    fn next_type(&mut self, bytes: &mut &[u8]) -> Option<u8> {
        let skipped = self.remaining_bytes.min(bytes.len());
        self.remaining_bytes -= skipped;
        *bytes = &bytes[skipped..];
        loop {
            self.header.push(*bytes.split_off_first()?);
            if let [kind, a, b, c, d] = self.header[..] {
                // The length includes itself.
                self.remaining_bytes = u32::from_be_bytes([a, b, c, d]).saturating_sub(4) as usize;
                self.header.clear();
                return Some(kind);
            }
        }
    }
}

/// The requests since the connection was last idle. Responses can arrive together, so only their sum is known.
#[derive(Default)]
struct Exchange {
    hash: u64,
    statements: u64,
    work: Duration,
}

pub(super) struct Metered {
    transport: Transport,
    meter: Meter,
    sent: Framing,
    received: Framing,
    /// When each of the driver's pending requests was sent.
    pending: VecDeque<Instant>,
    /// When the last response ended. `None` during the login, whose first message has no type.
    ready_at: Option<Instant>,
    /// The time of the fastest request.
    round_trip: Duration,
    exchange: Exchange,
}

impl Metered {
    /// `transport` must not have sent its startup message.
    pub(super) fn new(transport: Transport, meter: Meter) -> Self {
        Self {
            transport,
            meter,
            sent: Framing::default(),
            received: Framing::default(),
            pending: VecDeque::new(),
            ready_at: None,
            round_trip: Duration::MAX,
            exchange: Exchange::default(),
        }
    }

    fn finish_request(&mut self, now: Instant) {
        let (Some(previous), Some(sent_at)) =
            (self.ready_at.replace(now), self.pending.pop_front())
        else {
            return;
        };
        self.round_trip = self.round_trip.min(now - sent_at);
        // A pipelined request waits for its predecessor.
        self.exchange.work += now - previous.max(sent_at + self.round_trip);
        if self.pending.is_empty() {
            let done = std::mem::take(&mut self.exchange);
            let elapsed = self.round_trip + done.work;
            self.meter.add_own(done.hash, done.statements, elapsed);
        }
    }
}

impl TlsStream for Metered {
    fn channel_binding(&self) -> ChannelBinding {
        self.transport.channel_binding()
    }
}

impl AsyncRead for Metered {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let start = buffer.filled().len();
        ready!(Pin::new(&mut self.transport).poll_read(context, buffer))?;
        let mut bytes = &buffer.filled()[start..];
        while let Some(kind) = self.received.next_type(&mut bytes) {
            match kind {
                COMMAND_COMPLETE => self.exchange.statements += 1,
                READY_FOR_QUERY => self.finish_request(Instant::now()),
                _ => {}
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Metered {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        // A local server can answer before the write returns.
        let sent_at = Instant::now();
        let written = ready!(Pin::new(&mut self.transport).poll_write(context, bytes))?;
        if self.ready_at.is_some() {
            let mut bytes = &bytes[..written];
            self.exchange.hash = xxh3_64_with_seed(bytes, self.exchange.hash);
            while let Some(kind) = self.sent.next_type(&mut bytes) {
                if matches!(kind, QUERY | SYNC) {
                    self.pending.push_back(sent_at);
                }
            }
        }
        Poll::Ready(Ok(written))
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.transport).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.transport).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};
    use tokio::time::advance;

    use super::*;
    use crate::pool::dial::replication::mock_transport;

    #[tokio::test(start_paused = true)]
    async fn pipelined_statements_are_counted_and_give_the_round_trip() {
        const RESULT: &str = "D\0\0\0\x06CZC\0\0\0\x05\0Z\0\0\0\x05I";
        let ((near, mut server), meter) = (duplex(1_024), Meter::new());
        let mut client = Metered::new(mock_transport(near).await, meter.clone());
        for (request, wait_ms, response) in [
            ("\0\0\0\x08SQSQ", 500, "Z\0\0\0\x05I"),
            ("Q\0\0\0\x06S\0", 20, RESULT),
            ("", 1_000, ""),
            ("E\0\0\0\x04S\0\0\0\x04Q\0\0\0\x05\0", 23, RESULT),
            ("", 4, RESULT),
        ] {
            client.write_all(request.as_bytes()).await.unwrap();
            advance(Duration::from_millis(wait_ms)).await;
            server.write_all(response.as_bytes()).await.unwrap();
            for byte in response.bytes() {
                assert_eq!(client.read_u8().await.unwrap(), byte);
            }
        }
        assert_eq!(meter.own_queries(1), 3);
        assert_eq!(meter.round_trip(), Duration::from_micros(19_900));
    }
}
