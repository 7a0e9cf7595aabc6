//! Voter selection: an odd number of caught-up members, spread across zones. Pure.
//!
//! A permanently leaving member keeps voting until it is demoted ([`may_give_vote`]). It is replaced by the first
//! eligible member; if there is none, the voter set shrinks.
//!
//! Non-preferred voters (`raft.may_vote = false`) can be stopped at any time, as on Spot capacity. They are promoted
//! only to reach three voters or to replace a leaving voter, and are demoted as soon as a preferred member is eligible.
//! A non-preferred leader transfers leadership first ([`leadership_transfer_target`]).

use super::inputs::{AutopilotInputs, change};
use crate::topology::model::member::{MemberRecord, MemberStatus};
use crate::topology::model::quorum::{QuorumChange, QuorumRole};
use crate::topology::state::State;
use gcache_types::ids::NodeId;

/// With fewer voters, a single failure loses the quorum, so members are promoted as soon as they catch up.
const SAFE_VOTERS: usize = 3;

/// How long a member must stay caught up before promotion, unless there are too few voters.
pub(super) const STABLE_MS: u64 = 10_000;

/// Ticks without contact after which a voter is replaced: 30 s. It remains a member.
const REPLACE_AFTER_TICKS: u64 = 300;

/// Returns the next configuration change toward the target voter set.
///
/// A single joint change keeps the count odd: one to three, three to five, a swap, or two demotions. Nothing changes
/// without enough candidates.
pub(super) fn next_voter_change(inputs: &AutopilotInputs<'_>) -> Option<QuorumChange> {
    let voters = &inputs.state.quorum().voters;
    promote_learners(inputs)
        .or_else(|| replace(inputs))
        .or_else(|| replace_non_preferred(inputs))
        .or_else(|| shrink(inputs))
        .or_else(|| demote_surplus(inputs))
        .filter(|change| !change.changes.is_empty() && !voters.is_empty())
}

/// Promotes learners if there are too few voters.
fn promote_learners(inputs: &AutopilotInputs<'_>) -> Option<QuorumChange> {
    let mut voters: Vec<NodeId> = inputs.state.quorum().voters.iter().copied().collect();
    let before = voters.len();
    let mut changes = Vec::new();
    while voters.len() < inputs.noted.voters {
        let Some(next) = stable_candidate(inputs, &voters) else {
            break;
        };
        voters.push(next);
        changes.push((next, QuorumRole::Voter));
    }
    // Skip the last promotion if it would make the count even, so two members have one voter. The exception is a sole
    // voter that is leaving permanently or is non-preferred, and therefore needs a successor.
    let needs_successor = match changes[..] {
        [(successor, _)] if before == 1 => {
            // Require a stable successor, because the quorum needs both voters until leadership is transferred.
            let has_preferred_successor = votes_last(inputs.state, inputs.me)
                && !votes_last(inputs.state, successor)
                && is_stable(inputs, successor);
            has_departed(inputs.state, inputs.me) || has_preferred_successor
        }
        _ => false,
    };
    if voters.len().is_multiple_of(2) && voters.len() > before && !needs_successor {
        changes.pop();
    }
    (!changes.is_empty()).then(|| change(changes))
}

/// Replaces a departed or long-unresponsive voter with a learner.
fn replace(inputs: &AutopilotInputs<'_>) -> Option<QuorumChange> {
    let voters = &inputs.state.quorum().voters;
    let others = || voters.iter().copied().filter(|id| *id != inputs.me);
    // A departed voter can stop at any time, so its replacement skips the stabilization period.
    if let Some(departed) = others().find(|id| has_departed(inputs.state, *id))
        && let Some(next) = candidate(inputs, &voters_without(inputs, departed))
    {
        return Some(swap(inputs, departed, next));
    }
    let unresponsive =
        others().find(|id| inputs.ticks_since_contact(*id) >= REPLACE_AFTER_TICKS)?;
    let next = stable_candidate(inputs, &voters_without(inputs, unresponsive))?;
    Some(swap(inputs, unresponsive, next))
}

/// Replaces a non-preferred voter with a preferred one.
fn replace_non_preferred(inputs: &AutopilotInputs<'_>) -> Option<QuorumChange> {
    let voters = &inputs.state.quorum().voters;
    let mut others = voters.iter().copied().filter(|id| *id != inputs.me);
    let non_preferred = others.find(|id| votes_last(inputs.state, *id))?;
    let remaining = voters_without(inputs, non_preferred);
    let next =
        stable_candidate(inputs, &remaining).filter(|next| !votes_last(inputs.state, *next))?;
    Some(swap(inputs, non_preferred, next))
}

