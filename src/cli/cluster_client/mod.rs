//! How an operator's command reaches the cluster: any node may be asked, and says which node leads. `look` asks all of
//! them, also where nobody leads.

mod look;
mod seeds;

use std::net::Ipv4Addr;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::OnceCell;
use tokio::time::{Instant, timeout_at};

pub(super) use self::look::Look;
use super::args;
use super::failure::Failure;
use crate::config::{NAME_VARIABLE, parse_seeds, read_cluster_name};
use crate::dev::manifest::{DEFAULT_ADMIN_URL, DEFAULT_URL, Manifest};
use crate::discovery;
use crate::ids::{Epoch, NodeId};
use crate::net::{Caller, ClusterName};
use crate::rpc::control::{self, Unanswered};
use crate::rpc::control_proto::commit_reply::Outcome;
use crate::rpc::control_proto::remove_reply::Outcome as Removal;
use crate::rpc::control_proto::{Committed, Process, Redirect, Removed, StatusReply, WatchRequest};
use crate::rpc::departures::FollowerList;
use crate::rpc::leader::Search;
use crate::rpc::pipeline::Target;
use crate::rpc::seed_monitor::SeedMonitor;
use crate::topology::commands::Command;
use crate::topology::model::member::MemberStatus;
use crate::topology::state::State;

/// The remedy when no seeds were given and no cluster was found.
pub(super) const START_HINT: &str =
    "start one with `gcache dev`, or name a cluster with --seeds HOST[:PORT],… or GCACHE_SEEDS";

/// How long a command may take in all: longer than an election.
const DEADLINE: Duration = Duration::from_secs(10);

/// How long one node may take to answer.
const PATIENCE: Duration = Duration::from_secs(4);

/// How long a leader may take to remove a member: several steps, each of them committed.
const REMOVE_PATIENCE: Duration = Duration::from_secs(9);

/// Members that are asked for their state beside the seeds.
const ASKED_MAX: usize = 64;

/// How long a node may take to say how it stands.
const STATUS_PATIENCE: Duration = Duration::from_secs(1);

/// The same for a question that must be over within a second together with another one.
const STAND_PATIENCE: Duration = Duration::from_millis(400);

/// How long the followers of one node may take to go by a new topology: it waits for a second.
const REACH_PATIENCE: Duration = Duration::from_millis(1_500);

/// Connections leave from whatever address the kernel chooses.
const FROM: Ipv4Addr = Ipv4Addr::UNSPECIFIED;

/// Between two rounds of asking.
const PAUSE: Duration = Duration::from_millis(200);

/// A cluster that can be asked.
pub(super) struct Cluster {
    from: Caller,
    seeds: Vec<Target>,
    /// The cluster of each seed.
    monitor: SeedMonitor,
    /// The addresses of the seeds, set once `monitor` has queried them.
    queried: OnceCell<Vec<Target>>,
    /// The node that did last what only the leader can do: it is asked first.
    last: Mutex<Option<Target>>,
    /// How a node refused this command because it is of a cluster of another name.
    other_name: Mutex<Option<String>>,
    /// The most telling way in which a status request has failed.
    symptom: Mutex<Symptom>,
}

/// How a request to a node failed, from the least to the most telling.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Symptom {
    #[default]
    NotListening,
    Unresolved,
    /// A TLS mismatch does not cause this: it closes the connection at once.
    TimedOut,
    Other,
}

/// What a node that was asked for something that only the leader can do has to say.
enum Said<T> {
    Done(T),
    Ask(Redirect),
    /// Not yet, and why: asking again goes on from there.
    Wait(String),
    Never(String),
    Unknown(String),
}

impl Cluster {
    /// The cluster at `--seeds` or `GCACHE_SEEDS`; without either, the `gcache dev` on this machine.
    pub(super) async fn of(reach: &args::Reach) -> Result<Self, Failure> {
        if let Some((source, text)) = reach.given_seeds() {
            return Self::at(reach, source, &text, None).await;
        }
        let dev = Manifest::find().await.ok_or_else(|| {
            Failure::Usage(format!(
                "no gcache dev responds at {DEFAULT_URL} or {DEFAULT_ADMIN_URL}: {START_HINT}"
            ))
        })?;
        Self::of_dev(reach, &dev).await
    }

