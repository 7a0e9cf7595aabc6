//! Runs the rounds of [`gcache_core::membership::bootstrap`]: reads the data directory, polls the seeds and stores votes.

use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

use super::{MemberContext, pause, to_reason};
use gcache_core::membership::Reason;
use gcache_core::membership::bootstrap::{
    Action, Bootstrap, Peer, Report, Response, SeedList, SeedPoll, Stored,
};
use gcache_core::membership::contacts::SAFE_SEEDS;
use gcache_core::membership::obstacle::{Kind, Obstacle};
use gcache_raft::directory::Directory;
use gcache_raft::latch::Root;
use gcache_rpc::control::bootstrap::poll;
use gcache_rpc::pipeline::Target;
use gcache_runtime::config::NodeAddress;
use gcache_runtime::task::join_all;

/// How long a seed may take to respond.
const POLL_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a node listens for the members of an existing cluster. It covers three of their reports.
const REPORT_WAIT: Duration = Duration::from_secs(3);

/// Whether a node without a Raft log creates a cluster or joins one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Create,
    Join,
}

/// The bootstrap state of a node with `cluster.bootstrap_expect`.
pub(crate) struct Bootstrapper {
    seeds: Vec<NodeAddress>,
    state: Mutex<Bootstrap>,
    started_at: Instant,
}

impl Bootstrapper {
    /// Creates the bootstrap state of node `name`. `seeds` are the initial members.
    pub(crate) fn new(name: &str, seeds: Vec<NodeAddress>) -> Self {
        let canonical: Vec<_> = seeds.iter().map(NodeAddress::canonical).collect();
        let process = uuid::Uuid::new_v4().as_u64_pair().1;
        let state = Bootstrap::new(name.to_owned(), process, SeedList::of(&canonical));
        Self {
            seeds,
            state: Mutex::new(state),
            started_at: Instant::now(),
        }
    }

    /// Returns this node's response to bootstrap polls.
    pub(crate) fn report(&self) -> Report {
        self.state.lock().report()
    }

    /// Waits until this node may create or join a cluster. The caller holds the lock of the empty Raft log, and calls
    /// again if it fails to join. Cancel-safe.
    ///
    /// # Errors
    /// The data directory cannot be read or written.
    pub(super) async fn wait(
        &self,
        shared: &MemberContext,
        root: &Root,
        directory: &Directory,
    ) -> Result<Outcome, Reason> {
        loop {
            let stored = Stored {
                cluster: root.cluster().map_err(to_reason)?,
                vote: directory.vote().map_err(to_reason)?,
            };
            let has_cluster = stored.cluster.is_some();
            self.state.lock().begin_round(stored);
            // If the data directory already has a cluster ID, the node joins that cluster without polling the seeds.
            let seeds = self.seeds.iter().filter(|_| !has_cluster);
            let polls = join_all(seeds.map(|seed| self.poll_seed(shared, seed))).await;
            let action = self.state.lock().decide(&polls);
            match action {
                Action::Join(_) => return Ok(Outcome::Join),
                Action::Create => return Ok(self.create_unless_running(shared).await),
                Action::Vote(founder) => {
                    directory.store_vote(&founder).map_err(to_reason)?;
                    tracing::info!(founder, "all initial members have met");
                }
                Action::Wait(obstacle) => {
                    shared.obstacles.record(shared.with_seed_hint(obstacle));
                    pause().await;
                }
            }
        }
    }

    /// Members that are not seeds may still run a cluster whose seeds have all lost their disks.
    async fn create_unless_running(&self, shared: &MemberContext) -> Outcome {
        if self.seeds.len() < SAFE_SEEDS {
            sleep_until(self.started_at + REPORT_WAIT).await;
        }
        match shared.running_member() {
            Some(_) => Outcome::Join,
            None => Outcome::Create,
        }
    }

    async fn poll_seed(&self, shared: &MemberContext, seed: &NodeAddress) -> SeedPoll {
        let poll_address = async |address: IpAddr| {
            let endpoint = NodeAddress {
                host: address.to_string(),
                port: seed.port,
            };
            // Behind NAT, a node may be unable to connect to its own advertised address.
            let is_local = shared.is_local_address(&endpoint);
            let result = match poll(&Target::at(endpoint, &shared.from), POLL_TIMEOUT).await {
                Err(_) if is_local => Ok(self.local_peer(shared)),
                result => result,
            };
            Response { address, result }
        };
        let addresses = shared.discovery.latest_addresses(seed);
        let mut responses = join_all(addresses.into_iter().map(poll_address)).await;
        // On its own host, a hostname may resolve to a loopback address, or not at all.
        if shared.is_local_address(seed) {
            responses.retain(|response| response.result.is_ok());
            responses.push(Response {
                address: Ipv4Addr::LOCALHOST.into(),
                result: Ok(self.local_peer(shared)),
            });
        }
        SeedPoll {
            seed: seed.to_string(),
            responses,
        }
    }

    fn local_peer(&self, shared: &MemberContext) -> Peer {
        Peer {
            name: shared.joiner.name.to_string(),
            cluster: None,
            joined: 0,
            report: Some(self.report()),
        }
    }
}

impl MemberContext {
    /// Returns a warning if the loss of one disk, or of a minority of them, could make this node create a second cluster.
    pub(crate) fn bootstrap_risk(&self) -> Option<String> {
        let members = self.active_member()?.raft.state().borrow().members().len();
        let expect = self.bootstrap.as_ref()?.seeds.len();
        (expect < members.min(SAFE_SEEDS)).then(|| {
            format!(
                "cluster.bootstrap_expect is {expect}, but the cluster has {members} members, so a seed that loses \
                 its disk may create a second cluster"
            )
        })
    }

    /// Adds the likely cause if the seeds do not respond and one of them has the Raft port.
    pub(super) fn with_seed_hint(&self, mut obstacle: Obstacle) -> Obstacle {
        let (raft_port, grpc_port) = (self.joiner.raft_port, self.joiner.grpc_port);
        let has_raft_port = self
            .discovery
            .places()
            .iter()
            .any(|seed| seed.port == raft_port);
        if obstacle.kind == Kind::SilentSeeds && has_raft_port {
            obstacle.why += &format!(
                "; {raft_port} is the Raft port, but seeds must name the gRPC port, such as {grpc_port}"
            );
        }
        obstacle
    }
}
