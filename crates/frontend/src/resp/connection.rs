//! Serves one connection in one task: reads, parses, runs commands and writes, without waiting for any one of these.
//!
//! A full socket does not stop reading, because blocking clients write a whole pipeline before they read.

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::mem::take;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::StreamExt;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::task::coop::has_budget_remaining;
use tokio::time::{Instant, Sleep, sleep};

use super::closing::{Close, Signals};
use super::command::parse_read;
use super::errors::ErrorReply;
use super::executor::Executor;
use super::input::Input;
use super::parser::{Parser, ProtocolError};
use super::prefetch::Prefetcher;
use super::record::Recorder;
use super::schedule::Round;
use super::session::{Action, ConnectionInfo, Session};
use super::stats::Stats;
use crate::request::Core;
use gcache_runtime::http::Limits;
use gcache_runtime::net::Affinity;

/// The numbers of rounds and of commands per round after which a busy connection yields to other tasks.
const ROUNDS_MAX: usize = 4;
const COMMANDS_PER_ROUND_MAX: usize = 256;

/// The maximum number of buffers in one vectored write.
const WRITE_SLICES_MAX: usize = 16;

/// How often a connection with a full socket checks whether other clients have freed memory.
const RECHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The write timeout at shutdown. It leaves time for the invalidations of a client that does not read.
const SHUTDOWN_WRITE_TIMEOUT: Duration = Duration::from_secs(2);

/// After replies can no longer be sent, input is still scanned for invalidations: up to `ABANDONED_MAX_BYTES`, which
/// exceeds the kernel's buffers, or until the socket is empty after `ABANDONED_TIMEOUT`.
const ABANDONED_MAX_BYTES: usize = 8 << 20;
const ABANDONED_TIMEOUT: Duration = Duration::from_millis(200);

/// The maximum duration of an input pause. A slow load or a client that is not reading must not delay later commands.
const PAUSE_MAX: Duration = Duration::from_millis(20);

/// The interval between pauses, if a pause ends before the executor is idle.
const PAUSE_INTERVAL: Duration = Duration::from_secs(1);

/// Where the next command comes from.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Source {
    Socket,
    /// Only from input that is already buffered.
    Buffer,
    None,
}

/// The limits on reading from a client to which replies can no longer be sent.
struct DrainLimits {
    remaining_bytes: usize,
    deadline: Instant,
}

pub(super) struct Connection<'a, S> {
    stream: S,
    limits: &'a Limits,
    session: Session<'a>,
    executor: Executor<'a>,
    worker: Worker<'a>,
    signals: Signals<'a>,
    input: Input,
    parser: Parser,
    prefetcher: Prefetcher,
    /// The commands received since the last call of `publish_counts`.
    commands: u64,
    source: Source,
    needs_flush: bool,
    closes_when_idle: bool,
    /// Set once replies cannot be sent.
    abandoned: Option<DrainLimits>,
    /// When reading from the socket stops unconditionally.
    stop_at: Option<Instant>,
    /// When the connection is closed if the client still needs to authenticate.
    login_deadline: Option<Instant>,
    /// When the rest of the current command or transaction must have arrived.
    read_deadline: Option<Instant>,
    /// When a blocked write times out.
    write_deadline: Option<Instant>,
    /// When replies that are delayed for write coalescing must be written.
    held_until: Option<Instant>,
    write_timeout: Duration,
    timer: Pin<Box<Sleep>>,
}

impl<'a, S: AsyncRead + AsyncWrite + Unpin> Connection<'a, S> {
    pub(super) fn new(
        stream: S,
        limits: &'a Limits,
        stats: &'a Stats,
        info: ConnectionInfo,
        worker: Worker<'a>,
        signals: Signals<'a>,
    ) -> Self {
        let session = Session::new(worker.core(), stats, info);
        let login_deadline = Instant::now() + limits.idle_timeout;
        Self {
            stream,
            limits,
            login_deadline: session.needs_login().then_some(login_deadline),
            session,
            executor: worker.executor(),
            worker,
            signals,
            input: Input::default(),
            parser: Parser::default(),
            prefetcher: Prefetcher::default(),
            commands: 0,
            source: Source::Socket,
            needs_flush: false,
            closes_when_idle: false,
            abandoned: None,
            stop_at: None,
            read_deadline: None,
            write_deadline: None,
            held_until: None,
            write_timeout: limits.write_timeout,
            timer: Box::pin(sleep(Duration::ZERO)),
        }
    }

