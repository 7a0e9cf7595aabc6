//! What this node has lent to frontends, and how it gets it back. The rules are in [`crate::ownership::loans`].
//!
//! `read/lend` lends. `read/delete` recalls a key before its delete is acknowledged, and `follow` everything before another
//! view is reported.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use metrics::Counter;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::clock::Clock;
use crate::hash::KeyHash;
use crate::ids::{Millis, as_millis};
use crate::metrics::Registry;
use crate::ownership::loans::{LOAN_MAX_MS, Loan, Loans, over_at};
use crate::rpc::outbox::Outbox;
use crate::rpc::proto::PipelineReply;

/// The loans of this node. Clones are the same.
#[derive(Clone)]
pub(in crate::node) struct Lending(Arc<Shared>);

struct Shared {
    /// The longest loan that it makes; 0: none.
    max_ms: u64,
    clock: Clock,
    /// What an earlier start of this node has lent is over, or waited for.
    has_begun: AtomicBool,
    loans: Mutex<Loans<Borrower>>,
    returned: Counter,
    over: Counter,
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
    /// Makes loans of `max_age` at most; none if that is 0.
    pub(in crate::node) fn new(max_age: Duration, clock: Clock, registry: &Registry) -> Self {
        let recalled =
            |outcome| registry.counter("gcache_node_recalled_keys_total", &[("outcome", outcome)]);
        Self(Arc::new(Shared {
            max_ms: as_millis(max_age),
            clock,
            has_begun: AtomicBool::new(false),
            loans: Mutex::default(),
            returned: recalled("returned"),
            over: recalled("over"),
        }))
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

    /// On how many streams a key is on loan, or was a moment ago.
    pub(in crate::node) fn count(&self, hash: KeyHash) -> usize {
        let now = self.0.clock.now();
        self.0.loans.lock().of(hash, now).len()
    }

    /// Recalls a key. To be called after the value was dropped. A frontend may answer with what it had of it until
    /// [`Recalled::returned`] says that none does.
    pub(in crate::node) fn recall(&self, hash: KeyHash) -> Recalled<'_> {
        let loans = match self.0.max_ms {
            0 => Vec::new(),
            _ => self.0.loans.lock().of(hash, self.0.clock.now()),
        };
        Recalled::new(self, loans)
    }

    /// Recalls all keys, and returns once no frontend answers any more with what it had. The first time it takes as long as a
    /// loan: nobody knows here what an earlier start of this node has lent, which may have ended a moment ago.
    pub(in crate::node) async fn recall_all(&self) {
        if self.0.max_ms == 0 {
            return;
        }
        if !self.0.has_begun.swap(true, Ordering::Relaxed) {
            let longest = over_at(Millis(0), LOAN_MAX_MS);
            sleep(Duration::from_millis(longest.0)).await;
        }
        let loans = self.0.loans.lock().all(self.0.clock.now());
        Recalled::new(self, loans).returned().await;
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
            clock,
            returned,
            over,
            ..
        } = &*self.lending.0;
        for (loan, number) in self.loans {
            let left = Duration::from_millis(loan.over_at.since(clock.now()));
            let counter = match timeout(left, loan.to.returns(number)).await {
                Ok(()) => returned,
                Err(_) => over,
            };
            counter.increment(1);
        }
    }
}
