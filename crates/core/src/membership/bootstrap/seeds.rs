//! Checks that the polled seeds are distinct nodes with the same settings and no state, and reports those that are not.
//! Pure.

use std::net::IpAddr;

use super::report::{Phase, Report};
use crate::membership::obstacle::{Kind, Obstacle};
use gcache_types::ids::ClusterId;

/// Maximum number of seed problems listed in a message.
const MAX_LISTED: usize = 5;

/// The result of polling one seed.
#[derive(Clone, Debug)]
pub struct SeedPoll {
    /// The seed as configured.
    pub seed: String,
    /// One response for each address that the seed currently resolves to.
    pub responses: Vec<Response>,
}

/// The result of polling one address.
#[derive(Clone, Debug)]
pub struct Response {
    /// The address.
    pub address: IpAddr,
    /// The node at that address.
    pub result: Result<Peer, Failure>,
}

/// The status that a polled node reports.
#[derive(Clone, Debug)]
pub struct Peer {
    /// Its node name.
    pub name: String,
    /// The cluster in which it runs as a member.
    pub cluster: Option<ClusterId>,
    /// How many differently named members of that cluster are known to have stored its state.
    pub joined: usize,
    /// The node's bootstrap report. `None` if it runs without `cluster.bootstrap_expect`, runs a release without that
    /// setting, or is a member of a cluster that has been recovered or has removed a member.
    pub report: Option<Report>,
}

/// Why a poll failed.
#[derive(Clone, Debug)]
pub struct Failure {
    /// The error, including the address.
    pub error: String,
    /// Whether the node rejected the request because its `cluster.name` differs.
    pub is_other_name: bool,
}

/// An initial member that has no state.
pub(super) struct InitialMember<'a> {
    pub(super) seed: &'a str,
    pub(super) name: &'a str,
    pub(super) process: u64,
    pub(super) vote: Option<&'a str>,
}

impl Peer {
    pub(super) fn is_process(&self, process: u64) -> bool {
        self.report
            .as_ref()
            .is_some_and(|report| report.process == process)
    }
}

impl SeedPoll {
    pub(super) fn peers(&self) -> impl Iterator<Item = &Peer> {
        let responses = self.responses.iter();
        responses.filter_map(|response| response.result.as_ref().ok())
    }

    /// Returns the only node behind this seed.
    fn node(&self) -> Result<&Peer, Obstacle> {
        // A dual-stack host may listen on one address family only. Any other unresponsive address may be a second node.
        let family_responds = |address: IpAddr| {
            let mut responses = self.responses.iter();
            responses.any(|response| {
                response.result.is_ok() && response.address.is_ipv4() == address.is_ipv4()
            })
        };
        let has_peer = self.peers().next().is_some();
        for Response { address, result } in &self.responses {
            match result {
                Err(failure) if failure.is_other_name => {
                    let reason = format!("rejects this node ({})", failure.error);
                    return Err(self.problem(Kind::OtherName, &reason));
                }
                Err(failure) if !has_peer || family_responds(*address) => {
                    let reason = format!("does not respond ({})", failure.error);
                    return Err(self.problem(Kind::SilentSeeds, &reason));
                }
                _ => {}
            }
        }
        let Some(first) = self.peers().next() else {
            return Err(self.problem(Kind::SilentSeeds, "has no address yet"));
        };
        let process = |peer: &Peer| peer.report.as_ref().map(|report| report.process);
        if let Some(other) = self.peers().find(|peer| process(peer) != process(first)) {
            let reason = format!(
                "resolves to several nodes ({} and {}), but must name exactly one",
                first.name, other.name
            );
            return Err(self.problem(Kind::OtherSettings, &reason));
        }
        Ok(first)
    }

    /// Returns the initial member behind this seed, if it has no state and its settings match `local_report`.
    fn initial_member(&self, local_report: &Report) -> Result<InitialMember<'_>, Obstacle> {
        let peer = self.node()?;
        let Some(report) = &peer.report else {
            let reason = "runs without cluster.bootstrap_expect, or runs an older release";
            return Err(self.problem(Kind::OtherSettings, reason));
        };
        if report.seeds.count != local_report.seeds.count {
            let (peer_count, local_count) = (report.seeds.count, local_report.seeds.count);
            let reason = format!(
                "has cluster.bootstrap_expect = {peer_count}, but this node has {local_count}"
            );
            return Err(self.problem(Kind::OtherSettings, &reason));
        }
        if report.seeds != local_report.seeds {
            let reason = "has different cluster.seeds than this node";
            return Err(self.problem(Kind::OtherSettings, reason));
        }
        let reason = match report.phase {
            Phase::Empty => {
                return Ok(InitialMember {
                    seed: &self.seed,
                    name: &peer.name,
                    process: report.process,
                    vote: report.vote.as_deref(),
                });
            }
            Phase::Starting => "is still opening its data directory",
            Phase::Joining => "is joining or creating a cluster",
            Phase::HasState => {
                "has the data directory of an existing cluster, but has not rejoined it"
            }
        };
        Err(self.problem(Kind::NotFounded, reason))
    }

    fn problem(&self, kind: Kind, reason: &str) -> Obstacle {
        Obstacle::new(kind, format!("seed {} {reason}", self.seed))
    }
}

/// Returns the initial members, if every seed is a distinct node without state whose settings match `local_report`.
///
/// # Errors
/// An obstacle that lists the seeds that this node is waiting for, with the reason for each.
pub(super) fn initial_members<'a>(
    local_report: &Report,
    polls: &'a [SeedPoll],
) -> Result<Vec<InitialMember<'a>>, Obstacle> {
    let (mut members, mut problems) = (Vec::new(), Vec::new());
    for poll in polls {
        match poll
            .initial_member(local_report)
            .and_then(|member| check_distinct(member, &members))
        {
            Ok(member) => members.push(member),
            Err(problem) => problems.push(problem),
        }
    }
    if members.len() == local_report.seeds.count {
        return Ok(members);
    }
    // Misconfiguration comes first, because waiting does not fix it.
    let is_transient = |kind| matches!(kind, Kind::SilentSeeds | Kind::NotFounded);
    problems.sort_by_key(|problem| is_transient(problem.kind));
    let is_alone = members
        .iter()
        .all(|member| member.process == local_report.process)
        && problems
            .iter()
            .all(|problem| problem.kind == Kind::SilentSeeds);
    let kind = match problems.first() {
        Some(first) if is_alone || !is_transient(first.kind) => first.kind,
        _ => Kind::NotFounded,
    };
    let mut listed: Vec<_> = problems.into_iter().map(|problem| problem.why).collect();
    if listed.len() > MAX_LISTED {
        let more = listed.split_off(MAX_LISTED).len();
        listed.push(format!("and {more} more"));
    }
    let reason = format!(
        "waiting for all {} initial members: {}",
        local_report.seeds.count,
        listed.join("; ")
    );
    Err(Obstacle::new(kind, reason))
}

/// Returns `member`, unless one of `others` has the same name.
fn check_distinct<'a>(
    member: InitialMember<'a>,
    others: &[InitialMember<'_>],
) -> Result<InitialMember<'a>, Obstacle> {
    let Some(other) = others.iter().find(|other| other.name == member.name) else {
        return Ok(member);
    };
    let problem = if other.process == member.process {
        "are the same node"
    } else {
        "need different --id values, but both are named"
    };
    let reason = format!(
        "seeds {} and {} {problem} {}",
        other.seed, member.seed, member.name
    );
    Err(Obstacle::new(Kind::OtherSettings, reason))
}
