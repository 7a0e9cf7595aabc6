//! Idle, header and write timeouts for HTTP connections.
//!
//! hyper has one timer for both the idle time and the headers, and none for writes, so this wrapper implements all
//! three. Any bytes between requests, such as the rest of an unread body, start the shorter header timeout.
//!
//! A busy connection sets no timer, and reads the clock once per request: see `timer`.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep_until};

use super::timer::LazyTimer;

/// Counts the starts and ends of a connection's requests. The value is odd while a request is being handled.
#[derive(Clone, Debug, Default)]
pub(super) struct RequestCounter(Arc<AtomicU64>);

impl RequestCounter {
    /// Marks the start or end of a request.
    pub(super) fn next(&self) {
        // The connection's task is the only writer.
        self.0.store(self.now() + 1, Ordering::Relaxed);
    }

    fn now(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// The timeouts of one connection.
#[derive(Clone, Copy, Debug)]
pub(super) struct Timeouts {
    /// From the accept or the end of a request until the first byte of the next request.
    pub(super) idle: Duration,
    /// From a request's first byte until it reaches its handler.
    pub(super) head: Duration,
    /// Maximum time that a write may stay blocked.
    pub(super) write: Duration,
}

/// A connection whose I/O fails when a timeout expires.
pub(super) struct TimeoutStream<T> {
    inner: T,
    requests: RequestCounter,
    timeouts: Timeouts,
    wait: RequestWait,
    read: LazyTimer,
    /// Runs while a write is blocked.
    write: Option<Timer>,
}

/// The state of waiting for the next request.
struct RequestWait {
    /// The even value of the request counter that precedes the request.
    sequence: u64,
    /// Whether a byte of the request has arrived.
    has_started: bool,
    /// The end of the idle timeout, or of the header timeout if the request has begun. It is computed on first use,
    /// because most headers arrive in one read and never need it.
    deadline: Option<Instant>,
}

impl RequestWait {
    fn new(sequence: u64, has_started: bool) -> Self {
        Self {
            sequence,
            has_started,
            deadline: None,
        }
    }

    fn deadline(&mut self, timeouts: &Timeouts) -> Instant {
        let timeout = if self.has_started {
            timeouts.head
        } else {
            timeouts.idle
        };
        *self
            .deadline
            .get_or_insert_with(|| Instant::now() + timeout)
    }
}

type Timer = Pin<Box<Sleep>>;

fn timer(after: Duration) -> Timer {
    Box::pin(sleep_until(Instant::now() + after))
}

fn timed_out(message: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, message)
}

impl<T> TimeoutStream<T> {
    pub(super) fn new(inner: T, timeouts: Timeouts) -> (Self, RequestCounter) {
        let requests = RequestCounter::default();
        let stream = Self {
            inner,
            requests: requests.clone(),
            timeouts,
            wait: RequestWait::new(0, false),
            read: LazyTimer::default(),
            write: None,
        };
        (stream, requests)
    }

    /// Whether the read deadline has passed. If not, schedules a wake-up no later than the deadline.
    fn is_read_timed_out(&mut self, cx: &mut Context<'_>) -> bool {
        let deadline = self.wait.deadline(&self.timeouts);
        self.read.poll_until(deadline, cx).is_ready()
    }

    /// Starts the idle timeout if a response has just been sent. hyper does not read again until it is woken.
    fn start_idle_timeout(&mut self, cx: &mut Context<'_>) {
        let sequence = self.requests.now();
        if sequence.is_multiple_of(2) && sequence != self.wait.sequence {
            self.wait = RequestWait::new(sequence, false);
            if self.is_read_timed_out(cx) {
                cx.waker().wake_by_ref();
            }
        }
    }

