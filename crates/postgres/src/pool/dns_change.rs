//! Detects a DNS failover, in which a host name starts to resolve to a different server.
//!
//! The old server may still respond, so its connections must be retired. Round-robin DNS is not a failover, and is
//! recognized by addresses that reappear.

use std::collections::HashMap;
use std::net::IpAddr;
use std::time::Duration;

use tokio::time::Instant;

/// How long an address is remembered, and how long a name is treated as round-robin.
const HISTORY_WINDOW: Duration = Duration::from_mins(10);

/// The resolution history of a URL's hosts.
#[derive(Debug, Default)]
pub(super) struct Addresses {
    /// The addresses that existing connections may use.
    in_use: Vec<IpAddr>,
    last: Vec<IpAddr>,
    /// When each address was last resolved.
    seen: HashMap<IpAddr, Instant>,
    /// When an earlier address last reappeared.
    reappeared_at: Option<Instant>,
}

impl Addresses {
    /// Records the current addresses. Returns whether they indicate a failover.
    pub(super) fn update(&mut self, addresses: Vec<IpAddr>, now: Instant) -> bool {
        if addresses.is_empty() {
            return false;
        }
        let is_recent = |at: &Instant| now.saturating_duration_since(*at) < HISTORY_WINDOW;
        self.seen.retain(|_, last| is_recent(last));
        let has_reappeared =
            |address: &IpAddr| !self.last.contains(address) && self.seen.contains_key(address);
        if addresses.iter().any(has_reappeared) {
            self.reappeared_at = Some(now);
        }
        let is_round_robin = self.reappeared_at.as_ref().is_some_and(is_recent);
        let is_disjoint = !addresses
            .iter()
            .any(|address| self.in_use.contains(address));
        let has_dns_changed = is_disjoint && !is_round_robin && !self.in_use.is_empty();
        if is_disjoint {
            self.in_use.clone_from(&addresses);
        }
        self.seen
            .extend(addresses.iter().map(|address| (*address, now)));
        self.last = addresses;
        has_dns_changed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_change_is_detected_but_dns_rotation_is_not() {
        let (mut addresses, started_at) = (Addresses::default(), Instant::now());
        let mut update = |last: &[u8], second: u64| {
            let all = last.iter().map(|last| IpAddr::from([10, 0, 0, *last]));
            addresses.update(all.collect(), started_at + Duration::from_secs(second))
        };
        assert!(!update(&[1], 0));
        assert!(!update(&[1, 2], 3), "an address was added");
        assert!(update(&[2], 6), "the original address is gone");
        assert!(!update(&[], 9), "resolution failed");
        assert!(!update(&[2], 12));
        assert!(update(&[3], 15));
        assert!(!update(&[2], 18), "an address reappeared");
        assert!(!update(&[3], 21), "round-robin");
        assert!(update(&[1], 900), "the history has expired");
    }
}
