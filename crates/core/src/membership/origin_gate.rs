//! Keeps a node that has never used the database out of the ring while another member can use it. Pure.
//!
//! Such a node is misconfigured, and must fail its health checks so that a rollout stops. If no member can use the
//! database, the node starts as usual, because its cache is then needed most. A node that has used the database once
//! is never excluded.
//!
//! A closed gate suspends lease renewals. Leaders of every release then mark the member down, and it keeps its vote.

use crate::topology::model::member::MemberStatus;
use crate::topology::state::State;
use gcache_types::ids::{Incarnation, NodeId};

/// Limits the delay of a start while many groups are broken on all nodes.
const MAX_EXCUSED_GROUPS: usize = 8;

/// Whether a node may own partitions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Verdict {
    /// The first attempt to use the database has not ended.
    #[default]
    Pending,
    /// The node may take partitions.
    Open,
    /// The reason, for the operator.
    Closed(String),
}

/// A process that has shown that it can use the database.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Witness {
    /// The member that the process runs as.
    pub node: NodeId,
    /// The evidence is void once this incarnation has ended.
    pub incarnation: Incarnation,
    /// The node's name, for messages.
    pub name: String,
}

impl Witness {
    fn is_running(&self, state: &State) -> bool {
        state.member(self.node).is_some_and(|member| {
            member.incarnation == self.incarnation && member.status != MemberStatus::Down
        })
    }
}

/// Why an attempt to use the database failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// The group that cannot be loaded; `None` if the login failed.
    pub group: Option<String>,
    /// The error text, for the operator.
    pub cause: String,
}

/// The caller's next step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Use the database now, and pass the outcome to [`OriginGate::on_attempt`].
    Attempt,
    /// Pause, and then continue as for `Attempt`.
    Retry,
    /// Have other members do what failed here, and pass the outcome to [`OriginGate::on_peers`].
    AskPeers(Failure),
    /// The gate is open, and no further attempt is needed.
    Finish,
}

/// The gate of one process. Its first step is [`Step::Attempt`].
#[derive(Clone, Debug, Default)]
pub struct OriginGate {
    verdict: Verdict,
    /// Valid while that process runs, so that a database outage does not let a rollout continue.
    witness: Option<Witness>,
    /// The group of the failure that the peers were asked about.
    group: Option<String>,
    /// Groups that no peer can load either.
    excused: Vec<String>,
}

impl OriginGate {
    /// Creates a gate whose verdict is pending.
    pub fn new() -> Self {
        Self::default()
    }

    /// Whether an attempt skips `group`.
    pub fn is_excused(&self, group: &str) -> bool {
        self.excused.iter().any(|name| name == group)
    }

    /// Whether the node may take partitions, as of the last step.
    pub fn verdict(&self) -> &Verdict {
        &self.verdict
    }

    /// Records the outcome of this node's attempt to use the database, and returns the next step.
    pub fn on_attempt(&mut self, outcome: Result<(), Failure>, state: &State) -> Step {
        let Err(failure) = outcome else {
            self.verdict = Verdict::Open;
            return Step::Finish;
        };
        // A failed login, as in an outage, does not disprove what the witness has shown about a group.
        let is_comparable = failure.group.is_none() || failure.group == self.group;
        let witness = self.witness.take();
        self.witness = witness.filter(|witness| is_comparable && witness.is_running(state));
        let Some(Witness { name, .. }) = &self.witness else {
            self.group.clone_from(&failure.group);
            return Step::AskPeers(failure);
        };
        let cause = &failure.cause;
        self.verdict = Verdict::Closed(match &failure.group {
            None => format!(
                "this node takes no partitions, because it cannot use the database although {name} could: {cause}"
            ),
            Some(group) => format!(
                "this node takes no partitions, because it cannot load group {group} although {name} could: {cause}"
            ),
        });
        Step::Retry
    }

    /// Records which peer, if any, succeeded where this node failed, and returns the next step.
    pub fn on_peers(&mut self, witness: Option<Witness>) -> Step {
        self.witness = witness;
        if self.witness.is_some() {
            // The database may have recovered between the two attempts.
            return Step::Attempt;
        }
        let Some(group) = self.group.take() else {
            self.verdict = Verdict::Open;
            return Step::Retry;
        };
        // A group that is broken everywhere says nothing about the others.
        self.excused.push(group);
        if self.excused.len() < MAX_EXCUSED_GROUPS {
            return Step::Attempt;
        }
        self.verdict = Verdict::Open;
        Step::Finish
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topology::fixtures::{cluster, status};

    fn failure(group: Option<&str>) -> Failure {
        Failure {
            group: group.map(str::to_owned),
            cause: "denied".into(),
        }
    }

    fn witness() -> Option<Witness> {
        Some(Witness {
            node: NodeId(2),
            incarnation: Incarnation(1),
            name: "n2".into(),
        })
    }

    fn closed(state: &State, group: Option<&str>) -> OriginGate {
        let mut gate = OriginGate::new();
        let step = gate.on_attempt(Err(failure(group)), state);
        assert_eq!(step, Step::AskPeers(failure(group)));
        assert_eq!(gate.on_peers(witness()), Step::Attempt);
        assert_eq!(gate.verdict(), &Verdict::Pending);
        assert_eq!(gate.on_attempt(Err(failure(group)), state), Step::Retry);
        assert!(matches!(gate.verdict(), Verdict::Closed(reason) if reason.contains("n2 could")));
        gate
    }

    #[test]
    fn a_closed_gate_outlasts_an_outage_and_opens_on_success() {
        let state = cluster(3);
        for group in [None, Some("users")] {
            let mut gate = closed(&state, group);
            assert_eq!(gate.on_attempt(Err(failure(None)), &state), Step::Retry);
            assert!(matches!(gate.verdict(), Verdict::Closed(_)));
            assert_eq!(gate.on_attempt(Ok(()), &state), Step::Finish);
            assert_eq!(gate.verdict(), &Verdict::Open);
        }
    }

    #[test]
    fn the_gate_opens_once_no_running_member_can_use_the_database() {
        let mut state = cluster(3);
        let mut gate = closed(&state, None);
        state.apply(&status(2, MemberStatus::Down)).unwrap();
        let step = gate.on_attempt(Err(failure(None)), &state);
        assert_eq!(step, Step::AskPeers(failure(None)));
        assert_eq!(gate.on_peers(None), Step::Retry);
        assert_eq!(gate.verdict(), &Verdict::Open);
    }

    #[test]
    fn a_group_that_fails_everywhere_does_not_close_the_gate() {
        let state = cluster(3);
        let mut gate = closed(&state, None);
        let step = gate.on_attempt(Err(failure(Some("users"))), &state);
        assert!(matches!(step, Step::AskPeers(_)));
        assert_eq!(gate.on_peers(None), Step::Attempt);
        assert!(gate.is_excused("users") && !gate.is_excused("orders"));
        let step = gate.on_attempt(Err(failure(Some("orders"))), &state);
        assert!(matches!(step, Step::AskPeers(_)));
        assert_eq!(gate.on_attempt(Ok(()), &state), Step::Finish);
        assert_eq!(gate.verdict(), &Verdict::Open);
    }
}