    /// Runs until the connection should be closed, and returns the stream. By then every accepted invalidation has
    /// completed, and every reply has been written unless the client has disconnected or is too slow.
    pub(super) async fn run(mut self) -> S {
        poll_fn(|cx| {
            let poll = self.poll(cx);
            self.executor.schedule.settle();
            poll
        })
        .await;
        self.stream
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        while let Poll::Ready(Some(close)) = self.signals.poll_next_unpin(cx) {
            self.begin_closing(close);
        }
        for _ in 0..ROUNDS_MAX {
            let now = Instant::now();
            let is_due = |at: &mut Instant| *at <= now;
            let is_login_due = self.login_deadline.take_if(is_due).is_some();
            if self.stop_at.take_if(is_due).is_some() || is_login_due && self.session.needs_login()
            {
                self.stop_reading();
            }
            self.switch_worker(now);
            let mut has_progressed = self.receive(cx, now);
            has_progressed |= self.executor.poll(cx, now);
            // Before the replies, so that a client finds its commands in the next `INFO`.
            self.publish_counts();
            has_progressed |= self.send(cx, now);
            if has_progressed {
                continue;
            }
            if self.is_finished() {
                return Poll::Ready(());
            }
            ready!(self.poll_timer(cx, now));
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    }

    #[inline]
    fn publish_counts(&mut self) {
        let keys = &mut self.executor.schedule.counts;
        if self.commands | keys.hits | keys.misses != 0 {
            self.session.count(take(&mut self.commands), &take(keys));
        }
    }

    /// An abandoned connection keeps its executor, because a new executor would resume sending replies after some were
    /// discarded.
    fn switch_worker(&mut self, now: Instant) {
        if self.abandoned.is_none() {
            self.worker.switch(&mut self.executor, now);
        } else {
            self.worker.paused_until = None;
        }
    }

    fn begin_closing(&mut self, close: Close) {
        self.closes_when_idle = true;
        if close.grace == Some(Duration::ZERO) {
            self.write_timeout = self.write_timeout.min(SHUTDOWN_WRITE_TIMEOUT);
            self.write_deadline = None;
        }
        let stop_at = close.grace.map(|grace| Instant::now() + grace);
        self.stop_at = self.stop_at.into_iter().chain(stop_at).min();
    }

    fn stop_reading(&mut self) {
        if self.source == Source::Socket {
            self.source = Source::Buffer;
        }
        self.read_deadline = None;
    }

    fn is_finished(&self) -> bool {
        let is_flushed = self.executor.schedule.is_idle() && !self.needs_flush;
        let is_between_commands = self.input.is_empty() && !self.session.is_in_transaction();
        is_flushed && (self.source == Source::None || self.closes_when_idle && is_between_commands)
    }

    /// Handles commands while the schedule has capacity. Returns whether it should be called again.
    fn receive(&mut self, cx: &mut Context<'_>, now: Instant) -> bool {
        let mut round = None;
        for _ in 0..COMMANDS_PER_ROUND_MAX {
            if self.source == Source::None || !self.has_capacity() {
                // Backpressure must not count toward the client's read timeout.
                self.read_deadline = None;
                return false;
            }
            match self.handle_next(&mut round, now) {
                Ok(true) => {
                    self.commands += 1;
                    self.read_deadline = None;
                }
                Ok(false) if self.source == Source::Buffer => self.source = Source::None,
                Ok(false) => {
                    round = None;
                    if self.read(cx).is_pending() {
                        // Once the task's cooperative budget is exhausted, a read is pending even if input has arrived.
                        return has_budget_remaining() && self.enforce_read_deadline(now);
                    }
                }
                Err(error) => self.reject(&self.explain(error)),
            }
        }
        true
    }

    fn has_capacity(&mut self) -> bool {
        // An unauthenticated client must not exhaust the memory budget of authenticated clients.
        self.executor.schedule.has_capacity()
            && self.worker.paused_until.is_none()
            && (!self.session.needs_login() || self.executor.schedule.has_small_backlog())
    }

    /// Handles the first command in the input, and returns whether there was a complete one.
    #[inline]
    fn handle_next(
        &mut self,
        round: &mut Option<Round<'a>>,
        now: Instant,
    ) -> Result<bool, ProtocolError> {
        let max_bytes = self.session.max_command_bytes();
        let router = &self.worker.core().router;
        self.prefetcher.look_ahead(router, self.input.unparsed());
        let Some(frame) = self.parser.parse(self.input.unparsed(), max_bytes)? else {
            return Ok(false);
        };
        let (len, mut queued) = (frame.len, None);
        self.prefetcher.consume(len);
        let (session, schedule) = (&self.session, &mut self.executor.schedule);
        if !session.is_in_transaction()
            && let Some(read) = parse_read(frame.args)
            && schedule.push_plain(round, read, &session.credential, session.version, now)
        {
            self.input.consume(len);
            return Ok(true);
        }
        *round = None;
        let action = (!frame.args.is_empty()).then(|| self.session.handle(frame.args));
        match action {
            None => {}
            Some(Ok(Action::Keys(command))) => {
                let (credential, version) = (&self.session.credential, self.session.version);
                self.executor
                    .schedule
                    .push_keys(command, credential, version, now);
            }
            Some(Ok(Action::Reply(reply))) => self.executor.schedule.push_reply(reply),
            Some(Ok(Action::Execute { header, commands })) => {
                self.executor.schedule.push_reply(header);
                queued = Some(commands);
            }
            Some(Ok(Action::Quit(reply))) => {
                self.executor.schedule.push_reply(reply);
                self.source = Source::None;
            }
            Some(Err(error)) => {
                self.executor.schedule.push_error(None, error);
                if self.session.is_refused {
                    self.source = Source::None;
                }
            }
        }
        self.input.consume(len);
        if let Some(commands) = queued {
            self.input.prepend(&commands);
        }
        Ok(true)
    }

    fn explain(&self, error: ProtocolError) -> String {
        match error {
            ProtocolError::TooLarge(_) if self.session.needs_login() => {
                format!("{error}, the limit before authentication")
            }
            ProtocolError::TooLarge(_) => format!("{error} (frontend.max_body_bytes)"),
            _ => error.to_string(),
        }
    }

    /// Replies with an error after all earlier replies, and closes.
    fn reject(&mut self, reason: &str) {
        let error = ErrorReply::generic(&format!("Protocol error: {reason}"));
        self.executor
            .schedule
            .push_error(None, error.distinct_as("protocol"));
        self.source = Source::None;
    }

    fn read(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        match ready!(self.input.poll_read(cx, &mut self.stream)) {
            // After a half-close the client still waits for its replies. After a failure, the next write fails too.
            Ok(0) | Err(_) => self.stop_reading(),
            Ok(read) => {
                if let Some(abandoned) = &mut self.abandoned {
                    abandoned.remaining_bytes = abandoned.remaining_bytes.saturating_sub(read);
                    if abandoned.remaining_bytes == 0 {
                        self.stop_reading();
                    }
                }
            }
        }
        Poll::Ready(())
    }

    /// Starts or enforces the timeout of a connection that waits for input. Returns whether it has expired.
    fn enforce_read_deadline(&mut self, now: Instant) -> bool {
        if let Some(abandoned) = &self.abandoned {
            self.read_deadline = Some(abandoned.deadline);
        } else if !self.input.is_empty() {
            let deadline = now + self.limits.header_timeout;
            self.read_deadline = Some(self.read_deadline.map_or(deadline, |at| at.min(deadline)));
        } else if self.session.is_in_transaction() {
            self.read_deadline
                .get_or_insert(now + self.limits.idle_timeout);
        }
        if self.read_deadline.take_if(|at| *at <= now).is_none() {
            return false;
        }
        if self.abandoned.is_some() {
            self.stop_reading();
        } else if self.input.is_empty() {
            self.reject("no EXEC or DISCARD within frontend.idle_timeout");
        } else {
            self.reject("the command is incomplete after frontend.header_timeout");
        }
        true
    }

    /// Attempts one write, and returns whether it made progress.
    fn send(&mut self, cx: &mut Context<'_>, now: Instant) -> bool {
        self.held_until = None;
        if !self.needs_flush {
            let Some(unsent) = self.executor.schedule.unsent() else {
                return false;
            };
            self.held_until = unsent.held_until(now);
            if self.held_until.is_some() {
                return false;
            }
        }
        let result = match self.poll_write(cx) {
            Poll::Ready(result) => result,
            Poll::Pending => {
                let deadline = now + self.write_timeout;
                if now < *self.write_deadline.get_or_insert(deadline) {
                    return false;
                }
                Err(io::ErrorKind::TimedOut.into())
            }
        };
        self.write_deadline = None;
        if let Err(error) = result {
            tracing::debug!(%error, "failed to send replies");
            self.executor.schedule.abandon();
            self.abandoned = Some(DrainLimits {
                remaining_bytes: ABANDONED_MAX_BYTES,
                deadline: now + ABANDONED_TIMEOUT,
            });
            self.needs_flush = false;
        }
        true
    }

    fn poll_write(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let output = self.executor.schedule.output();
        let mut stream = Pin::new(&mut self.stream);
        if output.is_empty() {
            ready!(stream.poll_flush(cx))?;
            self.needs_flush = false;
            return Poll::Ready(Ok(()));
        }
        let mut slices = [IoSlice::new(&[]); WRITE_SLICES_MAX];
        let written = match output.slices(&mut slices) {
            1 => ready!(stream.as_mut().poll_write(cx, &slices[0]))?,
            used => ready!(stream.as_mut().poll_write_vectored(cx, &slices[..used]))?,
        };
        if written == 0 {
            return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
        }
        output.advance(written);
        // TLS may still buffer the last record.
        self.needs_flush =
            !output.is_empty() || !matches!(stream.poll_flush(cx), Poll::Ready(Ok(())));
        Poll::Ready(Ok(()))
    }

    /// Waits for the earliest deadline. A connection that is not blocked has none, unless it is delaying a write.
    fn poll_timer(&mut self, cx: &mut Context<'_>, now: Instant) -> Poll<()> {
        let recheck = self.write_deadline.map(|at| at.min(now + RECHECK_INTERVAL));
        let deadlines = [
            self.stop_at,
            self.login_deadline,
            self.read_deadline,
            recheck,
            self.held_until,
            self.executor.resume_at,
            self.worker.paused_until,
        ];
        let Some(earliest) = deadlines.into_iter().flatten().min() else {
            return Poll::Pending;
        };
        if self.timer.deadline() <= now || earliest < self.timer.deadline() {
            self.timer.as_mut().reset(earliest);
        }
        self.timer.as_mut().poll(cx)
    }
}

/// Switches a connection to the request core of the worker thread that it has moved to.
///
/// Until then its commands use the pipelines of the previous worker, which is correct but wakes another thread. The
/// executor can be replaced only while it is idle, so a connection that always has commands in flight pauses its input.
pub(super) struct Worker<'a> {
    affinity: &'a Affinity,
    request_cores: &'a [Arc<Core>],
    client: Option<SocketAddr>,
    read_timeout: Duration,
    /// The worker that the executor belongs to.
    number: usize,
    /// When the latest pause began, while the executor belongs to another worker.
    paused_at: Option<Instant>,
    /// Set while the connection must not accept commands.
    paused_until: Option<Instant>,
}