    /// The cluster of a `gcache dev`.
    pub(super) async fn of_dev(reach: &args::Reach, dev: &Manifest) -> Result<Self, Failure> {
        Self::at(reach, "gcache dev", &dev.seeds(), Some(&dev.cluster)).await
    }

    /// The cluster at the seeds in `text`, which come from `source`. `dev_name` applies unless the user names the cluster.
    pub(super) async fn at(
        reach: &args::Reach,
        source: &str,
        text: &str,
        dev_name: Option<&str>,
    ) -> Result<Self, Failure> {
        let seeds = parse_seeds(text)
            .map_err(|cause| Failure::Usage(format!("{source} is {text:?}; {cause}")))?;
        let cluster = name_of(reach, dev_name)?;
        let from = Caller {
            address: FROM.into(),
            security: reach.credentials.open(cluster.as_str())?,
            cluster,
        };
        let seeds = discovery::find(&seeds).await.map_err(Failure::Failed)?;
        let seeds = seeds.into_iter().map(|seed| Target::at(seed, &from));
        Ok(Self {
            seeds: seeds.collect(),
            monitor: SeedMonitor::default(),
            queried: OnceCell::new(),
            from,
            last: Mutex::new(None),
            other_name: Mutex::new(None),
            symptom: Mutex::default(),
        })
    }

    /// The same, by the members that are up in this state: none of those may be left that were named once.
    pub(super) fn at_members_of(&self, state: &State) -> Self {
        let up = state
            .members()
            .filter(|member| member.status == MemberStatus::Up);
        let seeds = up.map(|member| self.target(&member.host, member.grpc_port));
        self.at_nodes(seeds.collect())
    }

    /// The same, with these nodes of one cluster as the seeds.
    fn at_nodes(&self, seeds: Vec<Target>) -> Self {
        Self {
            from: self.from.clone(),
            seeds,
            monitor: SeedMonitor::default(),
            // Nodes of one cluster need no comparison in advance.
            queried: OnceCell::from(Vec::new()),
            last: Mutex::default(),
            other_name: Mutex::default(),
            symptom: Mutex::default(),
        }
    }

    /// The name of the cluster that is meant.
    pub(super) fn name(&self) -> &ClusterName {
        &self.from.cluster
    }

    /// A node of it.
    pub(super) fn target(&self, host: &str, port: u16) -> Target {
        Target::new(host, port, self.from.clone())
    }

    /// As whom nodes are asked.
    pub(super) fn from(&self) -> Caller {
        self.from.clone()
    }

    /// The nodes that were named, one of which must answer.
    pub(super) fn seeds(&self) -> &[Target] {
        &self.seeds
    }

    /// The state, as new as everything that was acknowledged.
    pub(super) async fn state(&self) -> Result<State, Failure> {
        self.ask(false, async |target| {
            let request = WatchRequest {
                linearizable: true,
                ..WatchRequest::default()
            };
            let mut topologies = control::watch(target, request, PATIENCE).await?;
            let first = topologies.message().await;
            let first = first.map_err(|status| Unanswered::new(target, status.message()))?;
            let first = first.ok_or_else(|| {
                Unanswered::new(target, "the topology stream ended without a response")
            })?;
            if let Some(redirect) = first.redirect {
                return Ok(Said::Ask(redirect));
            }
            Ok(match State::decode(&first.state) {
                Ok(state) => Said::Done(state),
                Err(error) => Said::Never(error.to_string()),
            })
        })
        .await
    }

    /// Commits a command.
    pub(super) async fn commit(&self, command: &Command) -> Result<Committed, Failure> {
        let command: Bytes = command.encode();
        self.ask(true, async |target| {
            let reply = control::commit(target, command.clone(), PATIENCE).await?;
            Ok(match reply.outcome {
                Some(Outcome::Committed(committed)) => Said::Done(committed),
                Some(Outcome::Redirect(redirect)) => Said::Ask(redirect),
                Some(Outcome::Refused(why)) => Said::Never(why),
                Some(Outcome::Unknown(why)) => Said::Unknown(why),
                None => Said::Unknown("unrecognized response".into()),
            })
        })
        .await
    }

