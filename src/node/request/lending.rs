//! What this node has lent to frontends, and how it gets it back.
//!
//! Frontends of this release hold stream leases, which [`Trackers`] records. Older ones get the per-key loans of
//! [`crate::ownership::loans`], which are kept here.
//!
//! `read/lend` lends. `read/delete` recalls a key before its delete is acknowledged, and `follow` everything before another
//! view is reported.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::timeout;

use super::trackers::{Settings, Trackers};
use crate::clock::Clock;
use crate::hash::KeyHash;
use crate::ids::{Epoch, Millis, as_millis};
use crate::metrics::Registry;
use crate::ownership::loans::{Loan, Loans, over_at};
use crate::rpc::outbox::Outbox;
use crate::rpc::proto::PipelineReply;

/// The loans of this node. Clones are the same.
#[derive(Clone)]
pub(in crate::node) struct Lending(Arc<Shared>);

struct Shared {
    /// The longest loan that it makes; 0: none.
    max_ms: u64,
    clock: Clock,
    trackers: Trackers,
    loans: Mutex<Loans<Borrower>>,
}

/// A frontend's end of a stream, as far as values are lent there. Clones are the same.
#[derive(Clone)]
pub(in crate::node) struct Borrower(Arc<Stream>);

impl PartialEq for Borrower {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

struct Stream {
    outbox: Outbox<PipelineReply>,
    /// The number of the last recall that the frontend has followed.
    returned: watch::Sender<u64>,
}

impl Borrower {
    /// Who reads what is pushed to `outbox`, and has borrowed nothing.
    pub(in crate::node) fn new(outbox: Outbox<PipelineReply>) -> Self {
        let returned = watch::Sender::new(0);
        Self(Arc::new(Stream { outbox, returned }))
    }

    /// The frontend has given back what was recalled up to this number.
    pub(in crate::node) fn has_returned(&self, number: u64) {
        self.0.returned.send_replace(number);
    }

    /// Waits for that. It has no deadline of its own. Cancel-safe.
    async fn returns(&self, number: u64) {
        let mut returned = self.0.returned.subscribe();
        let _there = returned.wait_for(|returned| *returned >= number).await;
    }
}

impl Lending {
    /// Nothing is lent yet, at a node whose view has `epoch`. Per-key loans need `settings.max_age`.
    pub(in crate::node) fn new(
        settings: Settings,
        epoch: Epoch,
        clock: Clock,
        registry: &Registry,
    ) -> Self {
        Self(Arc::new(Shared {
            max_ms: as_millis(settings.max_age),
            clock,
            trackers: Trackers::new(settings, epoch, clock, registry),
            loans: Mutex::default(),
        }))
    }

    pub(in crate::node) fn trackers(&self) -> &Trackers {
        &self.0.trackers
    }

    /// The longest loan that it makes, in milliseconds.
    pub(in crate::node) fn max_ms(&self) -> u64 {
        self.0.max_ms
    }

    /// Notes a loan of `term_ms` that begins `now`. To be called before the value is looked up. False if it is not to be made.
    pub(in crate::node) fn note(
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
        self.0.loans.lock().note(loan, now)
    }

    /// On how many streams a key has a per-key loan, or had a moment ago.
    pub(in crate::node) fn count(&self, hash: KeyHash) -> usize {
        let now = self.0.clock.now();
        self.0.loans.lock().of(hash, now).len()
    }

    /// Recalls a key's per-key loans. To be called after the value was dropped. A frontend may answer with what it had of it until
    /// [`Recalled::returned`] says that none does.
    pub(in crate::node) fn recall(&self, hash: KeyHash) -> Recalled<'_> {
        let loans = match self.0.max_ms {
            0 => Vec::new(),
            _ => self.0.loans.lock().of(hash, self.0.clock.now()),
        };
        Recalled::new(self, loans)
    }

    /// Recalls everything for the view of `epoch`, and returns once no frontend answers any more with what it had.
    pub(in crate::node) async fn recall_all(&self, epoch: Epoch) {
        let loans = self.0.loans.lock().all(self.0.clock.now());
        let recalled = Recalled::new(self, loans);
        self.0.trackers.reset(epoch).await;
        recalled.returned().await;
    }
}

/// Loans that are recalled, each with the number of its recall.
pub(in crate::node) struct Recalled<'a> {
    lending: &'a Lending,
    loans: Vec<(Loan<Borrower>, u64)>,
}

impl<'a> Recalled<'a> {
    fn new(lending: &'a Lending, loans: Vec<Loan<Borrower>>) -> Self {
        // All of them before any is waited for: their frontends return them at the same time.
        let loans = loans.into_iter().map(|loan| {
            let number = loan.to.0.outbox.recall(loan.hash);
            (loan, number)
        });
        Self {
            lending,
            loans: loans.collect(),
        }
    }

    /// Whether no frontend has anything to return.
    pub(in crate::node) fn is_empty(&self) -> bool {
        self.loans.is_empty()
    }

    /// Waits until each frontend has returned what it had, or its loan is over.
    pub(in crate::node) async fn returned(self) {
        let Shared {
            clock, trackers, ..
        } = &*self.lending.0;
        for (loan, number) in self.loans {
            let left = Duration::from_millis(loan.over_at.since(clock.now()));
            let is_confirmed = timeout(left, loan.to.returns(number)).await.is_ok();
            trackers.count_recalled(1, is_confirmed);
        }
    }
}
