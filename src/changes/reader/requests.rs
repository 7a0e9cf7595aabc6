//! Barrier requests, from their arrival until a probe gives them a position. Pure.
//!
//! A request may only use a probe, and a fingerprint check, that started after it arrived.

use std::collections::BTreeMap;
use std::mem;

use super::interface::{Action, Output};
use crate::ids::{GroupId, Millis, NodeId};

/// The shortest time between two fingerprint checks.
const CHECK_INTERVAL_MS: u64 = 250;

/// The latest request of each node. A barrier for that request also satisfies the node's earlier requests.
pub(super) type Requests = BTreeMap<NodeId, u64>;

/// Requests that share one probe, and therefore one WAL position.
#[derive(Debug)]
pub(super) struct RequestBatch {
    pub(super) requests: Requests,
    /// For periodic requests, the groups whose fingerprints were unchanged, in ascending order.
    pub(super) verified: Option<Vec<GroupId>>,
}

#[derive(Debug, Default)]
pub(super) struct RequestQueue {
    immediate: Requests,
    periodic: Requests,
    checking: Option<Requests>,
    checked: Option<RequestBatch>,
    next_check_at: Millis,
    probing: Vec<RequestBatch>,
}

impl RequestQueue {
    pub(super) fn add(&mut self, node: NodeId, request: u64, is_periodic: bool) {
        let requests = if is_periodic {
            &mut self.periodic
        } else {
            &mut self.immediate
        };
        let latest = requests.entry(node).or_default();
        *latest = request.max(*latest);
    }

    pub(super) fn remove_node(&mut self, node: NodeId) {
        self.immediate.remove(&node);
        self.periodic.remove(&node);
    }

    pub(super) fn poll(&mut self, now: Millis, output: &mut Output) {
        if !self.periodic.is_empty()
            && self.checking.is_none()
            && self.checked.is_none()
            && output.is_due(self.next_check_at, now)
        {
            self.checking = Some(mem::take(&mut self.periodic));
            self.next_check_at = now.plus(CHECK_INTERVAL_MS);
            output.actions.push(Action::CheckFingerprints);
        }
    }

    pub(super) fn fingerprints_checked(&mut self, unchanged: &[GroupId]) {
        if let Some(requests) = self.checking.take() {
            let mut verified = unchanged.to_vec();
            verified.sort_unstable();
            let verified = Some(verified);
            self.checked = Some(RequestBatch { requests, verified });
        }
    }

    pub(super) fn needs_probe(&self) -> bool {
        !self.immediate.is_empty() || self.checked.is_some()
    }

    pub(super) fn probe_started(&mut self) {
        self.probing.extend(self.checked.take());
        if !self.immediate.is_empty() {
            self.probing.push(RequestBatch {
                requests: mem::take(&mut self.immediate),
                verified: None,
            });
        }
    }

    /// Removes and returns the requests that were waiting for the finished probe.
    pub(super) fn probe_finished(&mut self) -> Vec<RequestBatch> {
        mem::take(&mut self.probing)
    }
}
