//! Transport tests over real sockets, and their fixtures: nodes, a relay and wait helpers.

mod invalid_input;
mod messages;
mod peers;
#[expect(dead_code, reason = "other tests and benchmarks use the rest")]
#[path = "../../../../../testkit/relay.rs"]
mod relay;
mod snapshots;

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::limits::*;
use super::*;
use gcache_runtime::net::{BACKLOG, listen};
use gcache_types::ids::Incarnation;

/// Long enough for an overloaded machine. Only a failing test reaches it.
const TIMEOUT: Duration = Duration::from_secs(30);

const CLUSTER: ClusterId = ClusterId(0xc1);
const LOOPBACK: Ipv4Addr = Ipv4Addr::LOCALHOST;

/// A node that only has a transport.
struct Node {
    id: NodeId,
    address: SocketAddr,
    transport: Transport,
    received: mpsc::UnboundedReceiver<Envelope>,
    reports: mpsc::UnboundedReceiver<Report>,
    /// Simulates a full Raft inbox.
    is_full: Arc<AtomicBool>,
    registry: Registry,
    shutdown: Shutdown,
}

impl Node {
    /// Starts a node on a free port.
    fn start(id: u64) -> Self {
        Self::start_at(id, (LOOPBACK, 0).into())
    }

    fn start_at(id: u64, address: SocketAddr) -> Self {
        let listener = listen(address, "Raft", BACKLOG).unwrap();
        let address = listener.local_addr().unwrap();
        let (inbox_tx, received) = mpsc::unbounded_channel();
        let (reporter, reports) = mpsc::unbounded_channel();
        let is_full = Arc::new(AtomicBool::new(false));
        let (full, registry, shutdown) = (is_full.clone(), Registry::new(), Shutdown::new());
        let parts = Parts {
            listener,
            cluster: CLUSTER,
            node: NodeId(id),
            from: LOOPBACK.into(),
            gate: Gate::default(),
            address: Some(address.into()),
            inbox: Arc::new(move |envelope| {
                if full.load(Ordering::SeqCst) {
                    return Err(Full);
                }
                inbox_tx.send(envelope).map_err(|_| Full)
            }),
            report: Arc::new(move |report| {
                // The receiver is dropped when the test ends.
                let _ = reporter.send(report);
            }),
            shutdown: shutdown.clone(),
        };
        Self {
            id: NodeId(id),
            address,
            transport: Transport::start(parts, &registry),
            received,
            reports,
            is_full,
            registry,
            shutdown,
        }
    }

    /// Sets the peers' addresses.
    fn set_peers(&self, others: &[(u64, SocketAddr)]) {
        let listing = |&(id, address): &(u64, SocketAddr)| listing(id, 1, address);
        self.transport.set_addresses(others.iter().map(listing));
    }

    fn send(&self, lane: Lane, to: u64, message: impl Into<Bytes>) {
        self.transport.send(lane, envelope(self.id.0, to, message));
    }

    async fn next(&mut self) -> Envelope {
        with_timeout("a message", self.received.recv())
            .await
            .unwrap()
    }

    async fn next_text(&mut self) -> String {
        let message = self.next().await.message;
        String::from_utf8_lossy(&message[..message.len().min(99)]).into_owned()
    }

    async fn next_report(&mut self) -> Report {
        with_timeout("a report", self.reports.recv()).await.unwrap()
    }

    /// The value of the metric whose line begins with `name`; 0 if there is none.
    fn count(&self, name: &str) -> u64 {
        let text = self.registry.render();
        let line = text.lines().find_map(|line| line.strip_prefix(name));
        line.map_or(0, |value| value.trim().parse().unwrap())
    }

    fn dropped(&self, lane: &str, reason: &str) -> u64 {
        let labels = format!(r#"{{lane="{lane}",reason="{reason}"}}"#);
        self.count(&format!("gcache_raft_dropped_messages_total{labels}"))
    }

    async fn stop(&self) {
        assert!(self.shutdown.finish(TIMEOUT).await, "tasks are left");
    }
}

/// Starts nodes 1 and 2, each with the other's address.
fn pair() -> (Node, Node) {
    let (node_1, node_2) = (Node::start(1), Node::start(2));
    node_1.set_peers(&[(2, node_2.address)]);
    node_2.set_peers(&[(1, node_1.address)]);
    (node_1, node_2)
}

fn listing(id: u64, incarnation: u64, address: SocketAddr) -> AddressEntry {
    AddressEntry {
        node: NodeId(id),
        incarnation: Incarnation(incarnation),
        address: address.into(),
    }
}

fn envelope(from: u64, to: u64, message: impl Into<Bytes>) -> Envelope {
    Envelope {
        cluster: CLUSTER,
        from: NodeId(from),
        incarnation: Incarnation(1),
        to: NodeId(to),
        checkpoint: Some((64, 7)),
        message: message.into(),
    }
}

/// Returns bytes that vary with their offset.
fn pattern(len: usize) -> Bytes {
    (0..len).map(|i| (i % 251) as u8).collect()
}

async fn with_timeout<T>(description: &str, future: impl Future<Output = T>) -> T {
    match timeout(TIMEOUT, future).await {
        Ok(value) => value,
        Err(_) => panic!("not within {TIMEOUT:?}: {description}"),
    }
}

/// Polls every few milliseconds until `condition` returns true.
async fn until(description: &str, mut condition: impl FnMut() -> bool) {
    let polling = async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    with_timeout(description, polling).await;
}
