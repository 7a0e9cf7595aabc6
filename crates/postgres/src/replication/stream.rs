//! The streaming phase of a replication connection: reads changes, and sends status updates.

use std::io;
use std::time::Duration;

use bytes::{BufMut, BytesMut};
use futures_util::FutureExt;
use postgres_protocol::message::frontend;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{Instant, sleep, timeout_at};

use super::dedicated::REQUEST_TIMEOUT;
use super::error::{ChangeError, ChangeErrorKind, with_timeout};
use crate::pool::dial::replication::Transport;
use gcache_core::changes::pgoutput::Extractor;
use gcache_core::changes::{Event, Lsn};
use gcache_runtime::clock::unix_ms;

/// The read buffer size, which also limits the events per read.
const READ_BYTES: usize = 64 << 10;

/// The idle time after which a status update requests a reply. An idle server sends nothing otherwise.
const PING_AFTER: Duration = Duration::from_secs(1);

/// How long a requested reply may take. A WAL sender that skips a large transaction reads its input only every half of
/// `wal_sender_timeout`.
const REPLY_TIMEOUT: Duration = Duration::from_secs(30);

/// The PostgreSQL epoch, 1 January 2000.
const POSTGRES_EPOCH_UNIX_MS: u64 = 946_684_800_000;

/// The interval at which a stream that is catching up requests the server's position.
const CATCH_UP_INTERVAL: Duration = Duration::from_millis(50);

/// A message at the start of a stream.
#[derive(Clone, Copy, PartialEq, Eq)]
enum StartupMessage {
    /// The position up to which the server has read the WAL.
    Keepalive(Lsn),
    /// A change, or an oversized message. It stays in the input.
    Change,
    Other,
}

/// A running stream. Dropping it closes the connection, which drops its slot.
///
/// The stream sends no status updates on its own, so the server disconnects if the caller stalls for 30 s.
pub struct ReplicationStream {
    transport: Transport,
    extractor: Extractor,
    input: Box<[u8]>,
    /// The unsent remainder of a message, buffered so that a cancelled send does not corrupt the stream.
    output: BytesMut,
    /// Events from before the first call of `next`. None of them is a change.
    early_events: Vec<Event>,
    /// Input from before that call that the extractor has not seen, because it may lack its groups.
    early_input: BytesMut,
    is_reply_requested: bool,
    last_received: Instant,
    /// When the oldest unanswered request for a reply times out.
    reply_deadline: Option<Instant>,
}

impl ReplicationStream {
    /// Sends a `START_REPLICATION` command, and waits until the server accepts it. No change is extracted before
    /// [`next`](Self::next).
    pub(super) async fn start(
        transport: Transport,
        command: &str,
        extractor: Extractor,
    ) -> Result<Self, ChangeError> {
        let mut stream = Self {
            transport,
            extractor,
            input: vec![0; READ_BYTES].into(),
            output: BytesMut::new(),
            early_events: Vec::new(),
            early_input: BytesMut::new(),
            is_reply_requested: false,
            last_received: Instant::now(),
            reply_deadline: None,
        };
        frontend::query(command, &mut stream.output)
            .map_err(|error| ChangeError::from_io(&error))?;
        let handshake = async {
            stream.flush().await?;
            while !stream.extractor.is_started()
                && stream.read_early().await? != StartupMessage::Change
            {}
            Ok::<_, ChangeError>(())
        };
        with_timeout(REQUEST_TIMEOUT, "START_REPLICATION", handshake).await??;
        Ok(stream)
    }

    /// Waits until the server has decoded the WAL before `position` again, where the stream begins. It confirms nothing,
    /// so it cannot act as a synchronous standby. Call it once, and limit its duration; the stream survives that.
    pub(super) async fn catch_up(&mut self, position: Lsn) -> Result<(), ChangeError> {
        // The server sends one keepalive unrequested, after it has read its first record. That keepalive, and the reply to
        // any request before it, report the slot's own position instead of the progress.
        if self.next_keepalive().await?.is_none() {
            return Ok(());
        }
        loop {
            self.send_status(Lsn(0), true).await?;
            match self.next_keepalive().await? {
                Some(decoded) if decoded < position => sleep(CATCH_UP_INTERVAL).await,
                _ => return Ok(()),
            }
        }
    }

    /// Returns the position in the next keepalive, or `None` if a change comes first. Cancel-safe.
    async fn next_keepalive(&mut self) -> Result<Option<Lsn>, ChangeError> {
        loop {
            match self.read_early().await? {
                StartupMessage::Change => return Ok(None),
                StartupMessage::Keepalive(decoded) => return Ok(Some(decoded)),
                StartupMessage::Other => {}
            }
        }
    }

    /// Passes one message to the extractor, unless the next one is a change. Cancel-safe.
    async fn read_early(&mut self) -> Result<StartupMessage, ChangeError> {
        loop {
            if let [tag, a, b, c, d, ref body @ ..] = self.early_input[..] {
                let length = 1 + u32::from_be_bytes([a, b, c, d]) as usize;
                let kind = body.first().filter(|_| tag == b'd');
                if kind == Some(&b'w') || length > READ_BYTES {
                    return Ok(StartupMessage::Change);
                }
                if length <= self.early_input.len() {
                    let position = body
                        .get(1..)
                        .and_then(<[u8]>::first_chunk)
                        .filter(|_| kind == Some(&b'k'));
                    let early = position.map_or(StartupMessage::Other, |it| {
                        StartupMessage::Keepalive(Lsn(u64::from_be_bytes(*it)))
                    });
                    let message = self.early_input.split_to(length);
                    self.extractor.feed(&message, &mut self.early_events)?;
                    return Ok(early);
                }
            }
            let length = self.receive().await?;
            self.early_input.extend_from_slice(&self.input[..length]);
        }
    }

