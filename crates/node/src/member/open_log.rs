//! Opens a member's Raft log. An existing log is resumed if it belongs to this member and its cluster still exists.
//! With an empty log, the node bootstraps or joins a cluster. If the seeds belong to different clusters, it reports
//! the split and does not join an arbitrary one.
//!
//! This module performs the I/O for the rules in [`gcache_core::membership`] (`open_log`, `founding` and `join`).
//! Bootstrapping requires a majority of the seeds to share this node's data directory, whose `CLUSTER` file prevents
//! two nodes from both succeeding. The cluster is created in the node's own directory, then published atomically with
//! link(2).

use std::sync::Arc;

use super::bootstrap::Outcome;
use super::enter::submit_command;
use super::seeds::{candidate, query_seeds};
use super::superseded::{check_before_start, quarantine_log};
use super::upgrade::find_older_cluster;
use super::{MemberContext, pause, to_reason};
use gcache_core::membership::join::JoinStep;
use gcache_core::membership::obstacle::{Kind, Obstacle};
use gcache_core::membership::open_log::{IntactLog, OpenOutcome, OpenStep};
use gcache_core::membership::rollback::LocalLog;
use gcache_core::membership::seed_status::SeedStatus;
use gcache_core::membership::split::{Selection, Split};
use gcache_core::membership::{Reason, founding, join, open_log};
use gcache_core::topology::commands::{Command, Joiner};
use gcache_core::topology::model::member::MemberStatus;
use gcache_core::topology::state::versions::MIN_CLUSTER_VERSION;
use gcache_core::topology::state::{BootstrapParams, State};
use gcache_raft::directory::{Directory, node_names};
use gcache_raft::driver::{Driver, Settings};
use gcache_raft::latch::{Published, Root};
use gcache_raft::log::Ident;
use gcache_raft::rocks::{RocksDisk, RocksError};
use gcache_rpc::control::from_wire;
use gcache_rpc::control::seed_monitor::{Round, SeedMonitor};
use gcache_rpc::control_proto::Entered;
use gcache_rpc::pipeline::Target;
use gcache_runtime::config::NodeAddress;
use gcache_runtime::metrics::Registry;
use gcache_runtime::task::boxed;
use gcache_types::ids::{ClusterId, NodeId};

/// A data directory with more other nodes is shared, and suggests no renaming.
const MAX_FORMER_NAMES: usize = 3;

/// Opens or creates a node's Raft log.
pub(super) struct LogOpener<'a> {
    pub(super) shared: &'a MemberContext,
    pub(super) root: &'a Root,
    pub(super) directory: &'a Directory,
    pub(super) settings: &'a Settings,
}

