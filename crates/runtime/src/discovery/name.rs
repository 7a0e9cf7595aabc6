//! The resolution state of one seed name: its recent addresses, and whether they are conclusive.
//!
//! Performs no I/O and reads no clock. Some DNS servers return only a random subset of the records, so an address
//! expires only after many consecutive results omit it. Failures and empty results expire nothing.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use tokio::time::Instant;

use crate::config::Seed;

/// The maximum number of addresses, both per name and in total.
pub const ADDRESSES_MAX: usize = 256;

/// The number of consecutive results that must omit an address before it expires, which takes about a minute.
pub(super) const MISSES_MAX: u32 = 12;

/// The maximum age of the latest result for the absence of an address to be conclusive.
pub(super) const MAX_RESULT_AGE: Duration = Duration::from_secs(30);

/// A seed that is a DNS name or a Cloud Map service.
#[derive(Debug)]
pub(super) struct Name {
    /// The configured seed, whose port applies to all its addresses.
    pub(super) seed: Seed,
    entries: Vec<Entry>,
    /// The number of successful lookups, saturating at [`MISSES_MAX`].
    successes: u32,
    /// The time of the latest successful lookup.
    last_success: Option<Instant>,
    /// Whether the list was truncated to [`ADDRESSES_MAX`].
    is_truncated: bool,
    /// The error of the latest lookup, if it failed.
    last_error: Option<String>,
}

#[derive(Debug)]
struct Entry {
    address: IpAddr,
    /// The number of consecutive results that omitted the address.
    missed: u32,
}

impl Name {
    /// Creates an unresolved name.
    pub(super) fn new(seed: Seed) -> Self {
        Self {
            seed,
            entries: Vec::new(),
            successes: 0,
            last_success: None,
            is_truncated: false,
            last_error: None,
        }
    }

    /// The known addresses, starting with those of the latest result.
    pub(super) fn addresses(&self) -> impl Iterator<Item = IpAddr> {
        self.entries.iter().map(|entry| entry.address)
    }

    /// The addresses in the latest successful lookup.
    pub(super) fn latest(&self) -> impl Iterator<Item = IpAddr> {
        let latest = self.entries.iter().filter(|entry| entry.missed == 0);
        latest.map(|entry| entry.address)
    }

    /// Whether the name has ever resolved to an address.
    pub(super) fn is_resolved(&self) -> bool {
        !self.entries.is_empty()
    }

    /// Merges a lookup result, keeping at most the first [`ADDRESSES_MAX`] addresses. Returns `true` if the addresses
    /// or the error state changed.
    pub(super) fn update(
        &mut self,
        mut resolved: Vec<IpAddr>,
        source_ip: IpAddr,
        now: Instant,
    ) -> bool {
        // Keep only the family of the source address. Otherwise a dual-stack member would appear as two nodes.
        let is_same_family = |address: &IpAddr| address.is_ipv4() == source_ip.is_ipv4();
        if !source_ip.is_unspecified() && resolved.iter().any(is_same_family) {
            resolved.retain(is_same_family);
        }
        let mut seen = BTreeSet::new();
        resolved.retain(|address| seen.insert(*address));
        if resolved.is_empty() {
            return self.fail("no addresses found".into());
        }
        let previous: BTreeSet<IpAddr> = self.addresses().collect();
        for entry in &mut self.entries {
            entry.missed += 1;
        }
        self.entries
            .retain(|entry| entry.missed < MISSES_MAX && !resolved.contains(&entry.address));
        let resolved = resolved
            .into_iter()
            .map(|address| Entry { address, missed: 0 });
        self.entries.splice(0..0, resolved);
        self.is_truncated = self.entries.len() > ADDRESSES_MAX;
        self.entries.truncate(ADDRESSES_MAX);
        self.successes = (self.successes + 1).min(MISSES_MAX);
        self.last_success = Some(now);
        let was_failing = self.last_error.take().is_some();
        was_failing || previous != self.addresses().collect()
    }

    /// Records a failed lookup. Returns `false` if the previous lookup failed for the same reason.
    pub(super) fn fail(&mut self, reason: String) -> bool {
        if self.last_error.as_ref() == Some(&reason) {
            return false;
        }
        self.last_error = Some(reason);
        true
    }

