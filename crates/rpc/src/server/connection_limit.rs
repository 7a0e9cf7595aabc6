//! Connection limits on the gRPC port: frontends cannot take the connections that nodes and operators need.
//!
//! Without TLS, a connection's purpose is unknown until its first call. The port therefore accepts more connections
//! than `node.max_connections`, and the calls that frontends make must [admit](Ticket::admit) their connection. A
//! connection above the limit gets an error that names the setting, and is then closed.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::BoxFuture;
use metrics::Counter;
use tokio::io::{AsyncRead, ReadBuf};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tonic::body::Body;
use tonic::transport::server::Connected;
use tonic::{Request, Status};

use crate::headers::REPLACEMENT_HEADER;
use gcache_core::topology::model::member::MAX_MEMBERS;
use gcache_runtime::delegate_writes;
use gcache_runtime::metrics::{NODE_REFUSED_CALLS, Registry};
use gcache_runtime::net::Accepted;
use gcache_runtime::security::Peer;

/// How long a connection that is idle, or that only watches the topology, stays outside the limits. This is long enough
/// for an operator's command to read the topology.
const GRACE_PERIOD: Duration = Duration::from_secs(10);

/// How long a refused connection stays open, so that the error reaches the client.
const LINGER: Duration = Duration::from_secs(1);

/// Connections that frontends can never use. Each member needs one for its lease, one for replication and one for a
/// transfer. The rest is for their replacements, operators, health checks and connections that are being opened.
const RESERVE: usize = 4 * MAX_MEMBERS;

/// Maximum file descriptors reserved for the Raft port, the admin port, outgoing connections and files.
const OTHER_FILES: usize = 2_048;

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
    pub(super) fn new(capacity: Capacity, registry: &Registry) -> Arc<Self> {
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
        let result = self.0.try_update(Ordering::Relaxed, Ordering::Relaxed, add);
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

/// The limits of the gRPC port, in connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Capacity {
    /// Connections with a pipeline or lookups. Topology watches and ping connections each have the same limit.
    pub(crate) clients: usize,
    /// How far replacements of open connections may exceed `clients`, until the old connections close.
    overlap: usize,
    /// Refused connections that stay open until the client has read the reason.
    refused: usize,
    /// All connections except those for pings. Further ones wait in the kernel's backlog.
    pub(crate) total: usize,
}

impl Capacity {
    /// The limits for `node.max_connections`, lowered to fit into `open_files` file descriptors.
    pub(crate) fn new(max_connections: usize, open_files: usize) -> Self {
        let available = open_files - OTHER_FILES.min(open_files / 4);
        // Each client may also have a watch and a ping connection. The rest is for overlap and the reserve.
        let clients = max_connections.min(available / 4).max(1);
        let overlap = clients.div_ceil(8);
        let held = 2 * (clients + overlap);
        let reserve = available.saturating_sub(held + clients).clamp(1, RESERVE);
        Self {
            clients,
            overlap,
            refused: reserve.div_ceil(4),
            total: held + reserve,
        }
    }
}

/// An accepted connection whose reads fail once it has been refused.
pub(super) struct Limited {
    stream: Accepted,
    connection: Arc<Connection>,
    /// None once the connection is admitted, so that pipelines do not poll it.
    must_close: Option<BoxFuture<'static, bool>>,
}

impl Limited {
    pub(crate) fn new(stream: Accepted, limiter: &Arc<ConnectionLimiter>) -> Self {
        let connection = Connection::new(limiter);
        Self {
            stream,
            must_close: Some(Box::pin(Arc::clone(&connection).must_close())),
            connection,
        }
    }
}

/// Connection information attached to each request.
#[derive(Clone)]
pub(super) struct Info {
    peer: Peer,
    connection: Arc<Connection>,
}

impl Connected for Limited {
    type ConnectInfo = Info;

    fn connect_info(&self) -> Info {
        Info {
            peer: self.stream.connect_info(),
            connection: Arc::clone(&self.connection),
        }
    }
}

/// Records a request on its connection, and adds the extensions for authorization and connection limits. Every request
/// of a [`Limited`] connection must pass through here: a request without a [`Peer`] is treated as plaintext.
pub(super) fn identify(request: &mut http::Request<Body>, info: &Info) {
    let Info { peer, connection } = info.clone();
    connection.record_call(request.uri().path());
    request.extensions_mut().insert(peer);
    request.extensions_mut().insert(connection);
}

impl AsyncRead for Limited {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if let Some(decision) = &mut self.must_close
            && let Poll::Ready(must_close) = decision.as_mut().poll(cx)
        {
            if must_close {
                self.must_close = Some(Box::pin(std::future::ready(true)));
                return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
            }
            self.must_close = None;
        }
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

delegate_writes!(Limited);

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;
    use tokio::time::Instant;

    use super::*;

