//! The control-plane client of operator commands. It contacts any node, and follows redirects to the leader. Without a
//! leader, reads can fall back to the nodes' local states.

mod observe;
mod seeds;

use std::mem::take;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::net::TcpStream;
use tokio::sync::OnceCell;
use tokio::time::{Instant, timeout, timeout_at};

pub(super) use self::observe::Observation;
use super::args;
use super::failure::Failure;
use crate::dev::manifest::{DEFAULT_ADMIN_URL, DEFAULT_URL, Manifest};
use gcache_core::topology::commands::Command;
use gcache_core::topology::model::member::{MemberRecord, MemberStatus};
use gcache_core::topology::state::State;
use gcache_rpc::control::departures::FollowerList;
use gcache_rpc::control::leader::Search;
use gcache_rpc::control::seed_monitor::SeedMonitor;
use gcache_rpc::control::{self, RequestFailure};
use gcache_rpc::control_proto::commit_reply::Outcome;
use gcache_rpc::control_proto::remove_reply::Outcome as Removal;
use gcache_rpc::control_proto::{Committed, Process, Redirect, Removed, StatusReply, WatchRequest};
use gcache_rpc::pipeline::Target;
use gcache_runtime::config::{NAME_VARIABLE, SEED_PORT, parse_seeds, read_cluster_name};
use gcache_runtime::discovery;
use gcache_runtime::net::{Caller, ClusterName};
use gcache_runtime::task::{boxed, join_all};
use gcache_types::ids::{Epoch, NodeId};

/// The remedy when no seeds were given and no cluster was found.
pub(super) const START_HINT: &str = "if gcache is a service, see `systemctl status gcache`; otherwise start one with `gcache dev` or `gcache serve`, \
    or name a cluster with --seeds HOST[:PORT],… or GCACHE_SEEDS";

/// The overall timeout of an operation, which must outlast an election.
const DEADLINE: Duration = Duration::from_secs(10);

/// The timeout of one request to one node.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(4);

/// The timeout for removing a member, which takes several commits.
const REMOVE_TIMEOUT: Duration = Duration::from_secs(9);

/// The maximum number of members that are queried in addition to the seeds.
const MAX_QUERIED_MEMBERS: usize = 64;

/// How many members are tried before the seeds. Each that is unreachable costs a timeout.
const MAX_PREFERRED_MEMBERS: usize = 2;

/// The default gRPC address of `gcache serve` and `gcache node`.
const LOCAL_NODE: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::LOCALHOST, SEED_PORT);

/// The timeout of a status request.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

/// A shorter status timeout, so that two consecutive rounds take less than a second.
const QUICK_STATUS_TIMEOUT: Duration = Duration::from_millis(400);

/// The timeout of a second round if no seed has responded, as on a busy machine or a distant network.
const SLOW_STATUS_TIMEOUT: Duration = Duration::from_secs(3);

/// The timeout for a node to confirm that its frontends have a new topology. The node waits for up to a second.
const PROPAGATION_TIMEOUT: Duration = Duration::from_millis(1_500);

/// The source address of connections. It is unspecified, so the kernel selects one.
const SOURCE_ADDRESS: Ipv4Addr = Ipv4Addr::UNSPECIFIED;

/// The pause between two rounds of requests.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// A client for one cluster.
pub(super) struct Cluster {
    caller: Caller,
    seeds: Vec<Target>,
    /// Tracks which cluster each seed belongs to.
    monitor: SeedMonitor,
    /// The addresses of the seeds, set once `monitor` has queried them.
    queried: OnceCell<Vec<Target>>,
    /// The last known leader, which is tried first.
    last_leader: Mutex<Option<Target>>,
    /// The error from a node that rejected this client's cluster name.
    name_mismatch: Mutex<Option<String>>,
    /// The most informative failure of a status request so far.
    failure_kind: Mutex<FailureKind>,
}

/// How a request to a node failed, from the least to the most informative.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum FailureKind {
    #[default]
    NotListening,
    Unresolved,
    /// A TLS mismatch is not a possible cause, because the node then closes the connection immediately.
    TimedOut,
    Other,
}

/// A node's response to a request that only the leader can serve.
enum LeaderReply<T> {
    Done(T),
    Redirect(Redirect),
    /// The operation is incomplete for the given reason. A retry resumes it.
    Retry(String),
    Refused(String),
    Unknown(String),
}

impl Cluster {
    /// Creates a client for `--seeds` or `GCACHE_SEEDS` or, if neither is set, for the gcache on this machine.
    pub(super) async fn from_args(operator: &args::OperatorArgs) -> Result<Self, Failure> {
        let cluster = Self::find(operator).await?;
        cluster.ok_or_else(|| Failure::Usage(Self::not_found()))
    }

