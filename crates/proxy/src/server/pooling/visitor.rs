//! Takes a client of the pool from its startup message to a server connection.

use std::future::pending;
use std::io;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use tokio::io::AsyncReadExt;
use tokio::time::{Instant, sleep_until, timeout};
use xxhash_rust::xxh3::xxh3_64;

use super::backend::Backend;
use super::{Door, Grant, Pooler, Slot};
use crate::pool::reset::Identity;
use crate::pool::traces::Traces;
use crate::pool::{Key, Limit, Party, Refusal, Ticket};
use crate::protocol::startup::{self, Login};
use crate::protocol::wire;
use crate::server::Worker;
use crate::server::authentication::Credentials;
use crate::server::client::Client;
use crate::server::dialog::Dialog;
use crate::server::failure::{CANNOT_CONNECT_NOW, Failure, TOO_MANY_CONNECTIONS};
use crate::server::login::{LOGIN_TIMEOUT, connect};
use crate::session::relay::Relay;
use gcache_postgres::Link;
use gcache_runtime::task::boxed;

/// No more is read from a client that sends requests before its login has ended.
const MAX_EARLY_BYTES: usize = 4 << 10;

/// A client without a server connection.
pub(super) struct Visitor {
    client: Client,
    /// The worker whose runtime has its socket.
    pub(super) worker: Arc<Worker>,
    early_input: Vec<u8>,
    pooler: Arc<Pooler>,
    login: Login,
    credentials: Credentials,
    ticket: Ticket,
    deadline: Instant,
}

enum Found {
    Idle(Door),
    New(Box<Backend>),
}

/// Returns once the client has moved to another task, or the connection that it has opened is closed.
pub(in crate::server) async fn admit(
    client: Client,
    login: Login,
    credentials: Credentials,
    worker: Arc<Worker>,
    pooler: Arc<Pooler>,
) {
    let mut visitor = Box::new(Visitor {
        client,
        worker,
        early_input: Vec::new(),
        login,
        credentials,
        ticket: pooler.next_ticket(),
        deadline: Instant::now() + pooler.options.timeout,
        pooler,
    });
    match visitor.ask_if_needed().await {
        Ok(()) => visitor.attend().await,
        Err(failure) => failure.report(&mut visitor.client).await,
    }
}

impl Visitor {
    fn key(&self, has_password: bool) -> Key {
        let password = self.credentials.password.as_ref().filter(|_| has_password);
        (self.pooler).key(
            &startup::sorted(&self.credentials.packet),
            password.map(|it| &it[..]),
        )
    }

    /// Drops its password. Returns its socket, its early input, and whether it is already with this worker.
    pub(super) fn enter(self, worker: &Arc<Worker>) -> (Client, Vec<u8>, bool) {
        (
            self.client,
            self.early_input,
            Arc::ptr_eq(&self.worker, worker),
        )
    }

    /// Only a client that may use a `trust` rule queues without a password, since it may have none.
    async fn ask_if_needed(&mut self) -> Result<(), Failure> {
        let (key, now) = (self.key(false), self.pooler.started_at.elapsed());
        let needs_password = self.pooler.inner.lock().pool.needs_password(&key, now);
        if needs_password || !self.client.owner.is_own().await {
            self.credentials.password(&mut self.client).await?;
        }
        Ok(())
    }

