//! Checks that the polled seeds are distinct nodes with the same settings and no state, and reports those that are not.
//! Pure.

use std::net::IpAddr;

use super::report::{Phase, Report};
use crate::ids::ClusterId;
use crate::membership::obstacle::{Kind, Obstacle};

/// Maximum number of seed problems listed in a message.
const LISTED_MAX: usize = 5;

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
pub(super) struct Initial<'a> {
    pub(super) seed: &'a str,
    pub(super) name: &'a str,
    pub(super) process: u64,
    pub(super) vote: Option<&'a str>,
}

impl Peer {
    pub(super) fn is_process(&self, process: u64) -> bool {
        self.report.as_ref().is_some_and(|it| it.process == process)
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
            responses.any(|it| it.result.is_ok() && it.address.is_ipv4() == address.is_ipv4())
        };
        let has_peer = self.peers().next().is_some();
        for Response { address, result } in &self.responses {
            match result {
                Err(failure) if failure.is_other_name => {
                    let why = format!("rejects this node ({})", failure.error);
                    return Err(self.problem(Kind::OtherName, &why));
                }
                Err(failure) if !has_peer || family_responds(*address) => {
                    let why = format!("does not respond ({})", failure.error);
                    return Err(self.problem(Kind::SilentSeeds, &why));
                }
                _ => {}
            }
        }
        let Some(first) = self.peers().next() else {
            return Err(self.problem(Kind::SilentSeeds, "has no address yet"));
        };
        let process = |peer: &Peer| peer.report.as_ref().map(|report| report.process);
        if let Some(other) = self.peers().find(|peer| process(peer) != process(first)) {
            let why = format!(
                "resolves to several nodes ({} and {}), but must name exactly one",
                first.name, other.name
            );
            return Err(self.problem(Kind::OtherSettings, &why));
        }
        Ok(first)
    }

    /// Returns the initial member behind this seed, if it has no state and its settings match `local_report`.
    fn initial(&self, own: &Report) -> Result<Initial<'_>, Obstacle> {
        let peer = self.node()?;
        let Some(report) = &peer.report else {
            let why = "runs without cluster.bootstrap_expect, or runs an older release";
            return Err(self.problem(Kind::OtherSettings, why));
        };
        if report.seeds.count != own.seeds.count {
            let (theirs, ours) = (report.seeds.count, own.seeds.count);
            let why = format!("has cluster.bootstrap_expect = {theirs}, but this node has {ours}");
            return Err(self.problem(Kind::OtherSettings, &why));
        }
        if report.seeds != own.seeds {
            let why = "has different cluster.seeds than this node";
            return Err(self.problem(Kind::OtherSettings, why));
        }
        let why = match report.phase {
            Phase::Empty => {
                return Ok(Initial {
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
        Err(self.problem(Kind::NotFounded, why))
    }

    fn problem(&self, kind: Kind, why: &str) -> Obstacle {
        Obstacle::new(kind, format!("seed {} {why}", self.seed))
    }
}

/// Returns the initial members, if every seed is a distinct node without state whose settings match `local_report`.
///
/// # Errors
/// An obstacle that lists the seeds that this node is waiting for, with the reason for each.
pub(super) fn meet<'a>(own: &Report, polls: &'a [SeedPoll]) -> Result<Vec<Initial<'a>>, Obstacle> {
    let (mut members, mut problems) = (Vec::new(), Vec::new());
    for poll in polls {
        match poll.initial(own).and_then(|it| distinct(it, &members)) {
            Ok(member) => members.push(member),
            Err(problem) => problems.push(problem),
        }
    }
    if members.len() == own.seeds.count {
        return Ok(members);
    }
    // Misconfiguration comes first, because waiting does not fix it.
    let is_transient = |kind| matches!(kind, Kind::SilentSeeds | Kind::NotFounded);
    problems.sort_by_key(|problem| is_transient(problem.kind));
    let is_alone = members.iter().all(|it| it.process == own.process)
        && problems.iter().all(|it| it.kind == Kind::SilentSeeds);
    let kind = match problems.first() {
        Some(first) if is_alone || !is_transient(first.kind) => first.kind,
        _ => Kind::NotFounded,
    };
    let mut listed: Vec<_> = problems.into_iter().map(|problem| problem.why).collect();
    if listed.len() > LISTED_MAX {
        let more = listed.split_off(LISTED_MAX).len();
        listed.push(format!("and {more} more"));
    }
    let why = format!(
        "waiting for all {} initial members: {}",
        own.seeds.count,
        listed.join("; ")
    );
    Err(Obstacle::new(kind, why))
}

/// Returns `member`, unless one of `others` has the same name.
fn distinct<'a>(member: Initial<'a>, others: &[Initial<'_>]) -> Result<Initial<'a>, Obstacle> {
    let Some(other) = others.iter().find(|other| other.name == member.name) else {
        return Ok(member);
    };
    let problem = if other.process == member.process {
        "are the same node"
    } else {
        "need different --id values, but both are named"
    };
    let why = format!(
        "seeds {} and {} {problem} {}",
        other.seed, member.seed, member.name
    );
    Err(Obstacle::new(Kind::OtherSettings, why))
}