impl LogOpener<'_> {
    /// Opens the Raft driver, creating the log if there is none. Returns `None` on shutdown.
    ///
    /// # Errors
    /// The reason why the directory or its log cannot be used.
    pub(super) async fn open(&self) -> Result<Option<Driver<RocksDisk>>, Reason> {
        let shutdown = &self.shared.shutdown;
        loop {
            self.directory.create().map_err(to_reason)?;
            let Some(contents) = self.inspect().await? else {
                return Ok(None);
            };
            match open_log::open(contents, &self.shared.joiner, &self.directory.path()) {
                OpenStep::Begin => {
                    let disk = RocksDisk::open(&self.directory.log(), shutdown).await;
                    let keep_log = tokio::select! {
                        result = self.initialize(disk.map_err(to_reason)?) => result?,
                        () = shutdown.begun() => return Ok(None),
                    };
                    if !keep_log {
                        self.directory.discard().map_err(to_reason)?;
                    }
                }
                OpenStep::SetAside(reason) => {
                    self.directory.set_aside(&reason).map_err(to_reason)?;
                }
                OpenStep::Refuse(obstacle) => {
                    self.shared.obstacles.record(obstacle.clone());
                    return Err(obstacle.why);
                }
                OpenStep::AskFate(driver) => {
                    let log = driver.own_log().map_err(to_reason)?;
                    let state = driver.state();
                    let cause = tokio::select! {
                        cause = async {
                            boxed(self.wait_for_older_release(state)).await;
                            check_before_start(self.shared, &log, state).await
                        } => cause,
                        () = shutdown.begun() => return Ok(None),
                    };
                    let Some(cause) = cause else {
                        self.record_sole_voter(&log);
                        return Ok(Some(driver));
                    };
                    drop(driver);
                    self.shared.obstacles.record((&cause).into());
                    quarantine_log(self.root, self.directory, cause)?;
                }
            }
        }
    }

    /// Waits while an older release runs the cluster of the stored `state` below the minimum version. Cancel-safe.
    async fn wait_for_older_release(&self, state: &State) {
        if state.version() >= MIN_CLUSTER_VERSION {
            return;
        }
        self.shared.discovery.settled().await;
        loop {
            let peers = self.shared.seeds_and_members(state);
            let Some(obstacle) = find_older_cluster(self.shared, state.cluster(), &peers).await
            else {
                return;
            };
            self.shared.obstacles.record(obstacle);
            pause().await;
        }
    }

    /// Inspects the directory. If it has a Raft log, publishes that log's cluster, since the bootstrap node may have
    /// crashed before doing so. Returns `None` on shutdown.
    async fn inspect(&self) -> Result<Option<OpenOutcome<Driver<RocksDisk>>>, Reason> {
        let disk = match RocksDisk::open(&self.directory.log(), &self.shared.shutdown).await {
            Ok(disk) => disk,
            Err(RocksError::Stopped { .. }) => return Ok(None),
            Err(error) => return Ok(Some(error.into())),
        };
        let settings = Settings {
            seed: fastrand::u64(..),
            ..self.settings.clone()
        };
        let driver = match Driver::open(disk, settings) {
            Ok(driver) => driver,
            Err(error) => return Ok(Some(error.into())),
        };
        let Ident { cluster, node, .. } = *driver.ident();
        let member = driver.state().member(node);
        Ok(Some(OpenOutcome::Log(IntactLog {
            cluster,
            latched: publish(self.root, cluster)?,
            node,
            name: member.map(|member| member.name.clone()),
            cluster_name: driver.state().cluster_name().cloned(),
            log: driver,
        })))
    }

    /// Bootstraps or joins a cluster on an empty disk. Returns whether to keep the new Raft log.
    async fn initialize(&self, mut disk: RocksDisk) -> Result<bool, Reason> {
        let nonce = self.directory.nonce().map_err(to_reason)?;
        let joiner = Joiner {
            nonce,
            ..self.shared.joiner.clone()
        };
        self.shared.discovery.settled().await;
        loop {
            if let Some(bootstrap) = &self.shared.bootstrap {
                let outcome = bootstrap.wait(self.shared, self.root, self.directory);
                if outcome.await? == Outcome::Create {
                    return bootstrap_cluster(self.root, &mut disk, joiner);
                }
            }
            let stored_cluster = self.root.cluster().map_err(to_reason)?;
            let (seeds, name_mismatch) = query_seeds(self.shared, None).await;
            let mut others = self.targets();
            let mut running_member = None;
            let cluster = match cluster_to_join(self.shared, stored_cluster, &seeds).await {
                Ok(None) if self.shared.bootstrap.is_some() => {
                    running_member = self.shared.running_member();
                    // The cluster has stopped responding. Retry, because the rules below could create a second cluster.
                    let Some(member) = &running_member else {
                        pause().await;
                        continue;
                    };
                    let from = self.shared.from.clone();
                    others.push(Target::new(&*member.host, member.grpc_port, from));
                    Some(member.cluster)
                }
                Ok(cluster) => cluster,
                Err(obstacle) => {
                    self.shared.obstacles.record(obstacle);
                    pause().await;
                    continue;
                }
            };
            let addresses: Vec<_> = others.iter().map(ToString::to_string).collect();
            let obstacle = match join::begin(cluster, &seeds, &candidate(self.shared, self.root)) {
                // A seed with a different cluster name indicates a misconfiguration, so do not bootstrap.
                JoinStep::Found if name_mismatch.is_some() => Obstacle::before_founding(
                    "cluster not bootstrapped".into(),
                    &addresses,
                    seeds.len(),
                ),
                JoinStep::Found => return bootstrap_cluster(self.root, &mut disk, joiner),
                JoinStep::Wait(why) => Obstacle::before_founding(why, &addresses, seeds.len()),
                JoinStep::Enter(cluster) => {
                    let join = Command::Join(joiner.clone());
                    let outcome =
                        match boxed(find_older_cluster(self.shared, cluster, &others)).await {
                            Some(obstacle) => Err(obstacle),
                            None => submit_command(self.shared, cluster, &join, others).await,
                        };
                    match (outcome, running_member) {
                        (Ok(Some(entered)), _) => {
                            return initialize_log(self.root, &mut disk, &entered).map(|()| true);
                        }
                        (Ok(None), Some(member)) => {
                            Obstacle::of_running_member(&member.name, cluster)
                        }
                        (Ok(None), None) => {
                            Obstacle::before_entering(cluster, &addresses, seeds.len())
                        }
                        // The rejection may be temporary: a seed now belongs to another cluster, for example, or a
                        // member with this name is not marked down yet.
                        (Err(obstacle), _) => obstacle,
                    }
                }
            };
            self.report(name_mismatch.unwrap_or(obstacle));
            pause().await;
        }
    }

    /// Records why the node cannot join, with any likely cause in its own settings.
    fn report(&self, obstacle: Obstacle) {
        let mut obstacle = self.shared.with_seed_hint(obstacle);
        match obstacle.kind {
            Kind::SilentSeeds => {
                let mut names = node_names(self.root.path());
                names.retain(|name| *name != *self.shared.joiner.name);
                if (1..=MAX_FORMER_NAMES).contains(&names.len()) {
                    let (names, first) = (names.join(", "), &names[0]);
                    obstacle.why += &format!(
                        "; the data directory has the Raft log of {names}: if this node was renamed, restart it with \
                         its former name, as in --id {first}"
                    );
                }
            }
            Kind::NameTaken => {
                obstacle.why +=
                    "; if this node replaces it, it joins once that member is marked down";
            }
            _ => {}
        }
        self.shared.obstacles.record(obstacle);
    }

    /// Returns the seeds and the recorded address of the sole voter. That voter may not be a seed: an ECS task that
    /// recovered the cluster belongs to no service.
    fn targets(&self) -> Vec<Target> {
        let mut targets = self.shared.other_seeds();
        let founder = self.root.founder().ok().flatten();
        let founder = founder.and_then(|founder| Target::parse(&founder, &self.shared.from));
        targets.extend(founder.filter(|founder| !targets.contains(founder)));
        targets
    }

    /// If this node is the sole voter, records its address in the data directory so that others can join.
    fn record_sole_voter(&self, log: &LocalLog) {
        if !log.is_alone {
            return;
        }
        let address = NodeAddress {
            host: self.shared.joiner.host.to_string(),
            port: self.shared.joiner.grpc_port,
        };
        // Best effort: nodes that have this node as a seed do not need the record.
        if let Err(error) = self.root.name_founder(&address.to_string()) {
            tracing::warn!(%error, "failed to record the address of the only voter");
        }
    }
}

