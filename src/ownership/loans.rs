//! The owner side of the legacy near-cache protocol. A *loan* is a short per-key lease that lets a frontend serve a hot
//! key locally. Pure; `loan_cache` has the frontend side.
//!
//! No read returns a value after its invalidation is acknowledged:
//!
//! - *A delete* is acknowledged once its key has no active loan. A loan is recorded before the lookup, and a delete
//!   checks for loans after removing the value. So either the lookup misses, or the delete finds the loan, recalls it,
//!   and waits for confirmation or expiry.
//! - *A move or reset* is settled once every member with a lease has reported the new view. A member reports a view
//!   only after its loans from earlier views have ended. It grants loans only under its latest view, which it checks
//!   after recording the loan.
//! - *A failover* waits for the previous owner's lease to expire. A loan lasts at most half of the remaining lease, so
//!   a view is reported in time even if a frontend is unresponsive.
//! - *A restarted member* has no record of earlier loans. It waits for the maximum term before reporting its first
//!   view, and until then has no lease and acknowledges nothing.
//!
//! The frontend counts the term from before it sends the request. The owner counts from receipt and adds a margin
//! ([`over_at`]).

use std::collections::HashMap;

use super::authority::{Authority, LeaseState};
use crate::hash::KeyHash;
use crate::ids::Millis;

/// The maximum loan term, which limits how long a delete waits for an unresponsive frontend.
pub const LOAN_MAX_MS: u64 = 500;

/// Maximum number of loans that a member tracks. Further loans are not granted.
pub const LOANS_MAX: usize = 16_384;

/// Returns the term to grant for a request of `requested_ms`, or 0 for no loan. `authority` is the member's, as the
/// key's owner.
#[must_use]
pub fn term_ms(requested_ms: u64, authority: Authority, lease: LeaseState, now: Millis) -> u64 {
    match authority {
        Authority::Acts => requested_ms
            .min(LOAN_MAX_MS)
            .min(lease.until.since(now) / 2),
        // Another member may acknowledge deletes of the key.
        Authority::TakesOver | Authority::Arrives | Authority::Isolated => 0,
    }
}

/// Returns the time on the owner's clock by which a loan granted at `now` has expired at the frontend. The margin
/// covers 1% drift and millisecond truncation on both clocks.
#[must_use]
pub fn over_at(now: Millis, term_ms: u64) -> Millis {
    now.plus(term_ms + term_ms / 32 + 2)
}

/// A per-key lease granted to a frontend. `B` identifies the stream.
#[derive(Clone, Debug)]
pub struct Loan<B> {
    /// The hash of its key.
    pub hash: KeyHash,
    /// The holder.
    pub to: B,
    /// See [`over_at`].
    pub over_at: Millis,
}

/// The table of loans that one member has granted.
#[derive(Debug)]
pub struct Loans<B> {
    keys: HashMap<KeyHash, Vec<Loan<B>>>,
    count: usize,
    /// When expired loans are next removed.
    sweep_at: Millis,
}

impl<B> Default for Loans<B> {
    fn default() -> Self {
        Self {
            keys: HashMap::new(),
            count: 0,
            sweep_at: Millis(0),
        }
    }
}

impl<B: Clone + PartialEq> Loans<B> {
    /// Records a loan. Call this before the lookup. Returns false at the limit, in which case the loan must not be
    /// granted.
    pub fn note(&mut self, loan: Loan<B>, now: Millis) -> bool {
        if now >= self.sweep_at {
            self.sweep(now);
        }
        // Extend the holder's existing loan, so that one recall ends it. Of two simultaneous recalls, the holder would
        // miss the first and drop all its values.
        let mut existing = self.keys.get_mut(&loan.hash).into_iter().flatten();
        if let Some(existing) = existing.find(|existing| existing.to == loan.to) {
            existing.over_at = existing.over_at.max(loan.over_at);
            return true;
        }
        if self.count >= LOANS_MAX {
            return false;
        }
        self.keys.entry(loan.hash).or_default().push(loan);
        self.count += 1;
        true
    }

    /// Returns the key's unexpired loans. They remain recorded, so that a second delete also waits for them.
    #[must_use]
    pub fn of(&self, hash: KeyHash, now: Millis) -> Vec<Loan<B>> {
        let loans = self.keys.get(&hash).into_iter().flatten();
        loans.filter(|loan| loan.over_at > now).cloned().collect()
    }

    /// Returns all unexpired loans.
    #[must_use]
    pub fn all(&self, now: Millis) -> Vec<Loan<B>> {
        let loans = self.keys.values().flatten();
        loans.filter(|loan| loan.over_at > now).cloned().collect()
    }

    fn sweep(&mut self, now: Millis) {
        self.keys.retain(|_, loans| {
            loans.retain(|loan| loan.over_at > now);
            !loans.is_empty()
        });
        self.count = self.keys.values().map(Vec::len).sum();
        self.sweep_at = now.plus(LOAN_MAX_MS);
    }
}

#[cfg(test)]
mod tests;
