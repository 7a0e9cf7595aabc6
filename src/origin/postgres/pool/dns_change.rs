//! Detects a DNS failover, in which a host name starts to resolve to a different server.
//!
//! The old server may still respond, so its connections must be retired. Round-robin DNS is not a failover, and is
//! recognized by addresses that reappear.

use std::collections::HashMap;
use std::net::IpAddr;
use std::time::Duration;

use tokio::time::Instant;

/// How long an address is remembered, and how long a name is treated as round-robin.
const MEMORY: Duration = Duration::from_mins(10);

/// The resolution history of a URL's hosts.
#[derive(Debug, Default)]
pub(super) struct Addresses {
    /// The addresses that existing connections may use.
    home: Vec<IpAddr>,
    last: Vec<IpAddr>,
    /// When each address was last resolved.
    seen: HashMap<IpAddr, Instant>,
    /// When an earlier address last reappeared.
    returned: Option<Instant>,
}

impl Addresses {
    /// Records the current addresses. Returns whether they indicate a failover.
    pub(super) fn are(&mut self, addresses: Vec<IpAddr>, now: Instant) -> bool {
        if addresses.is_empty() {
            return false;
        }
        let is_recent = |at: &Instant| now.saturating_duration_since(*at) < MEMORY;
        self.seen.retain(|_, last| is_recent(last));
        let is_back =
            |address: &IpAddr| !self.last.contains(address) && self.seen.contains_key(address);
        if addresses.iter().any(is_back) {
            self.returned = Some(now);
        }
        let by_turns = self.returned.as_ref().is_some_and(is_recent);
        let is_elsewhere = !addresses.iter().any(|address| self.home.contains(address));
        let has_moved = is_elsewhere && !by_turns && !self.home.is_empty();
        if is_elsewhere {
            self.home.clone_from(&addresses);
        }
        self.seen
            .extend(addresses.iter().map(|address| (*address, now)));
        self.last = addresses;
        has_moved
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_has_moved_if_it_leads_elsewhere_and_not_by_turns() {
        let (mut addresses, began) = (Addresses::default(), Instant::now());
        let mut are = |last: &[u8], second: u64| {
            let all = last.iter().map(|last| IpAddr::from([10, 0, 0, *last]));
            addresses.are(all.collect(), began + Duration::from_secs(second))
        };
        assert!(!are(&[1], 0));
        assert!(!are(&[1, 2], 3), "one more");
        assert!(are(&[2], 6), "by way of both");
        assert!(!are(&[], 9), "the resolver is away");
        assert!(!are(&[2], 12));
        assert!(are(&[3], 15));
        assert!(!are(&[2], 18), "one that came back");
        assert!(!are(&[3], 21), "by turns");
        assert!(are(&[1], 900), "after a while");
    }
}
