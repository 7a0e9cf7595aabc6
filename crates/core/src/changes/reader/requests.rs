//! Barrier requests, from their arrival until a probe gives them a position. Pure.
//!
//! A request may only use a probe, and a fingerprint check, that started after it arrived.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;

use super::interface::{Action, Output};
use gcache_types::ids::{GroupId, Millis, NodeId};

/// The shortest time between two fingerprint checks.
const CHECK_INTERVAL_MS: u64 = 250;

/// The same after a migration, while barriers wait for the check.
const EARLY_CHECK_INTERVAL_MS: u64 = 50;

/// Nodes align their periodic requests. A check waits this long for those of the other nodes.
const GATHER_MS: u64 = 10;

/// A node observes other nodes' barriers until it has sent this many periodic requests without an immediate one.
const OBSERVED_PERIODS: u8 = 8;

/// The latest request of each node. A barrier for that request also satisfies the node's earlier requests.
pub(super) type Requests = BTreeMap<NodeId, u64>;

/// Requests that share one probe, and therefore one WAL position.
#[derive(Debug, Default)]
pub(super) struct RequestBatch {
    pub(super) requests: Requests,
    /// The last immediate requests of other nodes, whose reads are likely to bring the same tokens.
    pub(super) observers: Requests,
    /// Whether the barrier must reach the insert position, even if no commit needs that.
    pub(super) needs_position: bool,
    /// For periodic requests, the groups whose fingerprints were unchanged, in ascending order.
    pub(super) verified: Option<Vec<GroupId>>,
}

#[derive(Debug, Default)]
pub(super) struct RequestQueue {
    immediate: Requests,
    needs_position: bool,
    /// Each node's last immediate request, and the number of periodic ones since.
    recent: BTreeMap<NodeId, (u64, u8)>,
    periodic: Requests,
    /// The connected nodes that have sent a periodic request.
    senders: BTreeSet<NodeId>,
    /// Since when `periodic` has waited for some of them.
    gathering_since: Option<Millis>,
    /// Whether a fingerprint check is due even without a request.
    needs_check: bool,
    needs_early_check: bool,
    checking: Option<Requests>,
    checked: Option<RequestBatch>,
    next_check_at: Millis,
    probing: Vec<RequestBatch>,
}

impl RequestQueue {
    pub(super) fn add(&mut self, node: NodeId, request: u64, is_periodic: bool) {
        let requests = if is_periodic {
            self.senders.insert(node);
            &mut self.periodic
        } else {
            &mut self.immediate
        };
        let latest = requests.entry(node).or_default();
        *latest = request.max(*latest);
        if !is_periodic {
            self.recent.insert(node, (*latest, 0));
        } else if let Some((_, periods)) = self.recent.get_mut(&node) {
            *periods = periods.saturating_add(1);
        }
    }

    pub(super) fn require_position(&mut self) {
        self.needs_position = true;
    }

    pub(super) fn require_check(&mut self) {
        self.needs_check = true;
    }

    pub(super) fn require_early_check(&mut self) {
        (self.needs_check, self.needs_early_check) = (true, true);
    }

    pub(super) fn remove_node(&mut self, node: NodeId) {
        self.immediate.remove(&node);
        self.recent.remove(&node);
        self.periodic.remove(&node);
        self.senders.remove(&node);
    }

    /// Returns whether a fingerprint check starts.
    pub(super) fn poll(&mut self, now: Millis, output: &mut Output) -> bool {
        let starts = (self.needs_check || !self.periodic.is_empty())
            && self.checking.is_none()
            && self.checked.is_none()
            && output.is_due(self.check_at(now), now);
        if starts {
            (self.needs_check, self.needs_early_check) = (false, false);
            self.gathering_since = None;
            self.checking = Some(mem::take(&mut self.periodic));
            self.next_check_at = now.plus(CHECK_INTERVAL_MS);
            output.actions.push(Action::CheckFingerprints);
        }
        starts
    }

    fn check_at(&mut self, now: Millis) -> Millis {
        if self.needs_early_check {
            let lead_ms = CHECK_INTERVAL_MS - EARLY_CHECK_INTERVAL_MS;
            return Millis(self.next_check_at.0.saturating_sub(lead_ms));
        }
        if self.needs_check || self.periodic.len() == self.senders.len() {
            return self.next_check_at;
        }
        let gathered_at = self.gathering_since.get_or_insert(now).plus(GATHER_MS);
        self.next_check_at.max(gathered_at)
    }

    pub(super) fn fingerprints_checked(&mut self, unchanged: &[GroupId]) {
        if let Some(requests) = self.checking.take().filter(|it| !it.is_empty()) {
            let mut verified = unchanged.to_vec();
            verified.sort_unstable();
            let verified = Some(verified);
            self.checked = Some(RequestBatch {
                requests,
                verified,
                ..RequestBatch::default()
            });
        }
    }

    pub(super) fn needs_probe(&self) -> bool {
        !self.immediate.is_empty() || self.checked.is_some()
    }

    pub(super) fn probe_started(&mut self) {
        self.probing.extend(self.checked.take());
        if !self.immediate.is_empty() {
            let observers = self.recent.iter().filter_map(|(node, (request, periods))| {
                let is_observer = *periods < OBSERVED_PERIODS && !self.immediate.contains_key(node);
                is_observer.then_some((*node, *request))
            });
            let observers = observers.collect();
            self.probing.push(RequestBatch {
                observers,
                requests: mem::take(&mut self.immediate),
                needs_position: mem::take(&mut self.needs_position),
                verified: None,
            });
        }
    }

    /// Removes and returns the requests that were waiting for the finished probe.
    pub(super) fn probe_finished(&mut self) -> Vec<RequestBatch> {
        mem::take(&mut self.probing)
    }
}
