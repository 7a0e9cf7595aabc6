//! Decides when a node with `cluster.bootstrap_expect` creates a cluster, joins one, or waits. Pure.
//!
//! A node without a Raft log polls all seeds in rounds, and joins a cluster as soon as one is reported. Otherwise:
//!
//! 1. Discovery is complete when the N seeds are N distinct nodes with the same settings and no state. These are the
//!    initial members.
//! 2. Each then stores a vote for the member with the lowest node name. Votes prevent two bootstraps when nodes resolve
//!    a seed differently. They name a node, not a disk, so a bootstrap node that lost its disk can create the cluster
//!    again.
//! 3. The node that has all N votes creates the cluster, once two consecutive rounds have discovered the same
//!    processes. One round is not an atomic snapshot: a seed can receive state after it has responded, from a seed that
//!    then loses its disk.
//!
//! Other nodes join only after a majority of the initial members has joined. Otherwise they could keep the cluster
//! running after the bootstrap node's disk is lost, while no seed has state.

mod report;
mod seeds;

pub use self::report::{Phase, Report, SeedList};
pub use self::seeds::{Failure, Peer, Response, SeedPoll};

use self::seeds::{InitialMember, initial_members};
use super::obstacle::{Kind, Obstacle};
use crate::topology::state::State;
use gcache_types::ids::ClusterId;

/// The contents of a node's data directory at the start of a round.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Stored {
    /// The cluster that the directory belongs to.
    pub cluster: Option<ClusterId>,
    /// The name of the node that this node has voted for.
    pub vote: Option<String>,
}

/// A node's action at the end of a round.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Request to join this cluster, and begin another round if that fails.
    Join(ClusterId),
    /// Store a vote for this node durably, then begin another round.
    Vote(String),
    /// Create the cluster.
    Create,
    /// Begin another round after a pause.
    Wait(Obstacle),
}

/// The bootstrap state of one process. Its rounds must not overlap.
#[derive(Clone, Debug)]
pub struct Bootstrap {
    name: String,
    report: Report,
    cluster: Option<ClusterId>,
    /// The process IDs discovered in the previous round, in ascending order.
    previous: Option<Vec<u64>>,
}

impl Bootstrap {
    /// Returns the state of node `name` before it has read its data directory. `process` is random for each start.
    #[must_use]
    pub fn new(name: String, process: u64, seeds: SeedList) -> Self {
        let report = Report {
            seeds,
            process,
            phase: Phase::Starting,
            vote: None,
        };
        Self {
            name,
            report,
            cluster: None,
            previous: None,
        }
    }

    /// Returns this node's response to a poll.
    #[must_use]
    pub fn report(&self) -> Report {
        self.report.clone()
    }

    /// Begins a round. The node has no Raft log and no join request in flight, and polls the seeds after this call.
    pub fn begin_round(&mut self, stored: Stored) {
        self.report.phase = match stored.cluster {
            Some(_) => Phase::HasState,
            None => Phase::Empty,
        };
        self.report.vote = stored.vote;
        self.cluster = stored.cluster;
    }

    /// Ends the round, given one poll for each seed.
    #[must_use]
    pub fn decide(&mut self, polls: &[SeedPoll]) -> Action {
        let previous = self.previous.take();
        if let Some(cluster) = self.cluster {
            return Action::Join(cluster);
        }
        let action = match self.join(polls) {
            Some(action) => action,
            None => match initial_members(&self.report, polls) {
                Ok(members) => {
                    let mut processes: Vec<_> =
                        members.iter().map(|member| member.process).collect();
                    processes.sort_unstable();
                    let is_stable = previous.as_ref() == Some(&processes);
                    self.previous = Some(processes);
                    self.elect(&members, is_stable)
                }
                Err(obstacle) => Action::Wait(obstacle),
            },
        };
        if matches!(action, Action::Join(_) | Action::Create) {
            self.report.phase = Phase::Joining;
        }
        action
    }

    /// Decides whether to join now. None if no seed belongs to a cluster.
    fn join(&self, polls: &[SeedPoll]) -> Option<Action> {
        let peers = || polls.iter().flat_map(SeedPoll::peers);
        let is_seed = peers().any(|peer| peer.is_process(self.report.process));
        let mut waiting = None;
        for peer in peers() {
            let Some(cluster) = peer.cluster else {
                continue;
            };
            // The member's own settings determine how its cluster could be created a second time.
            let Some(Report { seeds, .. }) = peer.report else {
                return Some(Action::Join(cluster));
            };
            let majority = seeds.count / 2 + 1;
            if peer.joined >= majority || (is_seed && seeds == self.report.seeds) {
                return Some(Action::Join(cluster));
            }
            waiting = Some(wait(format!(
                "cluster {cluster} has {} of its {} initial members, and other nodes join once it has {majority}: \
                 start them, or start this node once with --bootstrap-expect 0",
                peer.joined, seeds.count
            )));
        }
        waiting
    }

    /// Votes or counts the votes, once all initial `members` have been discovered.
    fn elect(&self, members: &[InitialMember<'_>], is_stable: bool) -> Action {
        let bootstrapper = members.iter().min_by_key(|member| member.name);
        let is_seed = members
            .iter()
            .any(|member| member.process == self.report.process);
        let Some(bootstrapper) = bootstrapper.filter(|_| is_seed) else {
            return wait(
                "this node is not a seed, so it waits for the seeds to create the cluster",
            );
        };
        if self.may_vote_for(bootstrapper.name, members) {
            return Action::Vote(bootstrapper.name.to_owned());
        }
        let is_member = |name: &str| members.iter().any(|member| member.name == name);
        for InitialMember {
            seed, name, vote, ..
        } in members
        {
            if let Some(vote) = vote.filter(|vote| !is_member(vote)) {
                return wait(format!(
                    "seed {seed} has voted for node {vote}, which is no longer a seed and may have created a \
                     cluster: if that node is gone for good, delete nodes/{name}/VOTE in the seed's data directory"
                ));
            }
        }
        if let Some(member) = members
            .iter()
            .find(|member| member.vote != Some(bootstrapper.name))
        {
            return wait(format!(
                "waiting for seed {} to reach all seeds and vote for {}",
                member.seed, bootstrapper.name
            ));
        }
        if bootstrapper.process == self.report.process && is_stable {
            return Action::Create;
        }
        wait(format!(
            "waiting for seed {} to create the cluster",
            bootstrapper.seed
        ))
    }

    /// Whether this node casts its first vote, or moves it from a node that can no longer create a cluster.
    ///
    /// Votes move only to lower names, so a node that has voted for a lower name than its own never gets all votes.
    fn may_vote_for(&self, bootstrapper: &str, members: &[InitialMember<'_>]) -> bool {
        let Some(current) = self.report.vote.as_deref() else {
            return true;
        };
        let has_withdrawn = |member: &InitialMember<'_>| {
            member.name == current && member.vote.is_some_and(|vote| vote < current)
        };
        bootstrapper < current && (current == self.name || members.iter().any(has_withdrawn))
    }
}

/// Whether a cluster has been recovered or has removed a member. Its size then no longer indicates bootstrap progress,
/// so its members stop reporting, and any node may join.
pub fn is_past_bootstrap(state: &State) -> bool {
    !state.supersedes().is_empty() || !state.tombstones().is_empty()
}

fn wait(reason: impl Into<String>) -> Action {
    Action::Wait(Obstacle::new(Kind::NotFounded, reason))
}

#[cfg(test)]
mod tests;
