//! Connection limits on the gRPC port: frontends cannot take the connections that nodes and operators need.
//!
//! Without TLS, a connection's purpose is unknown until its first call. The port therefore accepts more connections
//! than `node.max_connections`, and the calls that frontends make must [admit](Ticket::admit) their connection. A
//! connection above the limit gets an error that names the setting, and is then closed.

mod capacity;
mod connection;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use metrics::Counter;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tonic::{Request, Status};

pub(super) use self::capacity::Capacity;
pub(super) use self::connection::{Info, Limited, identify};
use crate::headers::REPLACEMENT_HEADER;
use gcache_runtime::metrics::{NODE_REFUSED_CALLS, Registry};

/// How long a connection that is idle, or that only watches the topology, stays outside the limits. This is long enough
/// for an operator's command to read the topology.
const GRACE_PERIOD: Duration = Duration::from_secs(10);

/// How long a refused connection stays open, so that the error reaches the client.
const LINGER: Duration = Duration::from_secs(1);

/// The use of a connection that counts against a limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// A pipeline, or unary lookups.
    Lookups,
    /// A frontend's topology watch. It has a separate limit, so that surplus pipelines cannot freeze a frontend's view.
    Watch,
}

/// The request data needed for the limit check, usable after the request is consumed.
pub struct Ticket {
    /// None if the request did not come through the port.
    connection: Option<Arc<Connection>>,
    is_replacement: bool,
}

impl Ticket {
    /// Reads the request's connection, and whether the request has the replacement header.
    pub fn from_request<T>(request: &Request<T>) -> Self {
        Self {
            connection: request.extensions().get().cloned(),
            is_replacement: request.metadata().contains_key(REPLACEMENT_HEADER),
        }
    }

    /// Counts the request's connection against the limit for `purpose` until it closes.
    ///
    /// # Errors
    /// The limit is reached. The connection is closed shortly afterwards.
    pub fn admit(self, purpose: Purpose) -> Result<(), Status> {
        match self.connection {
            Some(connection) if !connection.admit(purpose, self.is_replacement) => {
                Err(connection.limiter.refusal(purpose))
            }
            _ => Ok(()),
        }
    }
}

/// The connections of one port, by use.
pub(crate) struct ConnectionLimiter {
    capacity: Capacity,
    lookups: Slots,
    watches: Slots,
    lingering: Slots,
    refused: Counter,
}

impl ConnectionLimiter {
    pub(crate) fn new(capacity: Capacity, registry: &Registry) -> Arc<Self> {
        let labels = [("group", ""), ("limit", "max_connections")];
        Arc::new(Self {
            capacity,
            lookups: Slots::default(),
            watches: Slots::default(),
            lingering: Slots::default(),
            refused: registry.counter(NODE_REFUSED_CALLS, &labels),
        })
    }

    fn refusal(&self, purpose: Purpose) -> Status {
        let limit = self.capacity.clients;
        Status::resource_exhausted(match purpose {
            Purpose::Lookups => format!(
                "the node has reached its limit of {limit} client connections, and each frontend worker needs one: \
                 raise node.max_connections, or lower process.workers on the frontends"
            ),
            Purpose::Watch => format!(
                "the node has reached its limit of {limit} topology watches: raise node.max_connections"
            ),
        })
    }
}

/// A connection counter. The caller passes the limit with each acquisition.
#[derive(Default)]
struct Slots(Arc<AtomicUsize>);

/// Counts one connection until it is dropped.
struct Slot(Arc<AtomicUsize>);

impl Slots {
    fn take(&self, limit: usize) -> Option<Slot> {
        let add = |count| (count < limit).then_some(count + 1);
        let result = self
            .0
            .fetch_update(Ordering::Relaxed, Ordering::Relaxed, add);
        result.is_ok().then(|| Slot(Arc::clone(&self.0)))
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The classification of a connection.
enum State {
    /// No calls so far, or only calls that give no access to the reserve, such as a rejected lookup.
    Idle,
    /// The connection watches the topology without identifying itself as a frontend, as an operator does.
    Watching,
    /// The connection has made a call that [uses the reserve](uses_reserve).
    Exempt,
    Admitted {
        _slot: Slot,
    },
    Refused,
}

/// Whether the gRPC method at `path` is one that nodes, operators or health checks call.
fn uses_reserve(path: &str) -> bool {
    match path.rsplit_once('/') {
        Some(("/gcache.v1.Cache", method)) => matches!(method, "HandOver" | "Explain" | "Demand"),
        Some(("/gcache.changes.v1.Changes", _)) => true,
        Some(("/gcache.control.v1.Control" | "/grpc.health.v1.Health", _)) => true,
        _ => false,
    }
}

/// The limit state of one connection, shared by its socket and its requests.
struct Connection {
    limiter: Arc<ConnectionLimiter>,
    state: watch::Sender<State>,
}

impl Connection {
    fn new(limiter: &Arc<ConnectionLimiter>) -> Arc<Self> {
        Arc::new(Self {
            limiter: Arc::clone(limiter),
            state: watch::Sender::new(State::Idle),
        })
    }

    /// Records a call of the gRPC method at `path`.
    fn record_call(&self, path: &str) {
        // Return false to skip the notification, because no task waits for these states.
        self.state.send_if_modified(|state| {
            if matches!(state, State::Idle | State::Watching) {
                if path == "/gcache.control.v1.Control/Watch" {
                    *state = State::Watching;
                } else if uses_reserve(path) {
                    *state = State::Exempt;
                }
            }
            false
        });
    }

    /// Returns whether the connection is admitted. The first decision is final.
    fn admit(&self, purpose: Purpose, is_replacement: bool) -> bool {
        let limiter = &self.limiter;
        let slots = match purpose {
            Purpose::Lookups => &limiter.lookups,
            Purpose::Watch => &limiter.watches,
        };
        let limit =
            limiter.capacity.clients + usize::from(is_replacement) * limiter.capacity.overlap;
        self.state.send_if_modified(|state| {
            if matches!(state, State::Admitted { .. } | State::Refused) {
                return false;
            }
            *state = if let Some(slot) = slots.take(limit) {
                State::Admitted { _slot: slot }
            } else {
                limiter.refused.increment(1);
                State::Refused
            };
            true
        });
        self.is_admitted()
    }

    fn is_admitted(&self) -> bool {
        matches!(*self.state.borrow(), State::Admitted { .. })
    }

    async fn wait_for_decision(&self) {
        let is_decided = |state: &State| matches!(state, State::Admitted { .. } | State::Refused);
        let mut states = self.state.subscribe();
        drop(states.wait_for(is_decided).await);
    }

    /// Resolves to true when the connection must be closed, or to false once it is admitted.
    async fn must_close(self: Arc<Self>) -> bool {
        if timeout(GRACE_PERIOD, self.wait_for_decision())
            .await
            .is_err()
        {
            let purpose = match *self.state.borrow() {
                State::Idle => Some(Purpose::Lookups),
                State::Watching => Some(Purpose::Watch),
                State::Exempt | State::Admitted { .. } | State::Refused => None,
            };
            if let Some(purpose) = purpose {
                return !self.admit(purpose, false);
            }
            self.wait_for_decision().await;
        }
        if self.is_admitted() {
            return false;
        }
        // Limit lingering connections, or clients that reconnect in a loop could fill the reserve with them.
        if let Some(_slot) = self.limiter.lingering.take(self.limiter.capacity.refused) {
            sleep(LINGER).await;
        }
        true
    }
}