    /// Applies the write timeout to the result of a poll.
    fn with_write_timeout<R>(
        &mut self,
        cx: &mut Context<'_>,
        result: Poll<io::Result<R>>,
    ) -> Poll<io::Result<R>> {
        if result.is_ready() {
            self.write = None;
            return result;
        }
        let after = self.timeouts.write;
        let waiting = self.write.get_or_insert_with(|| timer(after));
        if waiting.as_mut().poll(cx).is_ready() {
            return Poll::Ready(Err(timed_out(
                "the client is reading the response too slowly",
            )));
        }
        Poll::Pending
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for TimeoutStream<T> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        let read = Pin::new(&mut self.inner).poll_read(cx, buf);
        let sequence = self.requests.now();
        if sequence % 2 == 1 {
            return read;
        }
        let has_data = buf.filled().len() > before;
        let this = &mut *self;
        let is_expired = if this.wait.sequence != sequence || (has_data && !this.wait.has_started) {
            this.wait = RequestWait::new(sequence, has_data);
            false
        } else {
            // Check the deadline on successful reads too, in case the client never lets a read block.
            has_data && Instant::now() >= this.wait.deadline(&this.timeouts)
        };
        if is_expired || (read.is_pending() && self.is_read_timed_out(cx)) {
            let message = if self.wait.has_started {
                "timed out reading the request headers"
            } else {
                "idle connection timed out"
            };
            return Poll::Ready(Err(timed_out(message)));
        }
        read
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for TimeoutStream<T> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.inner).poll_write(cx, buf);
        self.with_write_timeout(cx, written)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = Pin::new(&mut self.inner).poll_flush(cx);
        if flushed.is_ready() {
            self.start_idle_timeout(cx);
        }
        self.with_write_timeout(cx, flushed)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let result = Pin::new(&mut self.inner).poll_shutdown(cx);
        self.with_write_timeout(cx, result)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.inner).poll_write_vectored(cx, bufs);
        self.with_write_timeout(cx, written)
    }

    fn is_write_vectored(&self) -> bool {
        self.inner.is_write_vectored()
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};
    use tokio::time::{advance, timeout};

    use super::*;

    const TIMEOUTS: Timeouts = Timeouts {
        idle: Duration::from_secs(75),
        head: Duration::from_secs(10),
        write: Duration::from_secs(30),
    };

    fn pair() -> (DuplexStream, TimeoutStream<DuplexStream>, RequestCounter) {
        let (client, server) = duplex(64);
        let (stream, requests) = TimeoutStream::new(server, TIMEOUTS);
        (client, stream, requests)
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_request_head_times_out_and_a_silent_client_does_not() {
        let (mut client, mut stream, _requests) = pair();
        let mut byte = [0];
        let idle = timeout(Duration::from_secs(60), stream.read_exact(&mut byte)).await;
        assert!(idle.is_err(), "the longer idle timeout applies");
        let mut sent = 0;
        let error = loop {
            client.write_all(b"G").await.unwrap();
            sent += 1;
            match stream.read_exact(&mut byte).await {
                Ok(_) => advance(Duration::from_secs(1)).await,
                Err(error) => break error,
            }
        };
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
        assert!((10..=12).contains(&sent), "{sent} bytes");
    }

    #[tokio::test(start_paused = true)]
    async fn an_idle_connection_times_out_and_each_request_resets_the_timeout() {
        let (mut client, mut stream, requests) = pair();
        let mut byte = [0];
        for _ in 0..5 {
            client.write_all(b"G").await.unwrap();
            stream.read_exact(&mut byte).await.unwrap();
            requests.next();
            requests.next();
            let silent = timeout(Duration::from_secs(70), stream.read_exact(&mut byte)).await;
            assert!(silent.is_err(), "still within the idle timeout");
        }
        let started_at = Instant::now();
        let error = stream.read_exact(&mut byte).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
        assert!(
            (4..=6).contains(&started_at.elapsed().as_secs()),
            "{:?}",
            started_at.elapsed()
        );
    }

    #[tokio::test(start_paused = true)]
    async fn the_idle_timeout_starts_when_a_response_is_flushed_not_at_the_next_read() {
        let (_client, mut stream, requests) = pair();
        requests.next();
        requests.next();
        stream.flush().await.unwrap();
        let flushed = Instant::now();
        advance(Duration::from_secs(70)).await;
        stream.flush().await.unwrap();
        let error = stream.read_exact(&mut [0]).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
        assert_eq!(flushed.elapsed(), TIMEOUTS.idle);
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_handler_does_not_trigger_the_head_timeout() {
        let (mut client, mut stream, requests) = pair();
        let mut byte = [0];
        client.write_all(b"G").await.unwrap();
        stream.read_exact(&mut byte).await.unwrap();
        requests.next();
        let result = timeout(Duration::from_secs(60), stream.read_exact(&mut byte)).await;
        assert!(result.is_err());
    }

    #[tokio::test(start_paused = true)]
    async fn each_consecutive_request_head_has_its_own_timeout() {
        let (mut client, mut stream, requests) = pair();
        let mut byte = [0];
        for _ in 0..20 {
            client.write_all(b"G").await.unwrap();
            stream.read_exact(&mut byte).await.unwrap();
            // hyper handles an already buffered request without another read.
            requests.next();
            requests.next();
            advance(Duration::from_secs(5)).await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_that_stops_reading_is_disconnected_and_a_slow_one_is_not() {
        let (mut client, mut stream, _requests) = pair();
        let mut chunk = [0; 64];
        for _ in 0..5 {
            stream.write_all(&[7; 64]).await.unwrap();
            advance(Duration::from_secs(20)).await;
            client.read_exact(&mut chunk).await.unwrap();
        }
        let started_at = Instant::now();
        let error = stream.write_all(&[7; 65]).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
        assert!((30..32).contains(&started_at.elapsed().as_secs()));
    }
}