    const WATCH: &str = "/gcache.control.v1.Control/Watch";
    const RENEW: &str = "/gcache.control.v1.Control/Renew";

    /// Creates a limiter that admits one client.
    fn limiter() -> Arc<ConnectionLimiter> {
        ConnectionLimiter::new(Capacity::new(1, 1 << 20), &Registry::new())
    }

    fn admitted(
        limiter: &Arc<ConnectionLimiter>,
        purpose: Purpose,
        is_replacement: bool,
    ) -> Option<Arc<Connection>> {
        let connection = Connection::new(limiter);
        connection
            .admit(purpose, is_replacement)
            .then_some(connection)
    }

    #[test]
    fn lookups_and_watches_have_separate_limits_that_count_connections() {
        let limiter = limiter();
        let lookups = admitted(&limiter, Purpose::Lookups, false).unwrap();
        assert!(lookups.admit(Purpose::Lookups, false), "a second call");
        assert!(admitted(&limiter, Purpose::Lookups, false).is_none());
        let _watch = admitted(&limiter, Purpose::Watch, false).unwrap();
        assert!(admitted(&limiter, Purpose::Watch, false).is_none());
        drop(lookups);
        assert!(admitted(&limiter, Purpose::Lookups, false).is_some());
    }

    #[test]
    fn a_replacement_inherits_the_slot_of_the_connection_that_it_replaces() {
        let limiter = limiter();
        let old = admitted(&limiter, Purpose::Lookups, false).unwrap();
        let _new = admitted(&limiter, Purpose::Lookups, true).unwrap();
        assert!(admitted(&limiter, Purpose::Lookups, true).is_none());
        drop(old);
        assert!(admitted(&limiter, Purpose::Lookups, false).is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn refused_connections_are_closed_and_only_some_of_them_linger() {
        let limiter = limiter();
        let holder = admitted(&limiter, Purpose::Lookups, false).unwrap();
        assert!(!Arc::clone(&holder).must_close().await);
        let start = Instant::now();
        let refused = (0..limiter.capacity.total).map(async |_| {
            let connection = Connection::new(&limiter);
            assert!(!connection.admit(Purpose::Lookups, false));
            assert!(connection.must_close().await);
            start.elapsed()
        });
        // Unconstrained, so that the cooperative budget does not let the paused clock advance.
        let closed = tokio::task::unconstrained(join_all(refused)).await;
        let lingered = closed.iter().filter(|after| !after.is_zero());
        assert_eq!(lingered.count(), limiter.capacity.refused);
        assert!(closed.iter().all(|after| *after <= LINGER));
    }

    #[tokio::test(start_paused = true)]
    async fn connections_without_access_to_the_reserve_count_after_the_grace_period() {
        let limiter = limiter();
        let mut open = Vec::new();
        for (path, must_close) in [
            (None, Some(false)),
            (None, Some(true)),
            (Some(WATCH), Some(false)),
            (Some(WATCH), Some(true)),
            (Some(RENEW), None),
            (Some("/gcache.v1.Cache/HandOver"), None),
            (Some("/gcache.changes.v1.Changes/Subscribe"), None),
            (Some("/grpc.health.v1.Health/Watch"), None),
            // Lookups rejected before the limit check, and methods that nodes and operators do not need.
            (Some("/gcache.v1.Cache/Get"), Some(true)),
            (Some("/gcache.v1.Cache/Pipeline"), Some(true)),
            (Some("/other.Service/Method"), Some(true)),
        ] {
            let connection = Connection::new(&limiter);
            if let Some(path) = path {
                connection.record_call(path);
            }
            let start = Instant::now();
            let decision = timeout(2 * GRACE_PERIOD, Arc::clone(&connection).must_close());
            assert_eq!(decision.await.ok(), must_close, "{path:?}");
            assert!(start.elapsed() >= GRACE_PERIOD);
            open.push(connection);
        }
    }

    #[test]
    fn the_setting_applies_unchanged_if_there_are_enough_file_descriptors() {
        for max in [1, 24, 1_024, 65_536] {
            let capacity = Capacity::new(max, 1 << 20);
            assert_eq!(capacity.clients, max);
            assert_eq!(capacity.total - 2 * (max + capacity.overlap), RESERVE);
        }
    }

    #[test]
    fn clients_leave_connections_and_file_descriptors_for_others() {
        for open_files in [256, 1_024, 4_096, 20_000, 65_535, usize::MAX] {
            for max in [1, 24, 1_024, 65_536] {
                let capacity = Capacity::new(max, open_files);
                let held = 2 * (capacity.clients + capacity.overlap) + capacity.refused;
                assert!(capacity.total >= held + 24, "{capacity:?}");
                let pings = capacity.clients;
                assert!(capacity.total + pings + 64 <= open_files, "{capacity:?}");
            }
        }
    }
}