fn voters_without(inputs: &AutopilotInputs<'_>, old_voter: NodeId) -> Vec<NodeId> {
    let voters = inputs.state.quorum().voters.iter().copied();
    voters.filter(|id| *id != old_voter).collect()
}

/// The change that makes `next` a voter in place of `old_voter`.
fn swap(inputs: &AutopilotInputs<'_>, old_voter: NodeId, next: NodeId) -> QuorumChange {
    let role = role_after_demotion(inputs, old_voter);
    change([(next, QuorumRole::Voter), (old_voter, role)])
}

/// Selects the voter to which a non-preferred leader transfers leadership so that it can be demoted. The target must be
/// up, stable and preferred. There is no transfer while partitions are moving, because a new leader temporarily cannot
/// settle epochs.
pub(super) fn leadership_transfer_target(inputs: &AutopilotInputs<'_>) -> Option<NodeId> {
    if !votes_last(inputs.state, inputs.me) || inputs.state.table().is_moving() {
        return None;
    }
    let is_eligible_leader = |id: &NodeId| {
        inputs.state.is_up(*id)
            && !votes_last(inputs.state, *id)
            && inputs.has_caught_up(*id)
            && is_stable(inputs, *id)
    };
    inputs
        .state
        .quorum()
        .voters
        .iter()
        .copied()
        .find(is_eligible_leader)
}

/// Whether a member is a non-preferred voter.
fn votes_last(state: &State, id: NodeId) -> bool {
    state.member(id).is_some_and(|record| record.votes_last)
}

/// Shrinks the voter set after a voter has departed without a replacement. Demotes as many [lost](is_lost) voters as
/// possible while keeping the count odd, starting with unresponsive voters.
fn shrink(inputs: &AutopilotInputs<'_>) -> Option<QuorumChange> {
    let state = inputs.state;
    let voters = &state.quorum().voters;
    if !voters.iter().any(|id| has_departed(state, *id)) {
        return None;
    }
    let others = voters.iter().copied().filter(|id| *id != inputs.me);
    let mut departed: Vec<NodeId> = others.filter(|id| is_lost(state, *id)).collect();
    departed.sort_by_key(|id| inputs.is_responsive(*id));
    departed.truncate(surplus(voters.len(), departed.len()));
    let changes = departed
        .iter()
        .map(|id| (*id, role_after_demotion(inputs, *id)));
    (!departed.is_empty()).then(|| change(changes))
}

/// Returns how many of the `departed` voters can be demoted while leaving an odd count.
fn surplus(voters: usize, departed: usize) -> usize {
    let max_demoted = departed.min(voters.saturating_sub(1));
    if (voters - max_demoted).is_multiple_of(2) {
        max_demoted.saturating_sub(1)
    } else {
        max_demoted
    }
}

/// Whether a member has departed: it was replaced, or has announced that it is leaving permanently.
fn has_departed(state: &State, id: NodeId) -> bool {
    state.member(id).is_some_and(|record| {
        let is_down = record.status == MemberStatus::Down;
        let is_leaving = record.status == MemberStatus::Leaving;
        is_down && record.replaced_by.is_some()
            || (is_down || is_leaving) && record.has_left && record.leaves_on_term
    })
}

/// Whether a member has [departed](has_departed), or is a down `leaves_on_term` member, which may have crashed.
fn is_lost(state: &State, id: NodeId) -> bool {
    let is_lost =
        |record: &MemberRecord| record.status == MemberStatus::Down && record.leaves_on_term;
    has_departed(state, id) || state.member(id).is_some_and(is_lost)
}

/// Whether member `id` is a `leaves_on_term` voter that the leader will demote when it leaves: either an up or joining
/// member can replace it, or the voter set can shrink.
#[must_use]
pub(crate) fn may_give_vote(state: &State, id: NodeId) -> bool {
    let quorum = state.quorum();
    let leaves_on_term = state.member(id).is_some_and(|record| record.leaves_on_term);
    if !leaves_on_term || !quorum.is_voter(id) {
        return false;
    }
    let is_staying = |record: &MemberRecord| {
        record.id != id && matches!(record.status, MemberStatus::Up | MemberStatus::Joining)
    };
    let others: Vec<NodeId> = state
        .members()
        .filter(|record| is_staying(record))
        .map(|record| record.id)
        .collect();
    if others.is_empty() {
        // No other member could be a voter.
        return false;
    }
    let voters = &quorum.voters;
    let departed = voters
        .iter()
        .filter(|voter| **voter == id || is_lost(state, **voter));
    others.iter().any(|other| !voters.contains(other))
        || surplus(voters.len(), departed.count()) > 0
}