impl<'a> Worker<'a> {
    pub(super) fn new(
        affinity: &'a Affinity,
        request_cores: &'a [Arc<Core>],
        client: Option<SocketAddr>,
        read_timeout: Duration,
    ) -> Self {
        Self {
            affinity,
            request_cores,
            client,
            read_timeout,
            number: affinity.worker(),
            paused_at: None,
            paused_until: None,
        }
    }

    fn core(&self) -> &'a Core {
        &self.request_cores[self.number]
    }

    /// Returns an executor for the current request core.
    fn executor(&self) -> Executor<'a> {
        let (core, client) = (self.core(), self.client);
        Executor::new(Recorder { core, client }, self.read_timeout)
    }

    /// Replaces an idle `executor` if the connection has moved, and updates [`Self::paused_until`].
    ///
    /// The new executor starts with no backlog and no value size estimates. The connection must not have discarded any
    /// reply.
    fn switch(&mut self, executor: &mut Executor<'a>, now: Instant) {
        let number = self.affinity.worker();
        if number != self.number && executor.schedule.is_idle() {
            self.number = number;
            *executor = self.executor();
        }
        if number == self.number {
            (self.paused_at, self.paused_until) = (None, None);
            return;
        }
        self.paused_at.take_if(|at| *at + PAUSE_INTERVAL <= now);
        let until = *self.paused_at.get_or_insert(now) + PAUSE_MAX;
        self.paused_until = (now < until).then_some(until);
    }
}
