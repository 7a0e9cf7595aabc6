//! Runs the I/O of one client's [`Relay`].

use std::cell::RefCell;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{self, Poll};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::sync::oneshot;
use tokio::time::{Instant, Sleep, sleep, sleep_until};

use super::client::{Client, Owner};
use super::failure::{CANNOT_CONNECT_NOW, LOGIN_TIMED_OUT, PROTOCOL_VIOLATION};
use super::lookup::{self, Ending};
use super::pooling::Pooler;
use super::sessions::{Registration, Signal};
use super::{Worker, background, silence};
use crate::session::relay::{Action, Relay};
use gcache_postgres::{Duplex, Link};
use gcache_runtime::sock_diag::{self, SocketId};
use gcache_runtime::task::boxed;

/// How long the start of a read's batch waits for its `Sync`, which the client may never send.
const BATCH_TIMEOUT: Duration = Duration::from_millis(50);

/// How long a connection lasts without traffic once its client has closed its socket.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(45);

const CONNECTION_FAILURE: &str = "08006";

const SILENT: &str = "gcache proxy has lost its connection to PostgreSQL, which does not respond; \
    the outcome of the last statement is unknown";

const UNEXPECTED_REPLY: &str = "gcache proxy has received an unexpected message from PostgreSQL";

const READ_BYTES: usize = 64 << 10;

thread_local! {
    /// Shared by a thread's connections, so that an idle one needs no buffer.
    static INPUT: RefCell<Vec<u8>> = RefCell::new(vec![0; READ_BYTES]);
}

/// Relays until either side closes the connection. Returns whether a pool can reset the server's session.
pub(super) async fn run(
    relay: &mut Relay,
    client: &mut Client,
    server: &mut Link,
    worker: &Arc<Worker>,
    login_deadline: Option<Instant>,
) -> bool {
    let server_key = relay.traces().map(|it| it.server_key.clone());
    let mut connection = Connection {
        relay,
        owner: client.owner,
        client: Peer::new(client.stream()),
        server: Peer::new(&mut *server.stream),
        socket: server.socket,
        registration: (worker.state.sessions).register(server.socket.remote.ip(), server_key),
        worker,
        lookup: None,
        race: None,
        feed_wait: None,
        batch_timer: None,
        login_timer: login_deadline.map(|it| Box::pin(sleep_until(it))),
        close_timer: None,
        delivery: None,
        cancel_reply: None,
        is_draining: false,
    };
    // A client must not have its key before a cancel request can find that.
    connection.start_actions();
    let is_released = poll_fn(|cx| connection.poll(cx)).await;
    let is_cancelled = connection.finish();
    if client.is_encrypted() {
        let _is_gone = client.stream().shutdown().now_or_never();
    }
    is_released && !is_cancelled
}

/// One of the two sockets.
struct Peer<'a> {
    stream: &'a mut dyn Duplex,
    has_ended: bool,
    /// Whether a write has failed. The peer's last messages can still be read.
    is_gone: bool,
    /// TLS can keep bytes that a write has accepted.
    needs_flush: bool,
    is_shut_down: bool,
    /// Whether the kernel has given up on the peer.
    is_silent: bool,
}

impl<'a> Peer<'a> {
    fn new(stream: &'a mut dyn Duplex) -> Self {
        Self {
            stream,
            has_ended: false,
            is_gone: false,
            needs_flush: false,
            is_shut_down: false,
            is_silent: false,
        }
    }

    fn note_end<T>(&mut self, result: io::Result<T>) {
        self.is_silent |= result.is_err_and(|it| silence::is_silence(it.kind()));
    }

    /// Passes any input to `receive`. Returns whether anything has happened.
    fn read(&mut self, cx: &mut task::Context<'_>, receive: impl FnOnce(&[u8])) -> bool {
        !self.has_ended
            && INPUT.with_borrow_mut(|buffer| {
                let mut input = ReadBuf::new(buffer);
                match Pin::new(&mut self.stream).poll_read(cx, &mut input) {
                    Poll::Pending => return false,
                    Poll::Ready(Ok(())) if !input.filled().is_empty() => receive(input.filled()),
                    Poll::Ready(result) => {
                        self.has_ended = true;
                        self.note_end(result);
                    }
                }
                true
            })
    }

    /// Returns how many bytes it has written, or has discarded because the peer is gone.
    fn write(&mut self, cx: &mut task::Context<'_>, output: &[u8]) -> usize {
        let mut count = 0;
        if !output.is_empty() && !self.is_gone {
            match Pin::new(&mut self.stream).poll_write(cx, output) {
                Poll::Ready(Ok(written @ 1..)) => (count, self.needs_flush) = (written, true),
                Poll::Ready(result) => {
                    self.is_gone = true;
                    self.note_end(result);
                }
                Poll::Pending => {}
            }
        }
        if self.needs_flush {
            self.needs_flush = Pin::new(&mut self.stream).poll_flush(cx).is_pending();
        }
        if self.is_gone { output.len() } else { count }
    }
}

