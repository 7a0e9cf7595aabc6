//! Decides when the leader adopts a new database identity. Pure.
//!
//! A member that reaches the adopted identity dissents by reporting nothing, and one that cannot log in abstains.
//! A node with a wrong URL must not determine the identity while the others abstain, so an adoption needs a majority.
//! For a restart or a promotion, one process whose URL led to the adopted identity before is enough.

use crate::topology::commands::AdoptIdentity;
use crate::topology::model::databases::History;
use crate::topology::model::identity::{Continuity, DatabaseIdentity, Finding};
use crate::topology::model::member::{MemberRecord, MemberStatus};
use crate::topology::state::State;
use gcache_types::ids::NodeId;

/// The members that count, each with its finding.
pub fn votes(state: &State) -> Vec<(NodeId, Option<&Finding>)> {
    let votes = state.members().filter_map(|member| {
        let finding = state.identity().finding(member.id, member.incarnation);
        let counts = match member.status {
            MemberStatus::Up | MemberStatus::Leaving => true,
            MemberStatus::Joining => finding.is_some(),
            MemberStatus::Down => false,
        };
        counts.then_some((member.id, finding))
    });
    votes.collect()
}

/// Returns the adoption that the members' findings call for, if any.
pub fn decide(state: &State, at_unix_ms: u64) -> Option<AdoptIdentity> {
    let votes = votes(state);
    let findings: Vec<_> = votes.iter().map(|(_, finding)| *finding).collect();
    let (adopted, voters) = (&state.identity().adopted, state.quorum().voters.len());
    votes.iter().find_map(|&(reporter, finding)| {
        let Some(Finding::Other(identity, _)) = finding else {
            return None;
        };
        let history = History {
            system_id: identity.system_id,
            timeline: identity.timeline(),
        };
        if state.databases().is_former(history) {
            return None;
        }
        Some(AdoptIdentity {
            reporter,
            round: state.identity().round,
            resets_groups: judge(identity, adopted.as_ref(), &findings, voters)?,
            identity: identity.clone(),
            at_unix_ms,
        })
    })
}

/// How long after an adoption the member whose database was accepted may take to pass its origin gate.
pub const RETURN_MS: u64 = 15_000;

/// Whether `adoption` must wait, `since_ms` after the previous one. `cluster accept-database` names a node that is down
/// until it may use its database, and meanwhile the others would agree to move back.
pub fn is_premature(state: &State, adoption: &AdoptIdentity, since_ms: u64) -> bool {
    let may_return = |member: &MemberRecord| {
        matches!(member.status, MemberStatus::Down | MemberStatus::Joining)
            && state
                .identity()
                .finding(member.id, member.incarnation)
                .is_none()
    };
    adoption.resets_groups && since_ms < RETURN_MS && state.members().any(may_return)
}

/// How the members stand toward one identity.
#[derive(Default)]
struct Tally {
    supporters: usize,
    has_successor: bool,
    has_overlap: bool,
    /// Members that use the adopted identity.
    dissenters: usize,
    /// Members that have moved from it to a third identity.
    moved: usize,
    /// Members that have only ever reached a third identity.
    unrelated: usize,
}

impl Tally {
    fn count(candidate: &DatabaseIdentity, findings: &[Option<&Finding>]) -> Self {
        let mut tally = Self::default();
        for finding in findings {
            match finding {
                Some(Finding::Abstains) => {}
                Some(Finding::Other(identity, continuity)) if identity.is_same(candidate) => {
                    tally.supporters += 1;
                    tally.has_successor |= *continuity != Continuity::Unknown;
                    tally.has_overlap |= *continuity == Continuity::Overlap;
                }
                Some(Finding::Other(_, Continuity::Unknown)) => tally.unrelated += 1,
                Some(Finding::Other(..)) => tally.moved += 1,
                None => tally.dissenters += 1,
            }
        }
        tally
    }
}