/// Bootstraps a cluster on `disk` and publishes it. Returns false if another node won the race.
fn bootstrap_cluster(root: &Root, disk: &mut RocksDisk, joiner: Joiner) -> Result<bool, Reason> {
    let cluster = ClusterId(uuid::Uuid::new_v4().as_u128());
    let founding = BootstrapParams {
        cluster,
        supersedes: Vec::new(),
        settings: joiner.settings.clone(),
        first: joiner,
    };
    founding.check().map_err(to_reason)?;
    let state = State::found(founding);
    let founder = state.members().next().map_or(NodeId(1), |member| member.id);
    Driver::found(disk, cluster, founder, &state).map_err(to_reason)?;
    let stored_cluster = publish(root, cluster)?;
    let keep_log = founding::keeps(cluster, stored_cluster);
    if keep_log {
        tracing::info!(%cluster, "cluster bootstrapped")
    } else {
        tracing::info!(cluster = %stored_cluster, "cluster already bootstrapped by another node")
    }
    Ok(keep_log)
}

/// Initializes the Raft log after a successful join request.
fn initialize_log(root: &Root, disk: &mut RocksDisk, entered: &Entered) -> Result<(), Reason> {
    let cluster = from_wire(&entered.cluster).map(ClusterId);
    let cluster = cluster.ok_or("the leader's response contains no cluster id")?;
    join::may_begin_in(cluster, publish(root, cluster)?)?;
    Driver::join(disk, cluster, NodeId(entered.node)).map_err(to_reason)
}

