//! Runs one client's connection: its startup, and then the I/O of its [`Relay`].

use std::cell::RefCell;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{self, Poll};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::sync::oneshot;
use tokio::time::{Instant, Sleep, sleep, timeout};

use super::lookup::Reply;
use super::relay::{Action, Relay};
use super::sessions::{Registration, Signal};
use super::startup::{Packet, packet_length};
use super::{Worker, background, wire};
use crate::origin::Duplex;
use crate::task::boxed;

/// The time for a client's startup message, and for the delivery of a cancel request.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(10);

/// If a held read does not end within this time of a cancel request, the server is probably waiting for a lock.
const HELD_CANCEL_TIMEOUT: Duration = Duration::from_millis(100);

/// How long the start of a read's batch waits for its `Sync`, which the client may never send.
const BATCH_TIMEOUT: Duration = Duration::from_millis(50);

/// A client can ask for GSSAPI encryption and for TLS.
const MAX_STARTUP_PACKETS: usize = 3;

/// With this error, libpq and other drivers try the next host of their connection string.
const CANNOT_CONNECT_NOW: &str = "57P03";

const READ_BYTES: usize = 64 << 10;

thread_local! {
    /// Shared by a thread's connections, so that an idle one needs no buffer.
    static INPUT: RefCell<Vec<u8>> = RefCell::new(vec![0; READ_BYTES]);
}

/// Serves a client until either side closes the connection.
pub(super) async fn serve(mut client: Box<dyn Duplex>, worker: Arc<Worker>) -> io::Result<()> {
    let state = &worker.state;
    let packet = timeout(STARTUP_TIMEOUT, read_startup(&mut client)).await??;
    let login = match Packet::parse(&packet[4..]) {
        Packet::Startup(login) => login,
        Packet::Cancel(key) => {
            return timeout(STARTUP_TIMEOUT, boxed(cancel(key, &packet, &worker))).await?;
        }
        Packet::Encryption => return Ok(()),
    };
    if state.sessions.is_draining() {
        return refuse(&mut client, "gcache proxy is shutting down").await;
    }
    let started_at = Instant::now();
    let connected = boxed(state.upstream.connect(None)).await;
    state.set_upstream_problem(connected.as_ref().err());
    let (server, address) = match connected {
        Ok(connected) => connected,
        Err(reason) => {
            return refuse(
                &mut client,
                &format!("gcache proxy cannot connect to PostgreSQL: {reason}"),
            )
            .await;
        }
    };
    state.shared.lock().record_round_trip(started_at.elapsed());
    let mut connection = Connection {
        relay: Relay::new(login, packet),
        client: Peer::new(client),
        server: Peer::new(server),
        registration: state.sessions.register(address),
        worker: &worker,
        lookup: None,
        batch_timer: None,
        cancel_reply: None,
        is_draining: false,
    };
    poll_fn(|cx| connection.poll(cx)).await;
    Ok(())
}

async fn refuse(client: &mut Box<dyn Duplex>, message: &str) -> io::Result<()> {
    let mut error = Vec::new();
    wire::write_error(&mut error, "FATAL", CANNOT_CONNECT_NOW, message);
    client.write_all(&error).await
}

/// Declines encryption, and returns the first other packet with its length.
async fn read_startup(client: &mut Box<dyn Duplex>) -> io::Result<Vec<u8>> {
    for _ in 0..MAX_STARTUP_PACKETS {
        let start = client.read_u32().await?.to_be_bytes();
        let mut packet = start.to_vec();
        packet.resize(packet_length(start).ok_or(io::ErrorKind::InvalidData)?, 0);
        client.read_exact(&mut packet[4..]).await?;
        if Packet::parse(&packet[4..]) != Packet::Encryption {
            return Ok(packet);
        }
        client.write_all(b"N").await?;
    }
    Err(io::ErrorKind::InvalidData.into())
}

/// Returns once the cancellation has taken effect, which a client may wait for before its next statement.
async fn cancel(key: &[u8], packet: &[u8], worker: &Worker) -> io::Result<()> {
    let (address, reply) = worker.state.sessions.cancel(key).unzip();
    // A request that the server got after the held read had ended could cancel the client's next statement.
    if let Some(reply) = reply
        && timeout(HELD_CANCEL_TIMEOUT, reply).await == Ok(Ok(false))
    {
        return Ok(());
    }
    let (mut server, _) = worker
        .state
        .upstream
        .connect(address)
        .await
        .map_err(io::Error::other)?;
    server.write_all(packet).await?;
    server.flush().await?;
    server.read_u8().await.map(drop)
}

/// One of the two sockets.
struct Peer {
    stream: Box<dyn Duplex>,
    has_ended: bool,
    /// Whether a write has failed. The peer's last messages can still be read.
    is_gone: bool,
    /// TLS can keep bytes that a write has accepted.
    needs_flush: bool,
    is_shut_down: bool,
}

