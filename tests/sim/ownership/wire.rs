//! Entries between members, in the production wire form, so that ages are converted between different clocks.

use gcache_core::cache::{Entry, EntryParts};
use gcache_rpc::transfer::{self, ReceivedEntry};
use gcache_types::ids::{Millis, Tenure};

use super::oracle::Oracle;
use super::slips::Slip;

/// An entry in transit.
pub(super) struct Sent {
    message: ReceivedEntry,
    ttl_left_ms: i64,
    fresh_ms: u32,
}

impl Sent {
    /// Encodes `entry` at `now` on the sender's clock.
    pub(super) fn new(entry: &Entry, now: Millis) -> Self {
        let message = transfer::came(transfer::found(0, Some(entry), now));
        Self {
            message: message.expect("an encoded entry decodes"),
            ttl_left_ms: entry.ttl_left_ms(now),
            fresh_ms: entry.parts().fresh_ms,
        }
    }

    /// Decodes the entry at `now` on the receiver's clock, and reports its remaining TTL to the oracle.
    pub(super) fn receive(
        &self,
        now: Millis,
        tenure: Tenure,
        slip: Option<Slip>,
        oracle: &mut Oracle,
    ) -> EntryParts<'_> {
        let mut parts = self.message.parts(now, tenure);
        if slip == Some(Slip::AgeClamped) {
            parts.fresh_ms = self.fresh_ms;
        }
        oracle.transferred(self.ttl_left_ms, Entry::new(&parts).ttl_left_ms(now));
        parts
    }
}
