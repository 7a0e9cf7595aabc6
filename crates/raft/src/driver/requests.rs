//! Tracks pending proposals and linearizable reads.

use std::collections::BTreeMap;

use crate::event::RequestId;
use gcache_types::ids::{Incarnation, NodeId};

/// Timeout for quorum confirmation of a read: the time that an isolated leader can take to step down by default.
const READ_TIMEOUT_TICKS: u64 = 20;

/// Pending proposals and reads, at most `max` of each.
#[derive(Default)]
pub(super) struct Requests {
    max: usize,
    /// The term and request of each proposal, by log index.
    proposals: BTreeMap<u64, (u64, RequestId)>,
    /// Reads of this turn that have no read index request yet.
    queued: Vec<RequestId>,
    /// Reads awaiting quorum confirmation, with the tick of the request, by context.
    unconfirmed: BTreeMap<Vec<u8>, (u64, Vec<RequestId>)>,
    /// Confirmed reads, by the index that must be applied before they are served.
    confirmed: BTreeMap<u64, Vec<RequestId>>,
    reads: usize,
    node: NodeId,
    incarnation: Incarnation,
    contexts: u64,
}

impl Requests {
    pub(super) fn new(node: NodeId, incarnation: Incarnation, max: usize) -> Self {
        Self {
            max,
            node,
            incarnation,
            ..Self::default()
        }
    }

    /// Whether the limit of pending proposals has been reached.
    pub(super) fn is_full(&self) -> bool {
        self.proposals.len() >= self.max
    }

    /// Records a proposal at `index` and `term`. Returns the proposal of an earlier term that it displaces, if any.
    pub(super) fn proposed(
        &mut self,
        index: u64,
        term: u64,
        request: RequestId,
    ) -> Option<RequestId> {
        let previous = self.proposals.insert(index, (term, request));
        previous.map(|(_, request)| request)
    }

    /// Removes the proposal pending at `index`, and returns it with its term.
    pub(super) fn take_proposal(&mut self, index: u64) -> Option<(u64, RequestId)> {
        self.proposals.remove(&index)
    }

    /// Removes and returns the proposals up to `index`, which a snapshot has skipped.
    pub(super) fn skip_to(&mut self, index: u64) -> Vec<RequestId> {
        let later = self.proposals.split_off(&(index + 1));
        let skipped = std::mem::replace(&mut self.proposals, later);
        skipped.into_values().map(|(_, request)| request).collect()
    }

    /// Queues a read for this turn. Returns false if the limit has been reached.
    pub(super) fn queue_read(&mut self, request: RequestId) -> bool {
        if self.reads >= self.max {
            return false;
        }
        self.reads += 1;
        self.queued.push(request);
        true
    }

    /// Batches this turn's reads, if any, and returns the context for their read index request.
    ///
    /// Contexts are unique across nodes and restarts. Otherwise a late response to one request could confirm another
    /// (etcd#20418). `is_reused` injects that bug.
    pub(super) fn batch_reads(&mut self, tick: u64, is_reused: bool) -> Option<Vec<u8>> {
        if self.queued.is_empty() {
            return None;
        }
        if !is_reused {
            self.contexts += 1;
        }
        let mut context = Vec::with_capacity(24);
        for part in [self.node.0, self.incarnation.0, self.contexts] {
            context.extend(part.to_be_bytes());
        }
        let queued = std::mem::take(&mut self.queued);
        let reads = self.unconfirmed.entry(context.clone()).or_default();
        reads.0 = tick;
        reads.1.extend(queued);
        Some(context)
    }

    /// Marks the reads of `context` as confirmed by a quorum. They can be served once `index` is applied.
    pub(super) fn confirm_reads(&mut self, context: &[u8], index: u64) {
        if let Some((_, reads)) = self.unconfirmed.remove(context) {
            self.confirmed.entry(index).or_default().extend(reads);
        }
    }