    /// Hands the leadership to `to`.
    pub(super) async fn transfer(&self, to: NodeId) -> Result<(), Failure> {
        self.ask(true, async |target| {
            let reply = control::transfer(target, to, PATIENCE).await?;
            Ok(match reply.redirect {
                Some(redirect) => Said::Ask(redirect),
                None if reply.refused.is_empty() => Said::Done(()),
                None => Said::Never(reply.refused),
            })
        })
        .await
    }

    /// Waits until all nodes that may answer have applied `epoch`, which is committed. While a leader is
    /// new that takes some seconds.
    pub(super) async fn settle(&self, epoch: Epoch) -> Result<(), Failure> {
        let asked = self.ask(false, async |target| {
            let reply = control::settle(target, epoch, PATIENCE).await?;
            Ok(match reply.redirect {
                Some(redirect) => Said::Ask(redirect),
                None if reply.is_settled => Said::Done(()),
                None => Said::Wait(format!("not yet applied by {}", reply.behind.join(", "))),
            })
        });
        asked.await.map_err(|failure| match failure {
            Failure::Failed(why) => Failure::Failed(format!(
                "committed as epoch {epoch}, but whether all nodes have applied it is unknown: {why}"
            )),
            usage @ Failure::Usage(_) => usage,
        })
    }

    /// Waits a moment until all frontends that follow these members go by `epoch`. How many did, and how
    /// many did not in time.
    pub(super) async fn reach(&self, state: &State, epoch: Epoch) -> (u64, u64) {
        let up = state
            .members()
            .filter(|member| member.status != MemberStatus::Down);
        let asked = up.map(async |member| {
            let target = self.target(&member.host, member.grpc_port);
            control::reach(&target, epoch, REACH_PATIENCE).await.ok()
        });
        let answers = futures_util::future::join_all(asked).await;
        let answers = answers.into_iter().flatten();
        answers.fold((0, 0), |(reached, behind), answer| {
            (reached + answer.reached, behind + answer.behind)
        })
    }

    /// The processes of the cluster with this state: its members, and the frontends that follow one of them. Who does
    /// not say in time who follows it is taken to have no followers.
    pub(super) async fn processes(&self, state: &State) -> Vec<Process> {
        let followers = self.followers(state).await.followers;
        let members = state.members().map(control::process);
        members.chain(followers).collect()
    }

    /// Lists the current and recently departed followers of all members that respond in time.
    pub(super) async fn followers(&self, state: &State) -> FollowerList {
        let up = state
            .members()
            .filter(|member| member.status != MemberStatus::Down);
        let asked = up.take(ASKED_MAX).map(async |member| {
            let target = self.target(&member.host, member.grpc_port);
            let followers = control::list_followers(&target, STATUS_PATIENCE).await;
            followers.unwrap_or_default()
        });
        FollowerList::merge(futures_util::future::join_all(asked).await)
    }

    /// Removes `member` for ever.
    pub(super) async fn remove(&self, member: NodeId) -> Result<Removed, Failure> {
        // Whatever was done before is not done again.
        self.ask(false, async |target| {
            let reply = control::remove(target, member, REMOVE_PATIENCE).await?;
            Ok(match reply.outcome {
                Some(Removal::Removed(removed)) => Said::Done(removed),
                Some(Removal::Redirect(redirect)) => Said::Ask(redirect),
                Some(Removal::Refused(why)) => Said::Never(why),
                Some(Removal::Unfinished(why)) => Said::Wait(why),
                None => Said::Wait("unrecognized response".into()),
            })
        })
        .await
    }

