//! Topology watches: streams updates to each watcher and tracks the epoch that it has applied.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{Stream, StreamExt};
use parking_lot::Mutex;
use prost::Message;
use tokio::sync::Notify;
use tokio::time::Instant;
use tonic::{Status, Streaming};

use super::departures::{Departure, Departures};
use crate::member::{ActiveMember, MemberContext};
use gcache_core::topology::state::State;
use gcache_raft::thread::Handle;
use gcache_rpc::control::departures::FollowerList;
use gcache_rpc::control::probe::{LOGIN_TIMEOUT, ORIGIN_TIMEOUT, Probe};
use gcache_rpc::control::to_wire;
use gcache_rpc::control_proto::{Process, ReachReply, Redirect, Topology, WatchRequest};
use gcache_types::ids::{ClusterId, Epoch, NodeId};

/// The stream of topologies sent to a watcher.
pub(super) type Topologies = Pin<Box<dyn Stream<Item = Result<Topology, Status>> + Send>>;

/// Maximum interval between messages, so that a watcher detects a failed or partitioned node.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);

/// Larger process descriptions are ignored. Their number is capped by the connection limit.
const MAX_PROCESS_BYTES: usize = 1 << 10;

/// Timeout for watchers to apply a topology that they were sent.
const APPLY_TIMEOUT: Duration = Duration::from_secs(1);

/// The topology watchers of this node ("followers" in the protocol), with the epoch that each has applied.
#[derive(Debug, Default)]
pub(super) struct Watchers {
    table: Mutex<WatcherTable>,
    /// Cached encoding of the latest state, shared by all watchers.
    encoded: Mutex<Option<(Arc<State>, Bytes)>>,
    changed: Notify,
}

#[derive(Debug, Default)]
struct WatcherTable {
    next: u64,
    epochs: BTreeMap<u64, Epoch>,
    /// The watchers that have identified themselves.
    processes: BTreeMap<u64, Process>,
    departures: Departures,
}

impl Watchers {
    /// Waits up to a second for all watchers to apply `epoch`, and counts those that have and have not. Cancel-safe.
    pub(super) async fn reach(&self, epoch: Epoch) -> ReachReply {
        let until = Instant::now() + APPLY_TIMEOUT;
        loop {
            let changed = self.changed.notified();
            let reply = self.count(epoch);
            if reply.behind == 0 || tokio::time::timeout_at(until, changed).await.is_err() {
                return self.count(epoch);
            }
        }
    }

    fn count(&self, epoch: Epoch) -> ReachReply {
        let table = self.table.lock();
        let reached = table
            .epochs
            .values()
            .filter(|applied| **applied >= epoch)
            .count();
        ReachReply {
            reached: reached as u64,
            behind: (table.epochs.len() - reached) as u64,
        }
    }

    /// Encodes a state once for all watchers.
    fn encode(&self, state: &Arc<State>) -> Bytes {
        let mut encoded = self.encoded.lock();
        match &*encoded {
            Some((cached, bytes)) if Arc::ptr_eq(cached, state) => bytes.clone(),
            _ => {
                let bytes = state.encode();
                *encoded = Some((Arc::clone(state), bytes.clone()));
                bytes
            }
        }
    }

    /// Lists the watchers that have identified themselves, and those that recently departed.
    pub(super) fn list(&self) -> FollowerList {
        let (table, now) = (self.table.lock(), Instant::now());
        FollowerList {
            followers: table.processes.values().cloned().collect(),
            lost: table.departures.recent(Departure::Lost, now),
            stopped: table.departures.recent(Departure::Stopped, now),
        }
    }

    /// Records that `process` is shutting down gracefully, whether or not it watches this node.
    pub(super) fn record_stop(&self, process: Process) {
        if process.encoded_len() > MAX_PROCESS_BYTES {
            return;
        }
        let (mut table, now) = (self.table.lock(), Instant::now());
        table.processes.retain(|_, other| *other != process);
        table.departures.record(process, Departure::Stopped, now);
    }