struct Connection<'a> {
    relay: &'a mut Relay,
    client: Peer<'a>,
    owner: Owner,
    server: Peer<'a>,
    /// That of the server.
    socket: SocketId,
    registration: Registration<'a>,
    worker: &'a Arc<Worker>,
    lookup: Option<BoxFuture<'a, Ending>>,
    /// Reports the success of a read that races a load. With the relay's count of errors before it.
    race: Option<(oneshot::Sender<()>, u64)>,
    feed_wait: Option<BoxFuture<'a, ()>>,
    batch_timer: Option<Pin<Box<Sleep>>>,
    login_timer: Option<Pin<Box<Sleep>>>,
    close_timer: Option<Pin<Box<Sleep>>>,
    /// Runs from a write to the server until [`silence::is_delivered`] returns.
    delivery: Option<BoxFuture<'static, bool>>,
    /// Waits for the end of a cancelled read.
    cancel_reply: Option<oneshot::Sender<bool>>,
    is_draining: bool,
}

impl Connection<'_> {
    /// Tokio's cooperative budget ends the loop of a busy connection.
    fn poll(&mut self, cx: &mut task::Context<'_>) -> Poll<bool> {
        self.receive_signals(cx);
        loop {
            let mut has_progress = self.transfer(cx);
            has_progress |= self.limit_batch_wait(cx);
            has_progress |= self.act(cx);
            if let Some((code, message)) = self.failure(cx) {
                self.relay.fail(code, message);
                (self.server.has_ended, self.server.is_gone, has_progress) = (true, true, true);
            }
            let relay = &mut *self.relay;
            self.client.has_ended |= relay.has_quit;
            if let Some(reply) = self.cancel_reply.take_if(|_| !relay.is_holding()) {
                // The read may have gone to the database instead.
                let _is_waiting = reply.send(relay.is_running());
            }
            if self.is_draining && !self.server.has_ended && relay.is_between_transactions() {
                relay.terminate();
                (self.client.has_ended, self.server.has_ended, has_progress) = (true, true, true);
            }
            if self.server.has_ended {
                relay.end();
            }
            let is_delivered = relay.client_output().is_empty() && !self.client.needs_flush;
            if is_delivered && self.server.has_ended || self.client.is_gone {
                return Poll::Ready(false);
            }
            // The server still answers the requests of a client that has closed only its own direction.
            if self.client.has_ended
                && !self.server.is_shut_down
                && !relay.is_holding()
                && relay.server_output().is_empty()
            {
                if relay.is_reusable()
                    && !self.server.has_ended
                    && !self.server.is_gone
                    && is_delivered
                {
                    return Poll::Ready(true);
                }
                self.server.is_shut_down = Pin::new(&mut self.server.stream)
                    .poll_shutdown(cx)
                    .is_ready();
                if self.server.is_shut_down {
                    self.watch_delivery();
                    has_progress = true;
                }
            }
            if has_progress {
                self.close_timer = None;
            } else if self.server.is_shut_down {
                return self.poll_abandoned(cx).map(|()| false);
            } else {
                return Poll::Pending;
            }
        }
    }

    /// Ready once a client has closed its whole socket, and the server has been quiet for [`CLOSE_TIMEOUT`].
    fn poll_abandoned(&mut self, cx: &mut task::Context<'_>) -> Poll<()> {
        loop {
            let timer = (self.close_timer).get_or_insert_with(|| Box::pin(sleep(CLOSE_TIMEOUT)));
            task::ready!(timer.as_mut().poll(cx));
            self.close_timer = None;
            if self.is_client_open(cx) != Some(true) {
                return Poll::Ready(());
            }
        }
    }

    /// `None` for another machine: TCP sends the same packet whether one direction is closed or both.
    fn is_client_open(&mut self, cx: &mut task::Context<'_>) -> Option<bool> {
        match self.owner {
            Owner::OfSocket(socket) => Some(socket.query().is_ok_and(|it| it.owner.is_some())),
            Owner::Remote => None,
            Owner::User(_) => {
                let written = Pin::new(&mut self.client.stream).poll_write(cx, &[]);
                Some(!matches!(written, Poll::Ready(Err(_))))
            }
        }
    }

    /// Must follow each write to the server, and the shutdown of that direction.
    fn watch_delivery(&mut self) {
        if self.delivery.is_none() && *sock_diag::IS_SUPPORTED {
            self.delivery = Some(boxed(silence::is_delivered(self.socket)));
        }
    }

    /// The SQLSTATE and the message with which the proxy must end the session.
    fn failure(&mut self, cx: &mut task::Context<'_>) -> Option<(&'static str, &'static str)> {
        if std::mem::take(&mut self.server.is_silent) {
            return Some((CONNECTION_FAILURE, SILENT));
        }
        if self.server.has_ended {
            return None;
        }
        if self.relay.is_broken {
            return Some((PROTOCOL_VIOLATION, UNEXPECTED_REPLY));
        }
        if self.relay.is_logged_in {
            self.login_timer = None;
        }
        if (self.login_timer.as_mut()).is_some_and(|it| it.as_mut().poll(cx).is_ready()) {
            return Some((CANNOT_CONNECT_NOW, LOGIN_TIMED_OUT));
        }
        let Poll::Ready(is_delivered) = self.delivery.as_mut()?.poll_unpin(cx) else {
            return None;
        };
        self.delivery = None;
        (!is_delivered).then_some((CONNECTION_FAILURE, SILENT))
    }

    fn receive_signals(&mut self, cx: &mut task::Context<'_>) {
        while let Poll::Ready(Some(signal)) = self.registration.signals.poll_recv(cx) {
            match signal {
                Signal::Drain => self.is_draining = true,
                Signal::Cancel(reply) if self.worker.with_context(|it| self.relay.cancel(it)) => {
                    self.cancel_reply = Some(reply)
                }
                Signal::Cancel(reply) => drop(reply.send(true)),
            }
        }
    }

    /// Reads and writes each socket once. Returns whether anything has happened.
    fn transfer(&mut self, cx: &mut task::Context<'_>) -> bool {
        let (relay, worker) = (&mut *self.relay, self.worker);
        let mut has_read = relay.accepts_client_input()
            && (self.client).read(cx, |data| {
                worker.with_context(|it| relay.receive_from_client(data, it))
            });
        has_read |= relay.accepts_server_input()
            && (self.server).read(cx, |data| {
                worker.with_context(|it| relay.receive_from_server(data, it))
            });
        let to_server = self.server.write(cx, relay.server_output());
        relay.sent_to_server(to_server);
        let to_client = self.client.write(cx, relay.client_output());
        relay.sent_to_client(to_client);
        if to_server > 0 {
            self.watch_delivery();
        }
        has_read || to_server + to_client > 0
    }

    /// Returns whether it has released an incomplete batch.
    fn limit_batch_wait(&mut self, cx: &mut task::Context<'_>) -> bool {
        if !self.relay.awaits_batch() {
            self.batch_timer = None;
            return false;
        }
        let timer = self
            .batch_timer
            .get_or_insert_with(|| Box::pin(sleep(BATCH_TIMEOUT)));
        let is_over = self.client.has_ended || timer.as_mut().poll(cx).is_ready();
        if is_over {
            self.batch_timer = None;
            self.worker.with_context(|it| self.relay.end_batch_wait(it));
        }
        is_over
    }

    /// Returns whether a cancel request may still reach the server.
    fn finish(self) -> bool {
        self.registration.end()
    }

    fn start_actions(&mut self) {
        let worker = self.worker;
        for action in self.relay.actions.drain(..) {
            match action {
                Action::SetKey(key) => self.registration.set_key(key),
                Action::LookUp(fetch) => self.lookup = Some(boxed(lookup::run(worker, fetch))),
                Action::AwaitFeed(moment, limit) => {
                    self.feed_wait = Some(boxed(worker.state.feed.wait(moment, limit)))
                }
                Action::CountComparison(verdict, sql) => {
                    background::count_comparison(&worker.state, verdict, sql)
                }
                Action::Offer(offer) => worker.spawn(background::offer(Arc::clone(worker), offer)),
                Action::Compare(comparison) => {
                    worker.spawn(background::compare(Arc::clone(worker), comparison))
                }
                Action::RetirePool => worker.state.pooler.iter().for_each(Pooler::retire_all),
            }
        }
    }

    /// Starts the relay's actions, and completes its lookup or its wait. Returns whether that has happened.
    fn act(&mut self, cx: &mut task::Context<'_>) -> bool {
        self.start_actions();
        self.feed_wait.take_if(|_| !self.relay.awaits_feed());
        if self
            .feed_wait
            .take_if(|it| it.poll_unpin(cx).is_ready())
            .is_some()
        {
            self.worker.with_context(|it| self.relay.complete_wait(it));
            return true;
        }
        if !self.relay.is_looking_up() {
            self.lookup = None;
        }
        if let Some((race, errors)) = self.race.take_if(|_| !self.relay.is_running())
            && errors == self.relay.errors
        {
            let _has_load_ended = race.send(());
        }
        let reply = match self.lookup.as_mut().map(|it| it.poll_unpin(cx)) {
            Some(Poll::Ready(Ending::Reply(reply))) => reply,
            Some(Poll::Ready(Ending::Race(race))) => {
                self.race = Some((race, self.relay.errors));
                None
            }
            Some(Poll::Ready(Ending::Recheck)) => {
                self.lookup = None;
                self.worker.with_context(|it| self.relay.recheck(it));
                return true;
            }
            // Its locks must not outlast it. A client that has closed only one direction still gets its reply.
            Some(Poll::Pending) if self.client.has_ended => {
                if *sock_diag::IS_SUPPORTED && self.is_client_open(cx) == Some(false) {
                    self.client.is_gone = true;
                    return false;
                }
                None
            }
            _ => return false,
        };
        self.lookup = None;
        self.worker
            .with_context(|it| self.relay.complete_lookup(reply.as_ref(), it));
        true
    }
}