    /// Why nodes may be silent that are well.
    fn doubt(&self) -> &'static str {
        match *self.symptom.lock() {
            Symptom::NotListening => {
                "; the connection was refused: check that the nodes are running, and that the seeds name their gRPC port"
            }
            Symptom::Unresolved => "; a name does not resolve: check --seeds or GCACHE_SEEDS",
            Symptom::TimedOut => {
                "; the requests timed out: the nodes may be unreachable, overloaded, or at node.max_connections"
            }
            Symptom::Other if self.from.security.is_on() => {
                "; the seeds may not name the gRPC port, or the nodes may not trust this command's certificate"
            }
            Symptom::Other => {
                "; the seeds may not name the gRPC port, or the nodes require TLS: pass the operator bundle with --tls-bundle"
            }
        }
    }

    fn named(&self) -> Vec<String> {
        self.seeds.iter().map(ToString::to_string).collect()
    }

    /// Asks one node after the other, and the leader that they name, until it is done or the time is up.
    /// What changes something is not asked for again once it may have been done.
    async fn ask<T>(
        &self,
        is_change: bool,
        ask: impl AsyncFn(&Target) -> Result<Said<T>, Unanswered>,
    ) -> Result<T, Failure> {
        let deadline = Instant::now() + DEADLINE;
        let (mut tried, mut is_led) = (Vec::new(), false);
        while Instant::now() < deadline {
            let mut targets = self.candidates().await?;
            let most = 3 * targets.len();
            // A change that is sent to a node which hangs is of unknown outcome, whichever node leads.
            targets.extend(self.last.lock().take());
            let before = (std::mem::take(&mut tried), is_led);
            is_led = false;
            let mut search = Search::new(targets, most, self.from.clone());
            while let Some(next) = search.next() {
                let said = match timeout_at(deadline, self.ask_verified(&next, &ask)).await {
                    Ok(Ok(said)) => said,
                    Ok(Err(error)) if is_change && error.is_sent => {
                        Said::Unknown(error.to_string())
                    }
                    Ok(Err(error)) => {
                        tried.push(error.to_string());
                        continue;
                    }
                    Err(_) if is_change => {
                        Said::Unknown(format!("no response within {DEADLINE:?}"))
                    }
                    Err(_) => {
                        // What the round before heard says more than a question that was cut off.
                        if !before.0.is_empty() {
                            (tried, is_led) = before;
                        }
                        break;
                    }
                };
                match said {
                    Said::Done(done) => {
                        *self.last.lock() = Some(next);
                        return Ok(done);
                    }
                    Said::Wait(why) => {
                        is_led = true;
                        tried.push(format!("{next}: {why}"));
                    }
                    Said::Never(why) => return Err(Failure::Failed(format!("refused: {why}"))),
                    Said::Unknown(why) => {
                        return Err(Failure::Failed(format!(
                            "outcome unknown: {why}; check the cluster state before retrying"
                        )));
                    }
                    Said::Ask(redirect) => {
                        if !search.follow(&redirect) {
                            tried.push(format!("{next}: no known leader"));
                        }
                    }
                }
            }
            tokio::time::sleep(PAUSE).await;
        }
        let lacks = if is_led { "not completed" } else { "no quorum" };
        Err(Failure::Failed(format!(
            "{lacks} within {DEADLINE:?}: {}",
            tried.join("; ")
        )))
    }
}

/// The name of the cluster that is meant: `--cluster-name` or `GCACHE_CLUSTER_NAME`, or else `dev_name`.
fn name_of(reach: &args::Reach, dev_name: Option<&str>) -> Result<ClusterName, Failure> {
    let variable = || crate::cli::setup::variable(NAME_VARIABLE);
    let flag = reach
        .cluster_name
        .clone()
        .map(|text| ("--cluster-name", text));
    let given = flag.or_else(|| Some((NAME_VARIABLE, variable()?)));
    let given = given.or_else(|| Some(("the name of gcache dev", dev_name?.to_owned())));
    let Some((name, text)) = given else {
        return Ok(ClusterName::default());
    };
    let read = read_cluster_name(&text).map(|name| name.as_str().into());
    read.map_err(|expects| Failure::Usage(format!("{name} is {text:?}; expected {expects}")))
}

/// Asks how the node at `target` stands; none if it does not answer.
pub(super) async fn standing(target: &Target) -> Option<StatusReply> {
    control::status(target, STATUS_PATIENCE).await.ok()
}
