//! The node's side of per-key loans, the legacy near-cache protocol for frontends of release dddd134.
//!
//! [`crate::ownership::loans`] has the rules, and `src/rpc/near_cache/loans.rs` the frontend's side.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::timeout;

use super::trackers::Trackers;
use crate::clock::Clock;
use crate::hash::KeyHash;
use crate::ids::{Millis, as_millis};
use crate::ownership::loans::{Loan, Loans, over_at};
use crate::rpc::pipeline::outbox::Outbox;
use crate::rpc::proto::PipelineReply;

/// The loans that this node has granted.
pub(in crate::node) struct LegacyLoans {
    /// Maximum loan duration; 0 disables loans.
    max_ms: u64,
    clock: Clock,
    /// Only for the recall metrics.
    trackers: Trackers,
    loans: Mutex<Loans<Borrower>>,
}

/// A frontend's pipeline as a holder of per-key loans. Clones share their state.
#[derive(Clone)]
pub(in crate::node) struct Borrower(Arc<Stream>);

impl PartialEq for Borrower {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

struct Stream {
    outbox: Outbox<PipelineReply>,
    /// The sequence number of the last recall that the frontend has confirmed.
    confirmed: watch::Sender<u64>,
}

impl Borrower {
    /// Creates a borrower whose recalls are sent through `outbox`.
    pub(in crate::node) fn new(outbox: Outbox<PipelineReply>) -> Self {
        let confirmed = watch::Sender::new(0);
        Self(Arc::new(Stream { outbox, confirmed }))
    }

    /// Records the frontend's confirmation of all recalls up to `number`.
    pub(in crate::node) fn confirm_recalls(&self, number: u64) {
        self.0.confirmed.send_replace(number);
    }

    /// Waits, without a timeout, for the confirmation of recall `number`. Cancel-safe.
    async fn wait_confirmed(&self, number: u64) {
        let mut confirmed = self.0.confirmed.subscribe();
        let _closed = confirmed.wait_for(|confirmed| *confirmed >= number).await;
    }
}

impl LegacyLoans {
    pub(super) fn new(max_age: Duration, clock: Clock, trackers: Trackers) -> Self {
        Self {
            max_ms: as_millis(max_age),
            clock,
            trackers,
            loans: Mutex::default(),
        }
    }

    /// Maximum loan duration in milliseconds.
    pub(in crate::node) fn max_ms(&self) -> u64 {
        self.max_ms
    }

    /// Records a loan of `term_ms` starting at `now`. Must be called before the lookup. Returns false if it is denied.
    pub(in crate::node) fn record_loan(
        &self,
        hash: KeyHash,
        to: &Borrower,
        term_ms: u64,
        now: Millis,
    ) -> bool {
        let loan = Loan {
            hash,
            to: to.clone(),
            over_at: over_at(now, term_ms),
        };
        self.loans.lock().note(loan, now)
    }

    /// The number of pipelines with a current or recent per-key loan of the key.
    pub(in crate::node) fn count(&self, hash: KeyHash) -> usize {
        let now = self.clock.now();
        self.loans.lock().of(hash, now).len()
    }

    /// Recalls a key's per-key loans. Must be called after the entry is removed. Frontends may serve the old value
    /// until [`PendingRecalls::wait`] resolves.
    pub(in crate::node) fn recall(&self, hash: KeyHash) -> PendingRecalls<'_> {
        let loans = match self.max_ms {
            0 => Vec::new(),
            _ => self.loans.lock().of(hash, self.clock.now()),
        };
        PendingRecalls::new(self, loans)
    }

    /// Recalls every loan.
    pub(super) fn recall_all(&self) -> PendingRecalls<'_> {
        let loans = self.loans.lock().all(self.clock.now());
        PendingRecalls::new(self, loans)
    }
}

/// Recalled loans, each with the sequence number of its recall.
pub(in crate::node) struct PendingRecalls<'a> {
    lender: &'a LegacyLoans,
    loans: Vec<(Loan<Borrower>, u64)>,
}

impl<'a> PendingRecalls<'a> {
    fn new(lender: &'a LegacyLoans, loans: Vec<Loan<Borrower>>) -> Self {
        // Send all recalls before waiting, so that frontends process them concurrently.
        let loans = loans.into_iter().map(|loan| {
            let number = loan.to.0.outbox.recall(loan.hash);
            (loan, number)
        });
        Self {
            lender,
            loans: loans.collect(),
        }
    }

    /// Whether there are no recalls to wait for.
    pub(in crate::node) fn is_empty(&self) -> bool {
        self.loans.is_empty()
    }

    /// Waits until each recall is confirmed or its loan has expired.
    pub(in crate::node) async fn wait(self) {
        let LegacyLoans {
            clock, trackers, ..
        } = self.lender;
        for (loan, number) in self.loans {
            let remaining = Duration::from_millis(loan.over_at.since(clock.now()));
            let is_confirmed = timeout(remaining, loan.to.wait_confirmed(number))
                .await
                .is_ok();
            trackers.count_recalled(1, is_confirmed);
        }
    }
}