/// The role of a former voter.
fn role_after_demotion(inputs: &AutopilotInputs<'_>, id: NodeId) -> QuorumRole {
    let record = inputs.state.member(id);
    // A replaced member never returns.
    if record.is_some_and(|record| record.replaced_by.is_some()) {
        QuorumRole::Removed
    } else {
        QuorumRole::Learner
    }
}

/// Demotes surplus voters: two at a time, or one if the count is even. Non-preferred voters are surplus if
/// [`SAFE_VOTERS`] remain without them. Unresponsive voters are demoted first, then non-preferred voters, then voters
/// in the zone that has the most. The leader is never demoted.
fn demote_surplus(inputs: &AutopilotInputs<'_>) -> Option<QuorumChange> {
    let mut voters: Vec<NodeId> = inputs.state.quorum().voters.iter().copied().collect();
    let target = inputs.noted.voters.max(SAFE_VOTERS);
    // An even count, as after a removal, tolerates no more failures than the odd count below it.
    let others = voters.iter().filter(|id| **id != inputs.me);
    let non_preferred = others.filter(|id| votes_last(inputs.state, **id)).count();
    // A leaving leader may need a non-preferred voter as its successor.
    let is_surplus = non_preferred > 0 && !has_departed(inputs.state, inputs.me);
    let demotion_count = match voters.len() {
        even if even.is_multiple_of(2) && (even > SAFE_VOTERS || is_surplus) => 1,
        count if count >= target + 2 || non_preferred >= 2 && count >= SAFE_VOTERS + 2 => 2,
        _ => return None,
    };
    let mut changes = Vec::new();
    for _ in 0..demotion_count {
        let others = voters.iter().copied().filter(|id| *id != inputs.me);
        let order = |id: &NodeId| {
            let zone_rank = usize::MAX - voters_in_zone(inputs, &voters, *id);
            (
                inputs.is_responsive(*id),
                !votes_last(inputs.state, *id),
                zone_rank,
            )
        };
        // Break ties by demoting the newest member.
        let demoted = others.min_by_key(|id| (order(id), u64::MAX - id.0))?;
        voters.retain(|id| *id != demoted);
        changes.push((demoted, role_after_demotion(inputs, demoted)));
    }
    Some(change(changes))
}

/// Counts the `voters` in the zone of `id`.
fn voters_in_zone(inputs: &AutopilotInputs<'_>, voters: &[NodeId], id: NodeId) -> usize {
    let zone = |id: NodeId| inputs.state.member(id).map(|member| &member.zone);
    let own_zone = zone(id);
    voters
        .iter()
        .filter(|voter| zone(**voter) == own_zone)
        .count()
}

/// Like [`candidate`], but requires a stable learner unless there are too few voters. A non-preferred learner must
/// always be stable, which gives a preferred one time to join, and is promoted only to reach [`SAFE_VOTERS`].
fn stable_candidate(inputs: &AutopilotInputs<'_>, voters: &[NodeId]) -> Option<NodeId> {
    let is_urgent = inputs.state.quorum().voters.len() < SAFE_VOTERS;
    best_candidate(inputs, voters, |id| {
        if votes_last(inputs.state, id) {
            voters.len() < SAFE_VOTERS && is_stable(inputs, id)
        } else {
            is_urgent || is_stable(inputs, id)
        }
    })
}

/// Whether a member has been caught up for [`STABLE_MS`].
fn is_stable(inputs: &AutopilotInputs<'_>, id: NodeId) -> bool {
    let since = inputs.noted.caught_up.get(&id);
    since.is_some_and(|since| inputs.noted.now.since(*since) >= STABLE_MS)
}

/// Selects a learner that is up and caught up. The criteria, in order, are: preferred voter, zone with the fewest
/// voters, and lowest ID.
pub(super) fn candidate(inputs: &AutopilotInputs<'_>, voters: &[NodeId]) -> Option<NodeId> {
    best_candidate(inputs, voters, |_| true)
}

fn best_candidate(
    inputs: &AutopilotInputs<'_>,
    voters: &[NodeId],
    is_eligible: impl Fn(NodeId) -> bool,
) -> Option<NodeId> {
    let learners = inputs.state.quorum().learners.iter().copied();
    learners
        .filter(|id| !voters.contains(id) && inputs.state.is_up(*id) && inputs.has_caught_up(*id))
        .filter(|id| is_eligible(*id))
        .min_by_key(|id| {
            let voters_in_zone = voters_in_zone(inputs, voters, *id);
            (votes_last(inputs.state, *id), voters_in_zone, *id)
        })
}
