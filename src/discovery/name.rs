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
pub(super) const FRESH: Duration = Duration::from_secs(30);

/// A seed that is a DNS name or a Cloud Map service.
#[derive(Debug)]
pub(super) struct Name {
    /// The configured seed, whose port applies to all its addresses.
    pub(super) seed: Seed,
    kept: Vec<Kept>,
    /// The number of successful lookups, saturating at [`MISSES_MAX`].
    answers: u32,
    /// The time of the latest successful lookup.
    answered: Option<Instant>,
    /// Whether the list was truncated to [`ADDRESSES_MAX`].
    is_cut: bool,
    /// The error of the latest lookup, if it failed.
    trouble: Option<String>,
}

#[derive(Debug)]
struct Kept {
    address: IpAddr,
    /// The number of consecutive results that omitted the address.
    missed: u32,
}

impl Name {
    /// Creates an unresolved name.
    pub(super) fn new(seed: Seed) -> Self {
        Self {
            seed,
            kept: Vec::new(),
            answers: 0,
            answered: None,
            is_cut: false,
            trouble: None,
        }
    }

    /// The known addresses, starting with those of the latest result.
    pub(super) fn addresses(&self) -> impl Iterator<Item = IpAddr> {
        self.kept.iter().map(|kept| kept.address)
    }

    /// The addresses in the latest successful lookup.
    pub(super) fn latest(&self) -> impl Iterator<Item = IpAddr> {
        let latest = self.kept.iter().filter(|kept| kept.missed == 0);
        latest.map(|kept| kept.address)
    }

    /// Whether the name has ever resolved to an address.
    pub(super) fn is_resolved(&self) -> bool {
        !self.kept.is_empty()
    }

    /// Merges a lookup result, keeping at most the first [`ADDRESSES_MAX`] addresses. Returns `true` if the addresses
    /// or the error state changed.
    pub(super) fn take(&mut self, mut named: Vec<IpAddr>, from: IpAddr, now: Instant) -> bool {
        // Keep only the family of the source address. Otherwise a dual-stack member would appear as two nodes.
        let is_near = |address: &IpAddr| address.is_ipv4() == from.is_ipv4();
        if !from.is_unspecified() && named.iter().any(is_near) {
            named.retain(is_near);
        }
        let mut seen = BTreeSet::new();
        named.retain(|address| seen.insert(*address));
        if named.is_empty() {
            return self.fail("no addresses found".into());
        }
        let before: BTreeSet<IpAddr> = self.addresses().collect();
        for kept in &mut self.kept {
            kept.missed += 1;
        }
        self.kept
            .retain(|kept| kept.missed < MISSES_MAX && !named.contains(&kept.address));
        let named = named.into_iter().map(|address| Kept { address, missed: 0 });
        self.kept.splice(0..0, named);
        self.is_cut = self.kept.len() > ADDRESSES_MAX;
        self.kept.truncate(ADDRESSES_MAX);
        self.answers = (self.answers + 1).min(MISSES_MAX);
        self.answered = Some(now);
        let was_troubled = self.trouble.take().is_some();
        was_troubled || before != self.addresses().collect()
    }

    /// Records a failed lookup. Returns `false` if the previous lookup failed for the same reason.
    pub(super) fn fail(&mut self, why: String) -> bool {
        if self.trouble.as_ref() == Some(&why) {
            return false;
        }
        self.trouble = Some(why);
        true
    }

    /// Describes the resolution status. Returns `Err` if the latest lookup failed.
    pub(super) fn heard(&self, now: Instant) -> Result<String, String> {
        let (seed, known) = (&self.seed, self.kept.len());
        let age = self.answered.map(|at| now.duration_since(at).as_secs());
        let last = age.map_or("never resolved".into(), |age| {
            format!("resolved {age} s ago")
        });
        let told = format!("{seed} {last}, {known} known");
        match &self.trouble {
            Some(why) => Err(format!("{told}: {why}")),
            None => Ok(told),
        }
    }

    /// Whether absence from [`Name::addresses`] is conclusive: enough lookups succeeded, the latest is recent, and the
    /// list is not truncated.
    pub(super) fn is_conclusive(&self, now: Instant) -> bool {
        let is_fresh = self
            .answered
            .is_some_and(|answered| now.duration_since(answered) <= FRESH);
        is_fresh && !self.is_cut && self.answers == MISSES_MAX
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

    fn known(name: &Name) -> Vec<IpAddr> {
        let mut known: Vec<_> = name.addresses().collect();
        known.sort_unstable();
        known
    }

    const FROM: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 0, 9));

    #[tokio::test(start_paused = true)]
    async fn an_address_is_forgotten_after_many_answers_without_it() {
        let (mut name, now) = (name(), Instant::now());
        assert!(name.take(ips(&["10.0.0.1", "10.0.0.2"]), FROM, now));
        for _ in 1..MISSES_MAX {
            assert!(!name.take(ips(&["10.0.0.1"]), FROM, now));
        }
        assert_eq!(known(&name), ips(&["10.0.0.1", "10.0.0.2"]));
        assert!(name.take(ips(&["10.0.0.1"]), FROM, now));
        assert_eq!(known(&name), ips(&["10.0.0.1"]));
    }

    #[tokio::test(start_paused = true)]
    async fn a_random_part_in_each_answer_adds_up_to_all() {
        let (mut name, now) = (name(), Instant::now());
        for last in (1..=9).cycle().take(90) {
            name.take(ips(&[&format!("10.0.0.{last}")]), FROM, now);
        }
        assert_eq!(known(&name).len(), 9);
    }

    #[tokio::test(start_paused = true)]
    async fn failures_and_empty_answers_forget_nothing_and_are_reported_once() {
        let (mut name, now) = (name(), Instant::now());
        name.take(ips(&["10.0.0.1"]), FROM, now);
        for _ in 0..MISSES_MAX * 2 {
            name.take(Vec::new(), FROM, now);
        }
        assert!(!name.take(Vec::new(), FROM, now));
        assert!(name.fail("no answer".into()));
        assert!(!name.fail("no answer".into()));
        assert_eq!(known(&name), ips(&["10.0.0.1"]));
        assert!(
            name.take(ips(&["10.0.0.1"]), FROM, now),
            "the end is reported"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn the_family_that_connections_leave_from_is_taken() {
        let (mut name, now) = (name(), Instant::now());
        name.take(ips(&["::1", "127.0.0.1"]), FROM, now);
        assert_eq!(known(&name), ips(&["127.0.0.1"]));
        let mut only = self::name();
        only.take(ips(&["::1"]), FROM, now);
        assert_eq!(known(&only), ips(&["::1"]));
        let mut any = self::name();
        any.take(ips(&["::1", "127.0.0.1"]), "::".parse().unwrap(), now);
        assert_eq!(known(&any).len(), 2);
    }

    #[tokio::test(start_paused = true)]
    async fn more_addresses_than_the_bound_are_cut_and_conclude_nothing() {
        let (mut name, now) = (name(), Instant::now());
        let many: Vec<IpAddr> = (0..300_u32)
            .map(|n| IpAddr::from((0x0a00_0000 + n).to_be_bytes()))
            .collect();
        for _ in 0..MISSES_MAX {
            name.take(many.clone(), FROM, now);
        }
        assert_eq!(known(&name).len(), ADDRESSES_MAX);
        assert!(!name.is_conclusive(now));
    }
}