    /// Removes and returns the confirmed reads with an index up to `applied`.
    pub(super) fn readable(&mut self, applied: u64) -> Vec<RequestId> {
        let later = self.confirmed.split_off(&(applied + 1));
        let ready = std::mem::replace(&mut self.confirmed, later);
        let reads: Vec<_> = ready.into_values().flatten().collect();
        self.reads -= reads.len();
        reads
    }

    /// Removes and returns the reads that timed out waiting for a quorum.
    pub(super) fn expired_reads(&mut self, tick: u64) -> Vec<RequestId> {
        let mut expired = Vec::new();
        self.unconfirmed.retain(|_, (requested_at, reads)| {
            let is_due = *requested_at + READ_TIMEOUT_TICKS <= tick;
            if is_due {
                expired.append(reads);
            }
            !is_due
        });
        self.reads -= expired.len();
        expired
    }

    /// Removes and returns all unconfirmed reads, after a loss of leadership.
    pub(super) fn abort_reads(&mut self) -> Vec<RequestId> {
        let mut aborted = std::mem::take(&mut self.queued);
        for (_, (_, reads)) in std::mem::take(&mut self.unconfirmed) {
            aborted.extend(reads);
        }
        self.reads -= aborted.len();
        aborted
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn requests() -> Requests {
        Requests::new(NodeId(7), Incarnation(2), 3)
    }

    #[test]
    fn a_context_is_never_used_twice() {
        let mut seen = std::collections::BTreeSet::new();
        for (node, incarnation) in [(7, 2), (7, 3), (8, 2)] {
            let mut requests = Requests::new(NodeId(node), Incarnation(incarnation), 99);
            assert_eq!(requests.batch_reads(0, false), None);
            for n in 0..9 {
                assert!(requests.queue_read(RequestId(n)));
                assert!(seen.insert(requests.batch_reads(n, false).unwrap()));
            }
        }
    }

    #[test]
    fn a_read_waits_for_its_quorum_and_its_index() {
        let mut requests = requests();
        assert!(requests.queue_read(RequestId(1)));
        let context = requests.batch_reads(0, false).unwrap();
        assert!(requests.readable(99).is_empty());
        requests.confirm_reads(b"another", 5);
        requests.confirm_reads(&context, 5);
        assert!(requests.readable(4).is_empty());
        assert_eq!(requests.readable(5), [RequestId(1)]);
        assert!(requests.readable(5).is_empty());
    }

    #[test]
    fn reads_are_bounded_expire_and_are_lost_with_the_leadership() {
        let mut requests = requests();
        for n in 0..3 {
            assert!(requests.queue_read(RequestId(n)));
        }
        assert!(!requests.queue_read(RequestId(3)));
        assert!(requests.batch_reads(10, false).is_some());
        assert!(
            requests
                .expired_reads(10 + READ_TIMEOUT_TICKS - 1)
                .is_empty()
        );
        assert_eq!(requests.expired_reads(10 + READ_TIMEOUT_TICKS).len(), 3);
        assert!(requests.queue_read(RequestId(4)));
        assert!(requests.batch_reads(40, false).is_some());
        assert!(requests.queue_read(RequestId(5)));
        assert_eq!(requests.abort_reads(), [RequestId(5), RequestId(4)]);
        assert_eq!(requests.reads, 0);
    }

    #[test]
    fn a_proposal_is_found_by_its_index_or_skipped() {
        let mut requests = requests();
        assert_eq!(requests.proposed(5, 1, RequestId(1)), None);
        assert_eq!(requests.proposed(6, 1, RequestId(2)), None);
        assert_eq!(requests.proposed(6, 2, RequestId(3)), Some(RequestId(2)));
        assert_eq!(requests.proposed(7, 2, RequestId(4)), None);
        assert!(requests.is_full());
        assert_eq!(requests.take_proposal(5), Some((1, RequestId(1))));
        assert_eq!(requests.take_proposal(5), None);
        assert_eq!(requests.skip_to(6), [RequestId(3)]);
        assert_eq!(requests.take_proposal(7), Some((2, RequestId(4))));
    }
}