/// Returns `None` unless `candidate` is to be adopted, and otherwise whether that resets the groups.
fn judge(
    candidate: &DatabaseIdentity,
    adopted: Option<&DatabaseIdentity>,
    findings: &[Option<&Finding>],
    voters: usize,
) -> Option<bool> {
    let tally = Tally::count(candidate, findings);
    let is_majority = 2 * tally.supporters > findings.len();
    let Some(adopted) = adopted else {
        // Until the first adoption every member uses its own database, so even a tie must be decided.
        let may_be_outvoted = findings.iter().any(|finding| match finding {
            Some(Finding::Other(other, _)) => {
                Tally::count(other, findings).supporters > tally.supporters
            }
            Some(Finding::Abstains) | None => true,
        });
        return (is_majority || !may_be_outvoted).then_some(false);
    };
    // Most members may be down and about to return.
    let is_majority = is_majority && 2 * tally.supporters > voters;
    let has_same_tables = candidate.has_same_tables(adopted);
    let is_promotion = candidate.is_promotion_of(adopted);
    let is_restart = has_same_tables && tally.has_successor && !tally.has_overlap;
    let is_agreed = if is_promotion && (tally.has_successor || adopted.server.is_none()) {
        // The higher timeline wins, even while the former primary runs.
        true
    } else if has_same_tables && !tally.has_overlap {
        // One misconfigured node must not turn a restart into an outage.
        tally.dissenters == 0 && (is_majority || (tally.has_successor && tally.moved == 0))
    } else {
        tally.dissenters + tally.moved + tally.unrelated == 0 && is_majority
    };
    is_agreed.then_some(!is_promotion && !is_restart)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topology::model::identity::ServerRun;

    const KEEPS: Option<bool> = Some(false);
    const RESETS: Option<bool> = Some(true);

    fn restarted() -> DatabaseIdentity {
        DatabaseIdentity::example(2)
    }

    fn staging() -> DatabaseIdentity {
        DatabaseIdentity {
            oid: 9,
            ..DatabaseIdentity::example(1)
        }
    }

    /// One letter per member: a `s`uccessor, `o`verlap or `u`nknown for the candidate, `a`bstains, `-` for no report,
    /// and `x` or `X` for a third identity as unrelated or as a successor.
    fn verdict(candidate: &DatabaseIdentity, has_adopted: bool, members: &str) -> Option<bool> {
        let third = DatabaseIdentity {
            system_id: 99,
            ..DatabaseIdentity::example(1)
        };
        let finding = |letter| match letter {
            's' => Some(Finding::Other(candidate.clone(), Continuity::Successor)),
            'o' => Some(Finding::Other(candidate.clone(), Continuity::Overlap)),
            'u' => Some(Finding::Other(candidate.clone(), Continuity::Unknown)),
            'x' => Some(Finding::Other(third.clone(), Continuity::Unknown)),
            'X' => Some(Finding::Other(third.clone(), Continuity::Successor)),
            'a' => Some(Finding::Abstains),
            _ => None,
        };
        let findings: Vec<_> = members.chars().map(finding).collect();
        let findings: Vec<_> = findings.iter().map(Option::as_ref).collect();
        let adopted = has_adopted.then(|| DatabaseIdentity::example(1));
        judge(candidate, adopted.as_ref(), &findings, 3)
    }

    #[test]
    fn a_restart_keeps_the_entries_and_a_copy_does_not() {
        for (members, expected) in [
            ("sss", KEEPS),
            ("saa", KEEPS),
            ("sux", KEEPS),
            ("ss-", None),
            ("ssX", KEEPS),
            ("saX", None),
            ("oaa", None),
            ("sso", RESETS),
            ("sox", None),
            ("uuu", RESETS),
            ("uua", RESETS),
            ("uaa", None),
            ("u", None),
        ] {
            assert_eq!(verdict(&restarted(), true, members), expected, "{members}");
        }
    }

    #[test]
    fn another_database_needs_agreement() {
        for (members, expected) in [
            ("sss", RESETS),
            ("ssa", RESETS),
            ("uu", RESETS),
            ("u--", None),
            ("uu-", None),
            ("uaa", None),
            ("saa", None),
            ("ssx", None),
            ("ssX", None),
        ] {
            assert_eq!(verdict(&staging(), true, members), expected, "{members}");
        }
    }

    #[test]
    fn a_promotion_needs_one_successor_but_a_promoted_copy_is_another_server() {
        let mut promoted = restarted();
        promoted.server = Some(ServerRun {
            timeline: 2,
            started_at_unix_us: 0,
        });
        for (members, expected) in [
            ("s--", KEEPS),
            ("o--", KEEPS),
            ("uua", KEEPS),
            ("u--", None),
            ("uaa", None),
        ] {
            assert_eq!(verdict(&promoted, true, members), expected, "{members}");
        }
    }

    #[test]
    fn the_first_identity_is_that_of_most_members() {
        for (members, expected) in [
            ("u", KEEPS),
            ("uu-", KEEPS),
            ("ux", KEEPS),
            ("uaa", None),
            ("u--", None),
            ("uxx", None),
        ] {
            assert_eq!(verdict(&staging(), false, members), expected, "{members}");
        }
    }
}
