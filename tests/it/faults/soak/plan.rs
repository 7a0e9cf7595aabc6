//! Derives the features and the fault schedule of a run from its seed. Pure.

use std::fmt;
use std::time::Duration;

use super::groups::{self, Group};

/// Nodes at the start. The first one is never restarted.
pub(super) const NODES: usize = 3;

/// The index of the node that joins and leaves in every round.
pub(super) const JOINER: usize = NODES;

/// Frontends, of which only the last is restarted.
pub(super) const FRONTENDS: usize = 3;

/// The frontend without `hot.max_age`. Its near cache serves only groups with the option `near_cache`.
pub(super) const PLAIN_FRONTEND: usize = 1;

/// The duration of one round of faults. A run has at least one round.
const ROUND: Duration = Duration::from_secs(60);

/// The offset of a round's join. By then, cached entries are much older than the process that they move to.
const JOIN_AT: Duration = Duration::from_secs(12);

const FAULT_INTERVAL: Duration = Duration::from_secs(8);

/// The choices for the size of the largest document. The first exceeds the group's `max_value_bytes`.
const DOCUMENT_BYTES: [usize; 4] = [256 << 10, 96 << 10, 16 << 10, 2 << 10];

/// The requests with which clients read and invalidate keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Calls {
    Mixed,
    SingleKey,
    MultiKey,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Features {
    pub(super) copies: u8,
    pub(super) near_cache: bool,
    pub(super) lagging_replicas: bool,
    pub(super) pooler: bool,
    pub(super) short_certificates: bool,
    pub(super) calls: Calls,
    pub(super) document_bytes: usize,
}

impl Features {
    /// Each of the seed's low bits disables or reduces one feature, so consecutive seeds cover every combination.
    fn new(seed: u64) -> Self {
        let is_enabled = |bit: u32| (seed >> bit) & 1 == 0;
        let choice =
            |bit: u32| usize::from(!is_enabled(bit)) + 2 * usize::from(!is_enabled(bit + 1));
        Self {
            copies: if is_enabled(0) { 2 } else { 1 },
            near_cache: is_enabled(1),
            lagging_replicas: is_enabled(2),
            pooler: is_enabled(3),
            short_certificates: is_enabled(4),
            calls: [
                Calls::Mixed,
                Calls::SingleKey,
                Calls::MultiKey,
                Calls::Mixed,
            ][choice(5)],
            document_bytes: DOCUMENT_BYTES[choice(7)],
        }
    }

    /// Whether a node connects through the pooler. Such a node cannot read replicas, so a run with both features
    /// pools only one node.
    pub(super) fn is_pooled(self, node: usize) -> bool {
        self.pooler && (!self.lagging_replicas || node == NODES - 1)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    Join,
    Leave,
    /// SIGTERM to the node with this index, which is then started again.
    Restart(usize),
    /// SIGKILL to the node with this index, which is started again after the failover.
    Kill(usize),
    RestartFrontend,
    /// The PostgreSQL primary crashes, and its synchronous standby is promoted.
    Promotion,
}

/// A fault and its earliest start. It starts later if the cluster has not recovered from the previous one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Step {
    pub(super) at: Duration,
    pub(super) fault: Fault,
}

pub(super) struct Plan {
    pub(super) seed: u64,
    pub(super) duration: Duration,
    pub(super) features: Features,
    pub(super) groups: Vec<Group>,
    pub(super) steps: Vec<Step>,
}

impl Plan {
    pub(super) fn new(seed: u64, duration: Duration) -> Self {
        let features = Features::new(seed);
        Self {
            seed,
            duration,
            features,
            groups: groups::all(features.document_bytes, features.near_cache),
            steps: schedule(seed, duration),
        }
    }

    /// The number of steps that run however long they take: all up to the promotion, and the rest of its round. A slow
    /// machine skips later ones once the duration has passed.
    pub(super) fn required_steps(&self) -> usize {
        let mut steps = self.steps.iter();
        let promotion = steps.position(|step| step.fault == Fault::Promotion);
        let rest = steps.take_while(|step| step.fault != Fault::Join).count();
        promotion.expect("every schedule has a promotion") + 1 + rest
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (seconds, faults) = (self.duration.as_secs(), self.steps.len());
        write!(
            f,
            "seed {}, {seconds} s, {faults} faults, {:?}",
            self.seed, self.features
        )
    }
}

/// Every round starts with a join and has the other faults in random order. The middle round has the promotion.
fn schedule(seed: u64, duration: Duration) -> Vec<Step> {
    let mut rng = fastrand::Rng::with_seed(seed);
    let rounds =
        u32::try_from(duration.as_secs() / ROUND.as_secs()).expect("the duration is plausible");
    let rounds = rounds.max(1);
    let mut steps = Vec::new();
    for round in 0..rounds {
        let mut faults = vec![
            Fault::Leave,
            Fault::Restart(rng.usize(1..NODES)),
            Fault::Kill(rng.usize(1..NODES)),
            Fault::RestartFrontend,
        ];
        if round == rounds / 2 {
            faults.push(Fault::Promotion);
        }
        rng.shuffle(&mut faults);
        faults.insert(0, Fault::Join);
        steps.extend((0_u32..).zip(faults).map(|(slot, fault)| Step {
            at: ROUND * round + JOIN_AT + FAULT_INTERVAL * slot,
            fault,
        }));
    }
    steps
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seed_zero_enables_every_feature() {
        let everything = Features {
            copies: 2,
            near_cache: true,
            lagging_replicas: true,
            pooler: true,
            short_certificates: true,
            calls: Calls::Mixed,
            document_bytes: 256 << 10,
        };
        assert_eq!(Features::new(0), everything);
        assert!((0..9).all(|bit| Features::new(1 << bit) != everything));
    }

    #[test]
    fn every_kind_of_fault_is_among_the_required_steps() {
        for seed in 0..20 {
            assert_eq!(Plan::new(seed, ROUND).required_steps(), 6);
            assert_eq!(Plan::new(seed, ROUND * 5).required_steps(), 16);
        }
    }

    #[test]
    fn a_schedule_is_reproducible_promotes_once_and_spares_the_first_node() {
        for (seed, minutes) in [(0, 1), (1, 2), (77, 45)] {
            let steps = schedule(seed, ROUND * minutes);
            assert_eq!(steps, schedule(seed, ROUND * minutes));
            assert!(steps.is_sorted_by_key(|step| step.at));
            assert!(steps.iter().all(|step| step.at < ROUND * minutes));
            let count = |fault| steps.iter().filter(|step| step.fault == fault).count();
            assert_eq!(count(Fault::Promotion), 1);
            assert_eq!(count(Fault::Join), count(Fault::Leave));
            assert_eq!(count(Fault::Kill(0)) + count(Fault::Restart(0)), 0);
        }
    }
}
