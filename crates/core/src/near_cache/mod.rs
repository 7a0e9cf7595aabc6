//! The near cache's protocol: a frontend serves copies of entries under one lease per stream. Pure.
//!
//! A [`Tracker`] at the node records the keys that it has lent on a stream. A [`Holder`] at the frontend fills the
//! [`Store`] and applies the node's [`Update`]s. `docs/internals/ownership.md` has the full argument; it rests on these
//! rules:
//!
//! - The node tracks a key before it looks the value up, and an invalidation recalls the key after it drops the value.
//!   So either the lookup misses the value, or the invalidation finds the key.
//! - The frontend registers a [`Fill`] before it sends the read, and a recall cancels it. So a value that arrives after
//!   its recall is not stored.
//! - Recalls and grants travel in one ordered stream. So a lease granted after a recall never covers the recalled entry,
//!   and an invalidation waits only for the confirmation or for the end of the lease granted before it.
//! - A new view recalls all keys that it can affect (`Recall`), and the node reports that view as applied only
//!   afterwards. A grant lasts at most half of the node's own lease, so it expires before a failover.
//! - A restarted node has no record of earlier leases. It waits for [`MAX_TERM_MS`] before it reports its first view.
//! - A read with a token also needs an announced position, which travels behind its recalls.

mod covered;
mod entry;
mod holder;
mod recall;
mod store;
mod table;
#[cfg(test)]
mod tests;
mod tracker;

pub use self::covered::{Announcements, Covered};
pub use self::entry::{Entry, Key, Loan};
pub use self::holder::{Fill, Holder};
pub use self::recall::Recall;
pub use self::store::{LookupResult, Prefetch, Store};
pub use self::tracker::{Revocation, Tracker, Validity};
use gcache_types::hash::KeyHash;
use gcache_types::ids::{GroupId, Millis};

/// The maximum lease term, which limits how long a delete waits for an unresponsive frontend.
pub const MAX_TERM_MS: u64 = 500;

/// Returns the time on the node's clock by which a lease granted at `now` has expired at the frontend, which counts the
/// term from before it sent the renewal. The margin covers 1% drift and millisecond truncation on both clocks.
#[must_use]
pub fn term_end(now: Millis, term_ms: u64) -> Millis {
    now.plus(term_ms + term_ms / 32 + 2)
}

/// A request to renew a stream's lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Renewal {
    /// The send time on the frontend's clock, which is the start of the lease.
    pub sent_at: Millis,
    /// The maximum lease term that the frontend requests.
    pub term_ms: u64,
}

/// The response to a [`Renewal`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Grant {
    /// The renewal's `sent_at`.
    pub sent_at: Millis,
    /// For how long after `sent_at` entries may be served.
    pub term_ms: u64,
    /// Shorter terms of followed groups, which end before an entry could exceed `max_staleness`.
    pub groups: Vec<(GroupId, u64)>,
}

impl Grant {
    /// When the lease of `group` ends, by the frontend's clock.
    fn until(&self, group: GroupId) -> Millis {
        let group_term = self.groups.iter().find(|(id, _)| *id == group);
        let term_ms = group_term.map_or(self.term_ms, |(_, term_ms)| self.term_ms.min(*term_ms));
        // A read may have sampled the clock before the renewal was sent, so an expiry of `sent_at` would still allow
        // it.
        if term_ms == 0 {
            return Millis(0);
        }
        self.sent_at.plus(term_ms)
    }
}

/// A node's message on a lease stream. The frontend applies the recalls first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Update {
    /// The number of recalls on this stream so far, including these.
    pub recalls: u64,
    /// Whether all keys are recalled and the lease is revoked.
    pub is_reset: bool,
    /// Recalled keys.
    pub keys: Vec<KeyHash>,
    /// A new lease.
    pub grant: Option<Grant>,
}