    /// As [`Self::from_args`], but returns `None` if there are no seeds and no local gcache responds.
    pub(super) async fn find(operator: &args::OperatorArgs) -> Result<Option<Self>, Failure> {
        if let Some((source, text)) = operator.explicit_seeds() {
            return Self::from_seeds(operator, source, &text, None)
                .await
                .map(Some);
        }
        if let Some(dev) = Manifest::find().await {
            return Self::for_dev(operator, &dev).await.map(Some);
        }
        let connection = timeout(STATUS_TIMEOUT, TcpStream::connect(LOCAL_NODE)).await;
        if !matches!(connection, Ok(Ok(_))) {
            return Ok(None);
        }
        let seed = LOCAL_NODE.to_string();
        Self::from_seeds(operator, "the local node", &seed, None)
            .await
            .map(Some)
    }

    /// The error for when [`Self::find`] finds no cluster.
    pub(super) fn not_found() -> String {
        format!(
            "no gcache dev responds at {DEFAULT_URL} or {DEFAULT_ADMIN_URL}, and no node at {LOCAL_NODE}: {START_HINT}"
        )
    }

    /// Creates a client with the identity of `node`'s caller.
    pub(super) fn for_node(node: Target) -> Self {
        Self::new(node.from.clone(), vec![node])
    }

    fn new(caller: Caller, seeds: Vec<Target>) -> Self {
        Self {
            caller,
            seeds,
            monitor: SeedMonitor::default(),
            queried: OnceCell::new(),
            last_leader: Mutex::default(),
            name_mismatch: Mutex::default(),
            failure_kind: Mutex::default(),
        }
    }

    /// Creates a client for the cluster of a `gcache dev` process.
    pub(super) async fn for_dev(
        operator: &args::OperatorArgs,
        dev: &Manifest,
    ) -> Result<Self, Failure> {
        Self::from_seeds(operator, "gcache dev", &dev.seeds(), Some(&dev.cluster)).await
    }

    /// Creates a client for the seeds in `text`. `source` identifies their origin in errors, and `dev_name` is the
    /// cluster name unless the user specifies one.
    pub(super) async fn from_seeds(
        operator: &args::OperatorArgs,
        source: &str,
        text: &str,
        dev_name: Option<&str>,
    ) -> Result<Self, Failure> {
        let seeds = parse_seeds(text)
            .map_err(|cause| Failure::Usage(format!("{source} is {text:?}; {cause}")))?;
        let cluster = expected_name(operator, dev_name)?;
        let caller = Caller {
            address: SOURCE_ADDRESS.into(),
            security: operator.credentials.open(cluster.as_str())?,
            cluster,
        };
        let seeds = discovery::find(&seeds).await.map_err(Failure::Failed)?;
        let seeds = seeds.into_iter().map(|seed| Target::at(seed, &caller));
        let seeds = seeds.collect();
        Ok(Self::new(caller, seeds))
    }

    /// Returns a client whose seeds are the `up` members of `state`, because the original seeds may all be gone.
    pub(super) fn for_members(&self, state: &State) -> Self {
        let up = state
            .members()
            .filter(|member| member.status == MemberStatus::Up);
        let seeds = up.map(|member| self.target_of(member));
        self.with_seeds(seeds.collect())
    }

    /// As [`Self::for_members`], followed by the seeds, which may be the only addresses that this machine reaches.
    pub(super) fn for_members_first(&self, state: &State) -> Self {
        let mut seeds = self.for_members(state).seeds;
        seeds.sort_by_key(|member| !self.seeds.contains(member));
        seeds.truncate(MAX_PREFERRED_MEMBERS);
        let others = self.seeds.iter().filter(|seed| !seeds.contains(seed));
        let others: Vec<Target> = others.cloned().collect();
        self.with_seeds([seeds, others].concat())
    }

    /// Returns a client with the given seeds, which must belong to one cluster.
    fn with_seeds(&self, seeds: Vec<Target>) -> Self {
        Self {
            // The seeds belong to one cluster, so the initial query for their cluster IDs is skipped.
            queried: OnceCell::from(Vec::new()),
            ..Self::new(self.caller.clone(), seeds)
        }
    }

    /// The expected cluster name.
    pub(super) fn name(&self) -> &ClusterName {
        &self.caller.cluster
    }

    /// Builds the RPC target for a node's address.
    fn target(&self, host: &str, port: u16) -> Target {
        Target::new(host, port, self.caller.clone())
    }

    /// The gRPC port of a member.
    pub(super) fn target_of(&self, member: &MemberRecord) -> Target {
        self.target(&member.host, member.grpc_port)
    }

    /// The identity that this client presents to nodes.
    pub(super) fn caller(&self) -> Caller {
        self.caller.clone()
    }

    /// The seeds, at least one of which must respond.
    pub(super) fn seeds(&self) -> &[Target] {
        &self.seeds
    }