    /// Registers a watcher, which is counted from its first report until the returned guard is dropped.
    fn add(self: &Arc<Self>, process: Option<Process>, announces_stop: bool) -> WatcherGuard {
        let mut table = self.table.lock();
        let id = table.next;
        table.next += 1;
        let process = process.filter(|process| process.encoded_len() <= MAX_PROCESS_BYTES);
        if let Some(process) = process {
            table.departures.remove(&process);
            table.processes.insert(id, process);
        }
        WatcherGuard {
            id,
            announces_stop,
            watchers: Arc::clone(self),
        }
    }
}

/// Unregisters a watcher when dropped.
struct WatcherGuard {
    id: u64,
    /// Whether a disconnect without notice may be a crash.
    announces_stop: bool,
    watchers: Arc<Watchers>,
}

impl WatcherGuard {
    /// Records that this watcher has applied `epoch`.
    fn record_applied(&self, epoch: Epoch) {
        self.watchers.table.lock().epochs.insert(self.id, epoch);
        self.watchers.changed.notify_waiters();
    }
}

impl Drop for WatcherGuard {
    fn drop(&mut self) {
        let mut table = self.watchers.table.lock();
        table.epochs.remove(&self.id);
        // A connection that is being renewed overlaps with its replacement.
        if let Some(process) = table.processes.remove(&self.id)
            && self.announces_stop
            && !table.processes.values().any(|other| *other == process)
        {
            let now = Instant::now();
            table.departures.record(process, Departure::Lost, now);
        }
        drop(table);
        self.watchers.changed.notify_waiters();
    }
}

/// Returns a stream whose only message redirects the watcher to another node.
pub(super) fn redirect_response(redirect: Redirect) -> Topologies {
    let topology = Topology {
        redirect: Some(redirect),
        ..Topology::default()
    };
    Box::pin(futures_util::stream::once(async { Ok(topology) }))
}

/// Probes the origin, and returns a stream whose only message has the result.
pub(super) async fn probe_response(shared: &MemberContext, probe: Probe) -> Topologies {
    let lacks_origin = match (&shared.origin, probe) {
        (Some(origin), Probe::Connect) => !origin.probe(ORIGIN_TIMEOUT).await,
        (Some(origin), Probe::Login) => {
            let login = tokio::time::timeout(LOGIN_TIMEOUT, origin.test_login()).await;
            !matches!(login, Ok(Ok(())))
        }
        (None, _) => false,
    };
    let topology = Topology {
        lacks_origin,
        ..Topology::default()
    };
    Box::pin(futures_util::stream::once(async { Ok(topology) }))
}

/// Streams each applied topology newer than the epoch in `first`, until the watcher disconnects or the node stops.
pub(super) fn topologies(
    watchers: &Arc<Watchers>,
    shared: &Arc<MemberContext>,
    active_member: &ActiveMember,
    first: WatchRequest,
    requests: Streaming<WatchRequest>,
    announces_stop: bool,
) -> Topologies {
    let watcher = Watcher {
        shared: Arc::clone(shared),
        watchers: Arc::clone(watchers),
        raft: active_member.raft.clone(),
        cluster: active_member.ident.cluster,
        node: active_member.ident.node,
        last_epoch: Epoch(first.epoch),
        is_first: true,
    };
    let topologies = futures_util::stream::unfold(watcher, async |mut watcher| {
        let next = watcher.next().await?;
        Some((Ok(next), watcher))
    });
    // Reports are polled and dropped with the response stream, so a disconnected watcher is unregistered.
    let guard = watchers.add(first.follower, announces_stop);
    let reports = futures_util::stream::unfold((requests, guard), async |(mut requests, guard)| {
        // A watcher that sends no reports half-closes the stream.
        let request = requests.message().await.ok()??;
        guard.record_applied(Epoch(request.epoch));
        Some((Item::Report, (requests, guard)))
    });
    // End the response when the topology stream ends, even if the watcher is still sending reports.
    let end = futures_util::stream::once(async { Item::End });
    let merged = futures_util::stream::select(topologies.map(Item::Next).chain(end), reports);
    let merged = merged.take_while(|item| std::future::ready(!matches!(item, Item::End)));
    let merged = merged.filter_map(async |item| match item {
        Item::Next(topology) => Some(topology),
        Item::Report | Item::End => None,
    });
    let stop = shared.shutdown.clone();
    Box::pin(merged.take_until(async move { stop.begun().await }))
}

/// An event on a watcher's stream.
enum Item {
    Next(Result<Topology, Status>),
    Report,
    End,
}