impl Peer {
    fn new(stream: Box<dyn Duplex>) -> Self {
        Self {
            stream,
            has_ended: false,
            is_gone: false,
            needs_flush: false,
            is_shut_down: false,
        }
    }

    /// Passes any input to `receive`. Returns whether anything has happened.
    fn read(&mut self, cx: &mut task::Context<'_>, receive: impl FnOnce(&[u8])) -> bool {
        !self.has_ended
            && INPUT.with_borrow_mut(|buffer| {
                let mut input = ReadBuf::new(buffer);
                match Pin::new(&mut self.stream).poll_read(cx, &mut input) {
                    Poll::Pending => return false,
                    Poll::Ready(Ok(())) if !input.filled().is_empty() => receive(input.filled()),
                    Poll::Ready(_) => self.has_ended = true,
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
                Poll::Ready(_) => self.is_gone = true,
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
    relay: Relay,
    client: Peer,
    server: Peer,
    registration: Registration<'a>,
    worker: &'a Arc<Worker>,
    lookup: Option<BoxFuture<'a, Option<Reply>>>,
    batch_timer: Option<Pin<Box<Sleep>>>,
    /// Waits for the end of a cancelled read.
    cancel_reply: Option<oneshot::Sender<bool>>,
    is_draining: bool,
}

impl Connection<'_> {
    /// Tokio's cooperative budget ends the loop of a busy connection.
    fn poll(&mut self, cx: &mut task::Context<'_>) -> Poll<()> {
        self.receive_signals(cx);
        loop {
            let mut has_progress = self.transfer(cx);
            has_progress |= self.limit_batch_wait(cx);
            has_progress |= self.act(cx);
            let relay = &mut self.relay;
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
            let is_delivered = self.server.has_ended && relay.client_output().is_empty();
            if is_delivered || self.client.is_gone || relay.is_broken {
                return Poll::Ready(());
            }
            // The server still answers the requests of a client that has closed only its own direction.
            if self.client.has_ended
                && !self.server.is_shut_down
                && !relay.is_holding()
                && relay.server_output().is_empty()
            {
                self.server.is_shut_down = Pin::new(&mut self.server.stream)
                    .poll_shutdown(cx)
                    .is_ready();
            }
            if !has_progress {
                return Poll::Pending;
            }
        }
    }

    fn receive_signals(&mut self, cx: &mut task::Context<'_>) {
        while let Poll::Ready(Some(signal)) = self.registration.signals.poll_recv(cx) {
            match signal {
                Signal::Drain => self.is_draining = true,
                Signal::Cancel(reply) if self.relay.cancel(self.worker.state.context()) => {
                    self.cancel_reply = Some(reply)
                }
                Signal::Cancel(reply) => drop(reply.send(true)),
            }
        }
    }

    /// Reads and writes each socket once. Returns whether anything has happened.
    fn transfer(&mut self, cx: &mut task::Context<'_>) -> bool {
        let (relay, state) = (&mut self.relay, &self.worker.state);
        let mut has_read = relay.accepts_client_input()
            && (self.client).read(cx, |data| relay.receive_from_client(data, state.context()));
        has_read |= relay.accepts_server_input()
            && (self.server).read(cx, |data| relay.receive_from_server(data, state.context()));
        let to_server = self.server.write(cx, relay.server_output());
        relay.sent_to_server(to_server);
        let to_client = self.client.write(cx, relay.client_output());
        relay.sent_to_client(to_client);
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
            self.relay.end_batch_wait(self.worker.state.context());
        }
        is_over
    }

    /// Starts the relay's actions, and completes its lookup. Returns whether that has happened.
    fn act(&mut self, cx: &mut task::Context<'_>) -> bool {
        let worker = self.worker;
        for action in self.relay.actions.drain(..) {
            match action {
                Action::SetKey(key) => self.registration.set_key(key),
                Action::LookUp(lookup) => {
                    self.lookup = Some(boxed(async move { worker.look_up(&lookup).await }))
                }
                Action::Offer {
                    read,
                    lookup,
                    is_first,
                } => {
                    worker.spawn(background::offer(
                        Arc::clone(worker),
                        read,
                        lookup,
                        is_first,
                    ));
                }
                Action::Compare(comparison) => {
                    worker.spawn(background::compare(Arc::clone(worker), comparison))
                }
            }
        }
        if !self.relay.is_looking_up() {
            self.lookup = None;
        }
        let Some(Poll::Ready(reply)) = self.lookup.as_mut().map(|it| it.poll_unpin(cx)) else {
            return false;
        };
        self.lookup = None;
        self.relay
            .complete_lookup(reply.as_ref(), worker.state.context());
        true
    }
}