    /// Reads the state from the leader. The read is linearizable. Fails if the cluster is below the minimum version.
    pub(super) async fn state(&self) -> Result<State, Failure> {
        let state = self.state_at_any_version().await?;
        state.check_minimum_version().map_err(Failure::Failed)?;
        Ok(state)
    }

    /// As [`Self::state`], for the commands that diagnose or complete the upgrade of an older cluster.
    pub(super) async fn state_at_any_version(&self) -> Result<State, Failure> {
        self.call(false, async |target| {
            let request = WatchRequest {
                linearizable: true,
                ..WatchRequest::default()
            };
            let mut topologies = control::watch(target, request, REQUEST_TIMEOUT).await?;
            let first = topologies.message().await;
            let first = first.map_err(|status| RequestFailure::new(target, status.message()))?;
            let first = first.ok_or_else(|| {
                RequestFailure::new(target, "the topology stream ended without a response")
            })?;
            if let Some(redirect) = first.redirect {
                return Ok(LeaderReply::Redirect(redirect));
            }
            Ok(match State::decode(&first.state) {
                Ok(state) => LeaderReply::Done(state),
                Err(error) => LeaderReply::Refused(error.to_string()),
            })
        })
        .await
    }

    /// Commits a command.
    pub(super) async fn commit(&self, command: &Command) -> Result<Committed, Failure> {
        let command: Bytes = command.encode();
        self.call(true, async |target| {
            let reply = control::commit(target, command.clone(), REQUEST_TIMEOUT).await?;
            Ok(match reply.outcome {
                Some(Outcome::Committed(committed)) => LeaderReply::Done(committed),
                Some(Outcome::Redirect(redirect)) => LeaderReply::Redirect(redirect),
                Some(Outcome::Refused(reason)) => LeaderReply::Refused(reason),
                Some(Outcome::Unknown(reason)) => LeaderReply::Unknown(reason),
                None => LeaderReply::Unknown("unrecognized response".into()),
            })
        })
        .await
    }

    /// Transfers Raft leadership to `to`.
    pub(super) async fn transfer(&self, to: NodeId) -> Result<(), Failure> {
        self.call(true, async |target| {
            let reply = control::transfer(target, to, REQUEST_TIMEOUT).await?;
            Ok(match reply.redirect {
                Some(redirect) => LeaderReply::Redirect(redirect),
                None if reply.refused.is_empty() => LeaderReply::Done(()),
                None => LeaderReply::Refused(reply.refused),
            })
        })
        .await
    }

    /// Waits until all nodes with a lease have applied the committed `epoch`. This takes a few seconds after a leader
    /// change.
    pub(super) async fn settle(&self, epoch: Epoch) -> Result<(), Failure> {
        let requests = self.call(false, async |target| {
            let reply = control::settle(target, epoch, REQUEST_TIMEOUT).await?;
            Ok(match reply.redirect {
                Some(redirect) => LeaderReply::Redirect(redirect),
                None if reply.is_settled => LeaderReply::Done(()),
                None => {
                    LeaderReply::Retry(format!("not yet applied by {}", reply.behind.join(", ")))
                }
            })
        });
        requests.await.map_err(|failure| match failure {
            Failure::Failed(reason) => Failure::Failed(format!(
                "committed as epoch {epoch}, but whether all nodes have applied it is unknown: {reason}"
            )),
            usage @ Failure::Usage(_) => usage,
        })
    }

    /// Waits briefly for the frontends that watch these members to apply `epoch`. Returns how many did, and how many
    /// timed out.
    pub(super) async fn wait_for_frontends(&self, state: &State, epoch: Epoch) -> (u64, u64) {
        let up = state
            .members()
            .filter(|member| member.status != MemberStatus::Down);
        let requests = up.map(async |member| {
            let target = self.target_of(member);
            control::reach(&target, epoch, PROPAGATION_TIMEOUT)
                .await
                .ok()
        });
        let responses = join_all(requests).await;
        let responses = responses.into_iter().flatten();
        responses.fold((0, 0), |(reached, behind), response| {
            (reached + response.reached, behind + response.behind)
        })
    }

    /// Lists the members in `state` and the frontends that watch them. Omits the frontends of members that time out.
    pub(super) async fn processes(&self, state: &State) -> Vec<Process> {
        let followers = self.followers(state).await.followers;
        let members = state.members().map(control::process);
        members.chain(followers).collect()
    }

    /// Lists the current and recently departed topology watchers of all members that respond in time.
    pub(super) async fn followers(&self, state: &State) -> FollowerList {
        let up = state
            .members()
            .filter(|member| member.status != MemberStatus::Down);
        let requests = up.take(MAX_QUERIED_MEMBERS).map(async |member| {
            let target = self.target_of(member);
            let followers = control::list_followers(&target, STATUS_TIMEOUT).await;
            followers.unwrap_or_default()
        });
        FollowerList::merge(join_all(requests).await)
    }

