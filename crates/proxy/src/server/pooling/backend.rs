//! Runs one server connection of the pool: each client's session, the reset after it, and the wait for the next.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt, copy, sink};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

use super::Slot;
use super::visitor::Visitor;
use crate::pool::reset::Identity;
use crate::protocol::wire;
use crate::server::dialog::Dialog;
use crate::server::{Worker, connection};
use crate::session::relay::Relay;
use gcache_postgres::Link;

const RESET_TIMEOUT: Duration = Duration::from_secs(10);

/// A connection that has been idle for this long must answer before it gets a client. A server whose machine has died
/// closes no socket.
const TESTED_AFTER: Duration = Duration::from_secs(1);
const TEST_TIMEOUT: Duration = Duration::from_secs(3);

/// How long and how much the proxy reads, to see a backend exit before another takes its place.
const EXIT_TIMEOUT: Duration = Duration::from_secs(1);
const MAX_LAST_BYTES: u64 = 64 << 10;

/// Of a `BackendKeyData`.
const PROCESS_ID_BYTES: usize = 4;

pub(super) struct Backend {
    link: Link,
    relay: Relay,
    /// `None` if it serves only one client.
    identity: Option<Identity>,
    slot: Slot,
    worker: Arc<Worker>,
}

impl Backend {
    pub(super) fn new(
        link: Link,
        relay: Relay,
        identity: Option<Identity>,
        slot: Slot,
        worker: &Arc<Worker>,
    ) -> Self {
        let worker = Arc::clone(worker);
        Self {
            link,
            relay,
            identity,
            slot,
            worker,
        }
    }

    /// Returns once the connection is closed.
    pub(super) async fn serve(mut self: Box<Self>, mut visitor: Box<Visitor>) {
        self.slot.pooler.new_sessions.increment(1);
        let is_between_messages = loop {
            if !self.run_session(visitor).await {
                break false;
            }
            let reset = timeout(RESET_TIMEOUT, self.reset())
                .await
                .map_err(io::Error::from);
            match reset.flatten() {
                Ok(true) => {}
                Ok(false) => break true,
                Err(error) => {
                    self.slot
                        .pooler
                        .warn(&format!("its reset has failed: {error}"));
                    break false;
                }
            }
            match self.wait().await {
                Some(next) => visitor = next,
                None => break true,
            }
            self.slot.pooler.reused_sessions.increment(1);
        };
        self.close(is_between_messages).await;
    }

    /// Returns whether the client has left the connection fit for a reset.
    async fn run_session(&mut self, visitor: Box<Visitor>) -> bool {
        let (mut client, input, is_here) = visitor.enter(&self.worker);
        if !is_here && let Err(error) = client.move_here() {
            tracing::debug!(%error, "failed to move a client to another worker");
        }
        let mut key = (self.relay.traces().map(|it| it.server_key.clone())).unwrap_or_default();
        rand::fill(key.get_mut(PROCESS_ID_BYTES..).unwrap_or_default());
        self.worker.with_context(|it| {
            self.relay.start_session(&key, it);
            self.relay.receive_from_client(&input, it);
        });
        connection::run(
            &mut self.relay,
            &mut client,
            &mut self.link,
            &self.worker,
            None,
        )
        .await
    }

    async fn ask(&mut self, requests: &[u8]) -> io::Result<Vec<u8>> {
        let replies = Dialog::new(&mut *self.link.stream)
            .ask(requests, true)
            .await?;
        if let Some(traces) = self.relay.traces() {
            wire::messages(&replies).for_each(|it| traces.note_reply(it.kind, it.body));
        }
        Ok(replies)
    }

    /// Returns whether the session is like a new one.
    async fn reset(&mut self) -> io::Result<bool> {
        let Some(requests) = self.relay.end_session().filter(|_| self.identity.is_some()) else {
            return Ok(false);
        };
        let replies = self.ask(&requests).await?;
        match self.identity.as_ref().and_then(|it| it.judge(&replies)) {
            Some(rest) => self.ask(&rest).await.and(Ok(true)),
            None => Ok(false),
        }
    }

    /// Returns the next client, or `None` if the connection is to be closed.
    async fn wait(&mut self) -> Option<Box<Visitor>> {
        let ((door, mut arrival), since) = (oneshot::channel(), Instant::now());
        self.slot.pooler.update(|it, now| {
            it.doors.insert(self.slot.id, door);
            it.pool.release(self.slot.id, now);
        });
        let visitor = tokio::select! {
            biased;
            // An idle session gets only its last message.
            _ = self.link.stream.read_u8() => {
                arrival.close();
                arrival.try_recv().ok()?
            }
            visitor = &mut arrival => {
                let visitor = visitor.ok()?;
                if since.elapsed() < TESTED_AFTER || self.is_alive().await {
                    return Some(visitor);
                }
                visitor
            }
        };
        Arc::clone(&visitor.worker).spawn_client(visitor.attend());
        None
    }

    async fn is_alive(&mut self) -> bool {
        let answered = timeout(TEST_TIMEOUT, self.ask(wire::SYNC)).await;
        // The others would each keep a client waiting just as long.
        if answered.is_err() {
            self.slot.pooler.retire_all();
        }
        matches!(answered, Ok(Ok(_)))
    }

    /// Within a message, the bytes of `Terminate` could complete it.
    pub(super) async fn close(mut self: Box<Self>, is_between_messages: bool) {
        self.worker.with_context(|it| self.relay.close(it));
        let stream = &mut self.link.stream;
        let exit = async {
            if is_between_messages {
                stream.write_all(wire::TERMINATE).await?;
            }
            stream.shutdown().await?;
            copy(&mut stream.take(MAX_LAST_BYTES), &mut sink()).await
        };
        let _has_exited = timeout(EXIT_TIMEOUT, exit).await;
    }
}