    /// The extractor, for changing its groups.
    pub fn extractor(&mut self) -> &mut Extractor {
        &mut self.extractor
    }

    /// Reads once and appends the resulting events, which may be none. Cancel-safe.
    ///
    /// # Errors
    /// The stream has ended, or the server has not replied to a status update for 30 s.
    pub async fn next(&mut self, events: &mut Vec<Event>) -> Result<(), ChangeError> {
        if self.early_events.is_empty() && self.early_input.is_empty() {
            let length = self.receive().await?;
            self.extractor.feed(&self.input[..length], events)?;
        } else {
            events.append(&mut self.early_events);
            self.extractor
                .feed(&std::mem::take(&mut self.early_input), events)?;
        }
        self.is_reply_requested |= self.extractor.take_reply_request();
        Ok(())
    }

    /// Whether the server waits for a status update. It sends no further keepalive until it has one.
    pub fn is_reply_requested(&self) -> bool {
        self.is_reply_requested
    }

    /// Reports that everything before `confirmed` is processed, which lets the server remove its WAL. Zero confirms
    /// nothing. `wants_keepalive` requests the server's position. Cancel-safe.
    pub async fn send_status(
        &mut self,
        confirmed: Lsn,
        wants_keepalive: bool,
    ) -> Result<(), ChangeError> {
        let wants_keepalive = wants_keepalive || self.last_received.elapsed() >= PING_AFTER;
        let send = async {
            self.flush().await?;
            put_status(&mut self.output, confirmed, wants_keepalive);
            self.is_reply_requested = false;
            if wants_keepalive {
                self.reply_deadline
                    .get_or_insert_with(|| Instant::now() + REPLY_TIMEOUT);
            }
            self.flush().await
        };
        with_timeout(REQUEST_TIMEOUT, "a replication status update", send).await?
    }

    /// Reads into `input`, and returns the length.
    async fn receive(&mut self) -> Result<usize, ChangeError> {
        let read = self.transport.read(&mut self.input);
        let read = match self.reply_deadline {
            None => read.await,
            Some(deadline) => timeout_at(deadline, read).await.map_err(|_| {
                let message = format!("the replication stream was silent for {REPLY_TIMEOUT:?}");
                ChangeErrorKind::Unavailable.with(message)
            })?,
        };
        let length = read.map_err(|error| ChangeError::from_io(&error))?;
        if length == 0 {
            return Err(ChangeError::from_io(&io::ErrorKind::UnexpectedEof.into()));
        }
        self.last_received = Instant::now();
        self.reply_deadline = None;
        Ok(length)
    }

    async fn flush(&mut self) -> Result<(), ChangeError> {
        let write = async {
            self.transport.write_all_buf(&mut self.output).await?;
            self.transport.flush().await
        };
        write.await.map_err(|error| ChangeError::from_io(&error))
    }
}

impl Drop for ReplicationStream {
    /// Sends Terminate if that does not block, so that the server does not log a lost connection.
    fn drop(&mut self) {
        frontend::terminate(&mut self.output);
        let _sent = self.flush().now_or_never();
    }
}

/// Appends a standby status update.
fn put_status(output: &mut BytesMut, confirmed: Lsn, wants_reply: bool) {
    const LENGTH: u32 = 4 + 1 + 4 * 8 + 1;
    output.put_u8(b'd');
    output.put_u32(LENGTH);
    output.put_u8(b'r');
    // The written, flushed and applied positions.
    for _ in 0..3 {
        output.put_u64(confirmed.0);
    }
    output.put_u64(unix_ms().saturating_sub(POSTGRES_EPOCH_UNIX_MS) * 1000);
    output.put_u8(wants_reply.into());
}

#[cfg(test)]
mod tests {
    use tokio::io::duplex;
    use tokio::time::timeout;

    use super::*;
    use crate::pool::dial::replication::mock_transport;

    const POSITION: u64 = 900;

    fn keepalive(position: u64) -> Vec<u8> {
        [&b"d\0\0\0\x16k"[..], &position.to_be_bytes(), &[0; 9]].concat()
    }

    #[tokio::test]
    async fn a_slow_start_of_the_server_is_not_mistaken_for_having_caught_up() {
        let (client, mut server) = duplex(1_024);
        server.write_all(b"W\0\0\0\x07\0\0\0").await.unwrap();
        let transport = mock_transport(client).await;
        let start = ReplicationStream::start(transport, "", Extractor::new());
        let mut stream = start.await.unwrap();
        server.read_exact(&mut [0; 6]).await.unwrap();
        let (mut status, mut reported) = ([0; 39], Vec::new());
        let serve = async {
            let early = timeout(CATCH_UP_INTERVAL, server.read_exact(&mut status));
            let replies = usize::from(early.await.is_ok());
            let initial = keepalive(POSITION).repeat(1 + replies);
            server.write_all(&initial).await.unwrap();
            for progress in [100, 500, POSITION] {
                server.read_exact(&mut status).await.unwrap();
                reported.push(progress);
                server.write_all(&keepalive(progress)).await.unwrap();
            }
            std::future::pending().await
        };
        tokio::select! {
            result = stream.catch_up(Lsn(POSITION)) => result.unwrap(),
            () = serve => {}
        }
        assert_eq!(reported, [100, 500, POSITION]);
    }
}