    /// It is boxed, because a dead connection starts it again.
    pub(super) fn attend(mut self: Box<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            loop {
                match self.find().await {
                    Ok(Found::New(backend)) => return boxed(backend.serve(self)).await,
                    Ok(Found::Idle(door)) => match door.send(self) {
                        Ok(()) => return,
                        Err(visitor) => self = visitor,
                    },
                    Err(failure) => return failure.report(&mut self.client).await,
                }
            }
        })
    }

    async fn find(&mut self) -> Result<Found, Failure> {
        loop {
            match self.wait().await? {
                Grant::AskPassword => drop(self.credentials.password(&mut self.client).await?),
                Grant::Reuse(door) => return Ok(Found::Idle(door)),
                Grant::Open(slot) => {
                    if let Some(found) = boxed(self.open(slot)).await? {
                        return Ok(found);
                    }
                }
            }
        }
    }

    async fn wait(&mut self) -> Result<Grant, Failure> {
        if self.worker.state.sessions.is_draining() {
            return Err(Failure::shutting_down());
        }
        let party = Party {
            key: self.key(true),
            user: xxh3_64(&self.login.user),
            database: xxh3_64(&self.login.database),
        };
        let (_place, grant) = self.pooler.enqueue(self.ticket, party);
        let (stream, input) = (self.client.stream(), &mut self.early_input);
        let departure = async {
            while input.len() < MAX_EARLY_BYTES {
                if !matches!(stream.read_buf(input).await, Ok(1..)) {
                    return;
                }
            }
            pending().await
        };
        tokio::select! {
            biased;
            grant = grant => return grant.map_err(|_| Failure::shutting_down()),
            () = departure => return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into()),
            () = sleep_until(self.deadline) => {}
        }
        self.pooler.timeouts.increment(1);
        let (options, pool) = (self.pooler.options, &self.pooler.inner.lock().pool);
        let ([active, idle, _], seconds) = (pool.counts(), options.timeout.as_secs_f32());
        let cause = if pool.is_down() {
            return Err(Failure::cannot_connect(format!(
                "it is still down after {seconds} s"
            )));
        } else if active + idle < options.size {
            "PostgreSQL has no room for another".to_owned()
        } else {
            format!("all {} of --pool-size are in use", options.size)
        };
        let message =
            format!("gcache proxy has had no free server connection for {seconds} s: {cause}");
        Err(Failure::refused(TOO_MANY_CONNECTIONS, message))
    }

    /// `None` if the client is to queue again.
    async fn open(&mut self, slot: Slot) -> Result<Option<Found>, Failure> {
        let result = timeout(LOGIN_TIMEOUT, self.log_in()).await;
        let (link, traces, identity, is_challenged) =
            match result.unwrap_or(Err(Failure::timed_out())) {
                Ok(login) => login,
                Err(failure) => {
                    let refuse = |refusal| {
                        self.pooler
                            .update(|it, now| it.pool.refuse(slot.id, refusal, now))
                    };
                    let is_retried =
                        refusal(&failure).is_some_and(refuse) && Instant::now() < self.deadline;
                    return if is_retried { Ok(None) } else { Err(failure) };
                }
            };
        // A password that the server has not checked must not become another client's way in.
        let (bare, key, hash) = (
            self.key(false),
            self.key(is_challenged),
            identity.as_ref().map(|it| it.hash),
        );
        let door = self.pooler.update(|it, now| {
            it.pool.note_challenge(bare, is_challenged, now);
            it.doors.remove(&it.pool.log_in(slot.id, key, hash, now)?)
        });
        let relay = Relay::new(self.login.clone()).pooled(traces);
        let backend = Box::new(Backend::new(link, relay, identity, slot, &self.worker));
        Ok(Some(match door {
            Some(door) => {
                self.worker.spawn_client(backend.close(true));
                Found::Idle(door)
            }
            None => Found::New(backend),
        }))
    }

    /// Also returns whether the server has asked for a password.
    async fn log_in(&mut self) -> Result<(Link, Traces, Option<Identity>, bool), Failure> {
        let mut link = connect(&self.worker).await?;
        let greeting = (self.credentials)
            .log_in(&mut link, &mut self.client)
            .await?;
        let (mut traces, request) = (Traces::new(&greeting.messages), Identity::request());
        let key = self.key(greeting.is_challenged);
        if !self.pooler.inner.lock().pool.is_identifiable(&key) {
            return Ok((link, traces, None, greeting.is_challenged));
        }
        let replies = Dialog::new(&mut *link.stream).ask(&request, false).await;
        let replies = replies.map_err(Failure::cannot_connect)?;
        wire::messages(&replies).for_each(|it| traces.note_reply(it.kind, it.body));
        let identity = Identity::new(&replies, &traces);
        if identity.is_none() {
            (self.pooler).warn("the server has a login trigger, is another pooler, or has refused the proxy's catalog query");
        }
        Ok((link, traces, identity, greeting.is_challenged))
    }
}

/// `None` if the client itself has failed.
fn refusal(failure: &Failure) -> Option<Refusal> {
    let (code, routine) = match failure {
        Failure::Client(_) => return None,
        Failure::Refused(code, _) => (Some(code.as_bytes()), None),
        Failure::Server(error) => (
            wire::error_field(error, b'C'),
            wire::error_field(error, b'R'),
        ),
    };
    Some(match code.unwrap_or_default() {
        // The message may be in any language.
        code if code == TOO_MANY_CONNECTIONS.as_bytes() => Refusal::Full(match routine {
            Some(b"InitializeSessionUserId") => Limit::Role,
            Some(b"CheckMyDatabase") => Limit::Database,
            _ => Limit::Server,
        }),
        b"57P01" | b"57P02" => Refusal::Down,
        code if code == CANNOT_CONNECT_NOW.as_bytes() => Refusal::Down,
        _ => Refusal::Denied,
    })
}