/// Assigns the data directory to `cluster` unless it is already assigned. Returns the directory's cluster.
fn publish(root: &Root, cluster: ClusterId) -> Result<ClusterId, Reason> {
    let published = root.publish(cluster).map_err(to_reason)?;
    Ok(match published {
        Published::Won => cluster,
        Published::Lost(other) => other,
    })
}

impl MemberContext {
    /// Monitors the seeds until shutdown.
    pub(crate) fn monitor_seeds(self: &Arc<Self>, registry: &Registry) {
        let (shared, gauge) = (Arc::clone(self), SeedMonitor::gauge(registry));
        self.shutdown.spawn(async move {
            let round = || {
                let view = Arc::clone(&shared.views.borrow());
                // With a lease, the view is recent, and each member that is up in it has recently renewed its own.
                let is_recent = !shared.renewer.is_isolated();
                let members = view.members().iter();
                let live = members.filter(|it| is_recent && it.status == MemberStatus::Up);
                Round {
                    seeds: shared.other_seeds(),
                    own: shared.cluster(),
                    live: live.map(|it| Target::of(it, &shared.from)).collect(),
                    view,
                }
            };
            tokio::select! {
                () = shared.seed_monitor.run(gauge, round) => {}
                () = shared.shutdown.begun() => {}
            }
        });
    }

    /// The clusters of this node and its seeds, if there is more than one.
    pub(crate) fn split(&self) -> Option<Split> {
        self.seed_monitor.known().split(self.cluster())
    }

    fn cluster(&self) -> Option<ClusterId> {
        self.active_member()
            .map(|active_member| active_member.ident.cluster)
    }
}

/// Selects the cluster for a node without a Raft log: the cluster recorded in its data directory, or else the cluster
/// of the responding `seeds`. Returns `None` if there is neither. Cancel-safe.
///
/// # Errors
/// The seeds belong to different clusters, and none is the successor of the others.
async fn cluster_to_join(
    shared: &MemberContext,
    stored_cluster: Option<ClusterId>,
    seeds: &[SeedStatus],
) -> Result<Option<ClusterId>, Obstacle> {
    if stored_cluster.is_some() || seeds.iter().all(|seed| seed.cluster.is_none()) {
        return Ok(stored_cluster);
    }
    let monitor = &shared.seed_monitor;
    let mut clusters = monitor.known().clusters(None);
    clusters.extend(seeds.iter().filter_map(|seed| seed.cluster));
    if clusters.len() == 1 {
        return Ok(clusters.pop_first());
    }
    monitor.refresh(&shared.other_seeds()).await;
    match monitor.known().select() {
        Selection::One(cluster) => Ok(Some(cluster)),
        Selection::Ambiguous(split) => Err(Obstacle::new(Kind::OtherCluster, split.to_string())),
        Selection::Unknown => Err(Obstacle::new(
            Kind::SilentSeeds,
            "the seeds reported different clusters, then stopped responding",
        )),
    }
}