/// Per-watcher state that determines the next message.
struct Watcher {
    shared: Arc<MemberContext>,
    watchers: Arc<Watchers>,
    raft: Handle,
    cluster: ClusterId,
    node: NodeId,
    last_epoch: Epoch,
    is_first: bool,
}

impl Watcher {
    /// Whether the node has the same membership as when the watch began. If not, the watcher must reconnect.
    fn is_current(&self) -> bool {
        let active_member = self.shared.active_member();
        active_member.is_some_and(|active_member| {
            active_member.ident.node == self.node && active_member.ident.cluster == self.cluster
        })
    }

    /// Returns a newer topology, or a heartbeat after [`HEARTBEAT_INTERVAL`]. Returns `None`, which ends the stream, if
    /// this node's membership has changed.
    async fn next(&mut self) -> Option<Topology> {
        let mut states = self.raft.state();
        let last_epoch = self.last_epoch;
        let newer = states.wait_for(|state| state.epoch() > last_epoch);
        let wait = if std::mem::take(&mut self.is_first) {
            Duration::ZERO
        } else {
            HEARTBEAT_INTERVAL
        };
        let newer = tokio::time::timeout(wait, newer).await;
        let newer = newer.map(|newer| newer.map(|state| Arc::clone(&state)));
        let newer = match newer {
            Ok(Ok(state)) => Some(state),
            Ok(Err(_)) => {
                // The Raft thread has exited, so there are no further updates.
                tokio::time::sleep(wait).await;
                if !self.is_current() {
                    return None;
                }
                None
            }
            Err(_) => None,
        };
        let is_isolated = self.shared.renewer.is_isolated();
        if let Some(state) = &newer {
            self.last_epoch = state.epoch();
        }
        Some(Topology {
            cluster: to_wire(self.cluster.0),
            epoch: self.last_epoch.0,
            state: newer.map_or_else(Bytes::new, |state| self.watchers.encode(&state)),
            is_isolated,
            redirect: None,
            lacks_origin: self.shared.lacks_origin(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_disconnect_without_the_promised_notice_counts_as_lost() {
        let watchers = Arc::new(Watchers::default());
        let counts = || {
            let list = watchers.list();
            (list.followers.len(), list.lost.len(), list.stopped.len())
        };
        let connect = |announces_stop| watchers.add(Some(Process::default()), announces_stop);
        drop(connect(false));
        assert_eq!(counts(), (0, 0, 0));

        let (old, renewed) = (connect(true), connect(true));
        drop(old);
        assert_eq!(counts(), (1, 0, 0));
        drop(renewed);
        assert_eq!(counts(), (0, 1, 0));

        let restarted = connect(true);
        assert_eq!(counts(), (1, 0, 0));
        watchers.record_stop(Process::default());
        drop(restarted);
        assert_eq!(counts(), (0, 0, 1));

        // The notice may also arrive after the stream has ended.
        drop(connect(true));
        watchers.record_stop(Process::default());
        assert_eq!(counts(), (0, 0, 1));
    }

    #[tokio::test(start_paused = true)]
    async fn reach_waits_for_all_followers_up_to_a_timeout() {
        let watchers = Arc::new(Watchers::default());
        let count = async |epoch| {
            let reply = watchers.reach(Epoch(epoch)).await;
            (reply.reached, reply.behind)
        };
        assert_eq!(count(9).await, (0, 0));
        let (first, second) = (watchers.add(None, false), watchers.add(None, false));
        first.record_applied(Epoch(9));
        second.record_applied(Epoch(8));
        assert_eq!(count(8).await, (2, 0));
        let started_at = Instant::now();
        assert_eq!(count(9).await, (1, 1));
        assert_eq!(started_at.elapsed(), APPLY_TIMEOUT);
        let apply = async {
            tokio::time::sleep(Duration::from_millis(300)).await;
            second.record_applied(Epoch(9));
        };
        let (counts, ()) = tokio::join!(count(9), apply);
        assert_eq!(counts, (2, 0));
        assert!(started_at.elapsed() < 2 * APPLY_TIMEOUT);
        drop(second);
        assert_eq!(count(10).await, (0, 1));
        drop(first);
        assert_eq!(count(10).await, (0, 0));
    }
}
