//! Autopilot inputs, and the member health checks derived from them. Pure.

use std::collections::{BTreeMap, BTreeSet};

use crate::topology::lease::Renewal;
use crate::topology::model::member::{MemberRecord, MemberStatus};
use crate::topology::model::quorum::{Progress, Quorum, QuorumChange, QuorumRole};
use crate::topology::state::State;
use gcache_types::ids::{Epoch, Millis, NodeId};

/// The maximum replication lag, in entries, of a caught-up member.
pub(super) const MAX_LAG: u64 = 250;

/// The maximum ticks since the last contact with a responsive member: 1 s.
const RESPONSIVE_TICKS: u64 = 10;

/// How long a renewal counts as evidence that its member is alive.
const RECENT_RENEWAL_MS: u64 = 1_000;

/// The inputs to the autopilot.
#[derive(Debug)]
pub(crate) struct AutopilotInputs<'a> {
    /// The leader's ID.
    pub me: NodeId,
    /// The leader's applied state.
    pub state: &'a State,
    /// The commit index.
    pub last_index: u64,
    /// The replication progress of each peer.
    pub progress: &'a [Progress],
    /// Ticks since this node became the leader. Used as the time since last contact for members never contacted.
    pub led_ticks: u64,
    /// The leader's settings and per-term observations.
    pub noted: TermObservations<'a>,
}

/// The leader's settings and per-term observations.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TermObservations<'a> {
    /// The target number of voters. Odd, because one more voter would add no fault tolerance.
    pub voters: usize,
    /// Whether partitions move with their entries, instead of being reassigned immediately with a cold cache.
    pub is_warm: bool,
    /// The time since which each caught-up member has been continuously caught up.
    pub caught_up: &'a MemberTimes,
    /// Members that discovery no longer lists.
    pub unlisted: &'a BTreeSet<NodeId>,
    /// Each member's last processed renewal, with its processing time.
    pub heard: &'a LastRenewals,
    /// Every member that holds a lease has applied this epoch.
    pub settled: Epoch,
    /// The current time on the leader's clock.
    pub now: Millis,
    /// The time of the last failover or aborted move in this term that delays rebalancing.
    pub failed_over: Option<Millis>,
    /// Whether the partitions are already known to be balanced in the current epoch.
    pub is_shared_out: bool,
}

/// Each member's last renewal, with its processing time.
pub(super) type LastRenewals = BTreeMap<NodeId, (Renewal, Millis)>;

/// A timestamp for each member.
pub(super) type MemberTimes = BTreeMap<NodeId, Millis>;

static NO_RENEWALS: LastRenewals = LastRenewals::new();

static NO_TIMES: MemberTimes = MemberTimes::new();

static NO_MEMBERS: BTreeSet<NodeId> = BTreeSet::new();

impl Default for TermObservations<'_> {
    fn default() -> Self {
        Self {
            voters: 3,
            is_warm: true,
            caught_up: &NO_TIMES,
            unlisted: &NO_MEMBERS,
            heard: &NO_RENEWALS,
            settled: Epoch(0),
            now: Millis(0),
            failed_over: None,
            is_shared_out: false,
        }
    }
}

impl AutopilotInputs<'_> {
    /// Whether a down member is renewing again and has applied the settled epoch.
    pub(super) fn has_recovered(&self, member: &MemberRecord) -> bool {
        let latest = self.noted.heard.get(&member.id);
        let has_recovered = |(renewal, received_at): &(Renewal, Millis)| {
            renewal.incarnation == member.incarnation
                && renewal.epoch >= self.noted.settled
                && self.noted.now.since(*received_at) < RECENT_RENEWAL_MS
        };
        member.replaced_by.is_none() && latest.is_some_and(has_recovered)
    }

    /// Whether a member has origin connections for its loads, or needs none.
    pub(super) fn has_origin_connections(&self, member: &MemberRecord) -> bool {
        let latest = self.noted.heard.get(&member.id);
        let latest = latest.filter(|(renewal, _)| renewal.incarnation == member.incarnation);
        let connections = latest.map(|(renewal, _)| renewal.connections);
        let is_ready = connections.is_some_and(|report| report.keeps_to >= member.share.since);
        let needs_none = is_ready && connections.is_some_and(|report| report.wanted == 0);
        let has_share = member.share.most > 0 || needs_none;
        // A joining member opens connections first. A down member has no lease, so it can do so only once it is up.
        let may_open = is_ready || member.status == MemberStatus::Down;
        !self.state.shares_connections() || (has_share && may_open)
    }

    /// Whether most members are unresponsive, which suggests that this node is partitioned from them. Unresponsive
    /// leaving members are not counted.
    pub(super) fn is_majority_unresponsive(&self) -> bool {
        let (mut responsive, mut unresponsive) = (0, 0);
        for member in self.state.members() {
            match (member.status, self.is_responsive(member.id)) {
                (MemberStatus::Up | MemberStatus::Leaving, true) => responsive += 1,
                (MemberStatus::Up, false) => unresponsive += 1,
                _ => {}
            }
        }
        unresponsive > responsive
    }

    /// False if a member is about to be failed over, as after a zone's loss.
    pub(super) fn are_up_members_responsive(&self) -> bool {
        let mut members = self.state.members().map(|member| member.id);
        members.all(|id| !self.state.is_up(id) || self.is_responsive(id))
    }

    /// Whether the responsive voters form a quorum both before and after `change`.
    pub(super) fn has_quorum_after(&self, change: &QuorumChange) -> bool {
        let quorum = self.state.quorum();
        let after = Quorum {
            voters: quorum.voters_after(change),
            ..Quorum::default()
        };
        let is_responsive = |id| self.is_responsive(id);
        quorum.is_quorum(is_responsive) && after.is_quorum(is_responsive)
    }

    /// Ticks since the last contact with a member.
    pub(super) fn ticks_since_contact(&self, id: NodeId) -> u64 {
        if id == self.me {
            return 0;
        }
        let peer = self.progress.iter().find(|peer| peer.node == id);
        // A member outside the Raft configuration has no progress entry, so count from the start of the term.
        peer.and_then(|peer| peer.silent_ticks)
            .unwrap_or(self.led_ticks)
    }

    /// Whether the last contact with a member is recent.
    pub(super) fn is_responsive(&self, id: NodeId) -> bool {
        self.ticks_since_contact(id) <= RESPONSIVE_TICKS
    }

    /// Whether a member is responsive, and either has all committed entries or is replicating with a small lag.
    pub(crate) fn has_caught_up(&self, id: NodeId) -> bool {
        if id == self.me {
            return true;
        }
        // A restarted peer stays in the probe state until there is a new entry to send.
        let has_all_entries = |peer: &Progress| peer.matched >= self.last_index;
        let has_low_lag =
            |peer: &Progress| peer.is_replicating && peer.matched + MAX_LAG >= self.last_index;
        let mut peers = self.progress.iter().filter(|peer| peer.node == id);
        peers.any(|peer| {
            let has_recent_contact = peer
                .silent_ticks
                .is_some_and(|ticks| ticks <= RESPONSIVE_TICKS);
            has_recent_contact && (has_all_entries(peer) || has_low_lag(peer))
        })
    }
}

pub(super) fn change(changes: impl IntoIterator<Item = (NodeId, QuorumRole)>) -> QuorumChange {
    QuorumChange {
        changes: changes.into_iter().collect(),
    }
}
