//! Runs the [pool](crate::pool) for all workers, and passes its orders to the tasks of clients and server connections.
//!
//! A server connection keeps its task and its thread, and each client moves there.

mod backend;
mod visitor;

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use metrics::Counter;
use parking_lot::Mutex;
use ring::hmac;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use self::visitor::Visitor;
pub(super) use self::visitor::admit;
use crate::pool::{Id, Key, Order, Party, Pool, Ticket};
use gcache_runtime::metrics::Registry;

const TICK: Duration = Duration::from_millis(100);
const WARNING_INTERVAL: Duration = Duration::from_mins(10);

/// The limits of a pool.
#[derive(Clone, Copy, Debug)]
pub struct PoolOptions {
    /// The most server connections.
    pub size: usize,
    /// How long a client waits for one.
    pub timeout: Duration,
}

/// Gives a client to an idle connection, which closes if this is dropped.
type Door = oneshot::Sender<Box<Visitor>>;

enum Grant {
    Reuse(Door),
    Open(Slot),
    AskPassword,
}

struct Inner {
    pool: Pool,
    waiters: HashMap<Ticket, oneshot::Sender<Grant>>,
    doors: HashMap<Id, Door>,
}

pub(super) struct Pooler {
    inner: Mutex<Inner>,
    options: PoolOptions,
    secret: hmac::Key,
    started_at: Instant,
    tickets: AtomicU64,
    next_warning: Mutex<Duration>,
    new_sessions: Counter,
    reused_sessions: Counter,
    timeouts: Counter,
}

/// A server connection's place in the pool, until it is dropped.
struct Slot {
    pooler: Arc<Pooler>,
    id: Id,
}

/// A client's place in the queue, until it is dropped.
struct Place<'a>(&'a Arc<Pooler>, Ticket);

impl Pooler {
    pub(super) fn new(options: PoolOptions, registry: &Registry) -> Arc<Self> {
        let clients = |it| registry.counter("gcache_proxy_pool_clients_total", &[("outcome", it)]);
        let connections = |it| registry.gauge("gcache_proxy_pool_connections", &[("state", it)]);
        let pooler = Arc::new(Self {
            inner: Mutex::new(Inner {
                pool: Pool::new(options.size, options.timeout),
                waiters: HashMap::new(),
                doors: HashMap::new(),
            }),
            options,
            secret: hmac::Key::new(hmac::HMAC_SHA256, &rand::random::<[u8; 32]>()),
            started_at: Instant::now(),
            tickets: AtomicU64::new(0),
            next_warning: Mutex::default(),
            new_sessions: clients("new"),
            reused_sessions: clients("reused"),
            timeouts: clients("timeout"),
        });
        let waiting = registry.gauge("gcache_proxy_pool_waiting_clients", &[]);
        let (gauges, weak) = (
            [connections("active"), connections("idle"), waiting],
            Arc::downgrade(&pooler),
        );
        registry.on_scrape(move || {
            let counts = weak.upgrade().map(|it| it.inner.lock().pool.counts());
            for (gauge, count) in gauges.iter().zip(counts.unwrap_or_default()) {
                gauge.set(count as f64);
            }
            counts.is_some()
        });
        pooler
    }

    /// A startup message begins with its length, so no two inputs are the same.
    fn key(&self, packet: &[u8], password: Option<&[u8]>) -> Key {
        let mut context = hmac::Context::with_key(&self.secret);
        for part in [
            packet,
            &[u8::from(password.is_some())],
            password.unwrap_or_default(),
        ] {
            context.update(part);
        }
        context
            .sign()
            .as_ref()
            .try_into()
            .expect("SHA-256 has 32 bytes")
    }

    fn warn(&self, reason: &str) {
        let (mut next, now) = (self.next_warning.lock(), self.started_at.elapsed());
        if now >= *next {
            *next = now + WARNING_INTERVAL;
            tracing::warn!(reason, "a server connection cannot be reused");
        }
    }

    fn next_ticket(&self) -> Ticket {
        self.tickets.fetch_add(1, Ordering::Relaxed)
    }

    /// Changes the pool, and carries out the orders that follow.
    fn update<T>(self: &Arc<Self>, change: impl FnOnce(&mut Inner, Duration) -> T) -> T {
        let mut inner = self.inner.lock();
        let now = self.started_at.elapsed();
        let (result, mut grants) = (change(&mut inner, now), Vec::new());
        for order in inner.pool.dispatch(now) {
            let (ticket, grant) = match order {
                Order::Reuse(ticket, id) => (ticket, inner.doors.remove(&id).map(Grant::Reuse)),
                Order::Open(ticket, id) => {
                    let pooler = Arc::clone(self);
                    (ticket, Some(Grant::Open(Slot { pooler, id })))
                }
                Order::AskPassword(ticket) => (ticket, Some(Grant::AskPassword)),
                Order::Close(id) => {
                    inner.doors.remove(&id);
                    continue;
                }
            };
            grants.push((inner.waiters.remove(&ticket), grant));
        }
        // A grant that is dropped takes the lock.
        drop(inner);
        for (waiter, grant) in grants {
            let _has_left = waiter.zip(grant).map(|(waiter, grant)| waiter.send(grant));
        }
        result
    }

    fn enqueue(
        self: &Arc<Self>,
        ticket: Ticket,
        party: Party,
    ) -> (Place<'_>, oneshot::Receiver<Grant>) {
        let (sender, receiver) = oneshot::channel();
        self.update(|it, now| {
            it.waiters.insert(ticket, sender);
            it.pool.enqueue(ticket, party, now);
        });
        (Place(self, ticket), receiver)
    }

    /// Closes the idle connections, and each other one after its client.
    pub(super) fn retire_all(self: &Arc<Self>) {
        self.update(|it, _| it.pool.retire_all());
    }

    /// Also turns away the waiting clients, and reuses no later connection.
    pub(super) fn drain(self: &Arc<Self>) {
        self.update(|it, _| {
            it.pool.drain();
            it.waiters
                .drain()
                .for_each(|(ticket, _)| it.pool.dequeue(ticket));
        });
    }

    /// Never returns.
    pub(super) async fn keep(self: Arc<Self>) {
        loop {
            sleep(TICK).await;
            self.update(|it, now| it.pool.sweep(now));
        }
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.pooler.update(|it, now| {
            it.doors.remove(&self.id);
            it.pool.remove(self.id, now);
        });
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        let mut inner = self.0.inner.lock();
        inner.waiters.remove(&self.1);
        inner.pool.dequeue(self.1);
    }
}
