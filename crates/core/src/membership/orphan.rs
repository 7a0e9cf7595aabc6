//! Detects that a frontend's cluster has been replaced by an unrelated one, as after all disks were wiped. Pure.
//!
//! The frontend then selects a cluster as it would after a restart.

use gcache_types::ids::{ClusterId, Millis};

/// How long the evidence must last. It is also the longest gap between two observations.
const CONFIRMATION_MS: u64 = 10_000;

/// The evidence so far.
#[derive(Clone, Copy, Debug, Default)]
pub struct Orphan(Option<Evidence>);

#[derive(Clone, Copy, Debug)]
struct Evidence {
    other: ClusterId,
    since: Millis,
    latest: Millis,
}

impl Orphan {
    /// Records the clusters that all seeds and known members have just reported; `None` stands for no response or no
    /// cluster. Returns whether cluster `own` is gone.
    pub fn observe(
        &mut self,
        own: ClusterId,
        seeds: &[Option<ClusterId>],
        members: &[Option<ClusterId>],
        now: Millis,
    ) -> bool {
        let mut reported = seeds.iter().flatten();
        let other = reported.next().copied().filter(|other| {
            let is_majority = 2 * seeds.iter().flatten().count() > seeds.len();
            *other != own
                && is_majority
                && reported.all(|it| it == other)
                && !members.contains(&Some(own))
        });
        self.0 = other.map(|other| {
            let earlier = self
                .0
                .filter(|it| it.other == other && now.since(it.latest) <= CONFIRMATION_MS);
            Evidence {
                other,
                since: earlier.map_or(now, |it| it.since),
                latest: now,
            }
        });
        self.0
            .is_some_and(|it| now.since(it.since) >= CONFIRMATION_MS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: Option<ClusterId> = Some(ClusterId(1));
    const NEW: Option<ClusterId> = Some(ClusterId(2));

    fn is_gone(seeds: &[Option<ClusterId>], members: &[Option<ClusterId>], step_ms: u64) -> bool {
        let mut orphan = Orphan::default();
        (0..3).any(|step| orphan.observe(ClusterId(1), seeds, members, Millis(step * step_ms)))
    }

    #[test]
    fn only_lasting_agreement_of_most_seeds_replaces_a_cluster() {
        assert!(is_gone(&[NEW, NEW, None], &[NEW, None], 5_000));
        assert!(!is_gone(&[NEW, NEW, NEW], &[], 4_999));
        assert!(!is_gone(&[NEW, NEW, NEW], &[], 10_001));
        assert!(!is_gone(&[NEW, NEW, NEW], &[OWN], 5_000));
        assert!(!is_gone(&[NEW, NEW, OWN], &[], 5_000));
        assert!(!is_gone(&[NEW, NEW, Some(ClusterId(3))], &[], 5_000));
        assert!(!is_gone(&[NEW, None], &[], 5_000));
        assert!(!is_gone(&[OWN, OWN], &[], 5_000));
    }
}