    /// Removes `member` permanently.
    pub(super) async fn remove(&self, member: NodeId) -> Result<Removed, Failure> {
        // Removal is idempotent, so it is safe to retry.
        self.call(false, async |target| {
            let reply = control::remove(target, member, REMOVE_TIMEOUT).await?;
            Ok(match reply.outcome {
                Some(Removal::Removed(removed)) => LeaderReply::Done(removed),
                Some(Removal::Redirect(redirect)) => LeaderReply::Redirect(redirect),
                Some(Removal::Refused(reason)) => LeaderReply::Refused(reason),
                Some(Removal::Unfinished(reason)) => LeaderReply::Retry(reason),
                None => LeaderReply::Retry("unrecognized response".into()),
            })
        })
        .await
    }

    /// Tries the nodes in turn and follows redirects, until the request completes or the deadline passes. A change is
    /// not retried once it may have been applied.
    async fn call<T>(
        &self,
        is_change: bool,
        call: impl AsyncFn(&Target) -> Result<LeaderReply<T>, RequestFailure>,
    ) -> Result<T, Failure> {
        let deadline = Instant::now() + DEADLINE;
        let (mut errors, mut has_leader) = (Vec::new(), false);
        while Instant::now() < deadline {
            let mut targets = self.candidates().await?;
            let max_attempts = 3 * targets.len();
            // The last leader is tried first, because a change that is sent to any hung node has an unknown outcome.
            targets.extend(self.last_leader.lock().take());
            let previous_round = (take(&mut errors), take(&mut has_leader));
            let mut search = Search::new(targets, max_attempts, self.caller.clone());
            while let Some(next) = search.next() {
                let reply = match timeout_at(deadline, self.call_verified(&next, &call)).await {
                    Ok(Ok(reply)) => reply,
                    Ok(Err(error)) if error.is_denied => LeaderReply::Refused(error.to_string()),
                    Ok(Err(error)) if is_change && error.is_sent => {
                        LeaderReply::Unknown(error.to_string())
                    }
                    Ok(Err(error)) => {
                        errors.push(error.to_string());
                        search.record_failure(next);
                        continue;
                    }
                    Err(_) if is_change => {
                        LeaderReply::Unknown(format!("no response within {DEADLINE:?}"))
                    }
                    Err(_) => {
                        // The previous round's errors are more informative than those of an interrupted round.
                        if !previous_round.0.is_empty() {
                            (errors, has_leader) = previous_round;
                        }
                        break;
                    }
                };
                match reply {
                    LeaderReply::Done(value) => {
                        *self.last_leader.lock() = Some(next);
                        return Ok(value);
                    }
                    LeaderReply::Retry(reason) => {
                        has_leader = true;
                        errors.push(format!("{next}: {reason}"));
                    }
                    LeaderReply::Refused(reason) => {
                        return Err(Failure::Failed(format!("refused: {reason}")));
                    }
                    LeaderReply::Unknown(reason) => {
                        return Err(Failure::Failed(format!(
                            "outcome unknown: {reason}; check the cluster state before retrying"
                        )));
                    }
                    LeaderReply::Redirect(redirect) => {
                        if !search.follow(&redirect) {
                            errors.push(format!("{next}: no known leader"));
                        }
                    }
                }
            }
            if !has_leader {
                boxed(self.check_user()).await?;
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
        let cause = if has_leader {
            "not completed"
        } else {
            "no quorum"
        };
        Err(Failure::Failed(format!(
            "{cause} within {DEADLINE:?}: {}",
            errors.join("; ")
        )))
    }
}

/// The expected cluster name: `--cluster-name` or `GCACHE_CLUSTER_NAME`, or else `dev_name`.
fn expected_name(
    operator: &args::OperatorArgs,
    dev_name: Option<&str>,
) -> Result<ClusterName, Failure> {
    let variable = || crate::cli::setup::variable(NAME_VARIABLE);
    let flag = operator
        .cluster_name
        .clone()
        .map(|text| ("--cluster-name", text));
    let explicit = flag.or_else(|| Some((NAME_VARIABLE, variable()?)));
    let explicit = explicit.or_else(|| Some(("the name of gcache dev", dev_name?.to_owned())));
    let Some((name, text)) = explicit else {
        return Ok(ClusterName::default());
    };
    let parsed = read_cluster_name(&text).map(|name| name.as_str().into());
    parsed.map_err(|expected| Failure::Usage(format!("{name} is {text:?}; expected {expected}")))
}

/// Queries the status of the node at `target`. Returns `None` if it does not respond.
pub(super) async fn node_status(target: &Target) -> Option<StatusReply> {
    control::status(target, STATUS_TIMEOUT).await.ok()
}