    /// Describes the resolution status. Returns `Err` if the latest lookup failed.
    pub(super) fn status(&self, now: Instant) -> Result<String, String> {
        let (seed, count) = (&self.seed, self.entries.len());
        let age = self.last_success.map(|at| now.duration_since(at).as_secs());
        let last = age.map_or("never resolved".into(), |age| {
            format!("resolved {age} s ago")
        });
        let summary = format!("{seed} {last}, {count} known");
        match &self.last_error {
            Some(reason) => Err(format!("{summary}: {reason}")),
            None => Ok(summary),
        }
    }

    /// Whether absence from [`Name::addresses`] is conclusive: enough lookups succeeded, the latest is recent, and the
    /// list is not truncated.
    pub(super) fn is_conclusive(&self, now: Instant) -> bool {
        let is_fresh = self
            .last_success
            .is_some_and(|last_success| now.duration_since(last_success) <= MAX_RESULT_AGE);
        is_fresh && !self.is_truncated && self.successes == MISSES_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name() -> Name {
        let seeds = crate::config::read_seeds("nodes.test").unwrap();
        Name::new(seeds[0].clone())
    }

    fn ips(texts: &[&str]) -> Vec<IpAddr> {
        texts.iter().map(|text| text.parse().unwrap()).collect()
    }

    fn sorted_addresses(name: &Name) -> Vec<IpAddr> {
        let mut addresses: Vec<_> = name.addresses().collect();
        addresses.sort_unstable();
        addresses
    }

    const SOURCE_IP: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 0, 9));

    #[tokio::test(start_paused = true)]
    async fn an_address_is_forgotten_after_many_responses_without_it() {
        let (mut name, now) = (name(), Instant::now());
        assert!(name.update(ips(&["10.0.0.1", "10.0.0.2"]), SOURCE_IP, now));
        for _ in 1..MISSES_MAX {
            assert!(!name.update(ips(&["10.0.0.1"]), SOURCE_IP, now));
        }
        assert_eq!(sorted_addresses(&name), ips(&["10.0.0.1", "10.0.0.2"]));
        assert!(name.update(ips(&["10.0.0.1"]), SOURCE_IP, now));
        assert_eq!(sorted_addresses(&name), ips(&["10.0.0.1"]));
    }

    #[tokio::test(start_paused = true)]
    async fn random_subsets_in_responses_accumulate_to_all_addresses() {
        let (mut name, now) = (name(), Instant::now());
        for last in (1..=9).cycle().take(90) {
            name.update(ips(&[&format!("10.0.0.{last}")]), SOURCE_IP, now);
        }
        assert_eq!(sorted_addresses(&name).len(), 9);
    }

    #[tokio::test(start_paused = true)]
    async fn failures_and_empty_responses_keep_addresses_and_are_reported_once() {
        let (mut name, now) = (name(), Instant::now());
        name.update(ips(&["10.0.0.1"]), SOURCE_IP, now);
        for _ in 0..MISSES_MAX * 2 {
            name.update(Vec::new(), SOURCE_IP, now);
        }
        assert!(!name.update(Vec::new(), SOURCE_IP, now));
        assert!(name.fail("no response".into()));
        assert!(!name.fail("no response".into()));
        assert_eq!(sorted_addresses(&name), ips(&["10.0.0.1"]));
        assert!(
            name.update(ips(&["10.0.0.1"]), SOURCE_IP, now),
            "recovery is reported"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn the_address_family_of_the_source_address_is_used() {
        let (mut name, now) = (name(), Instant::now());
        name.update(ips(&["::1", "127.0.0.1"]), SOURCE_IP, now);
        assert_eq!(sorted_addresses(&name), ips(&["127.0.0.1"]));
        let mut ipv6_only = self::name();
        ipv6_only.update(ips(&["::1"]), SOURCE_IP, now);
        assert_eq!(sorted_addresses(&ipv6_only), ips(&["::1"]));
        let mut unspecified = self::name();
        unspecified.update(ips(&["::1", "127.0.0.1"]), "::".parse().unwrap(), now);
        assert_eq!(sorted_addresses(&unspecified).len(), 2);
    }

    #[tokio::test(start_paused = true)]
    async fn addresses_beyond_the_limit_are_truncated_and_the_result_is_inconclusive() {
        let (mut name, now) = (name(), Instant::now());
        let many: Vec<IpAddr> = (0..300_u32)
            .map(|n| IpAddr::from((0x0a00_0000 + n).to_be_bytes()))
            .collect();
        for _ in 0..MISSES_MAX {
            name.update(many.clone(), SOURCE_IP, now);
        }
        assert_eq!(sorted_addresses(&name).len(), ADDRESSES_MAX);
        assert!(!name.is_conclusive(now));
    }
}
