//! Opens a member's Raft log. An existing log is resumed if it belongs to this member and its cluster still exists.
//! With an empty log, the node bootstraps or joins a cluster.
//!
//! This module performs the I/O for the rules in [`crate::membership`] (`opening`, `founding` and `joining`).
//! Bootstrapping requires a majority of the seeds to share this node's data directory, whose `CLUSTER` file prevents
//! two nodes from both succeeding. The cluster is created in the node's own directory, then published atomically with
//! link(2).

use super::bootstrap::Outcome;
use super::enter::submit_command;
use super::seeds::{candidate, query_seeds};
use super::split::cluster_to_join;
use super::superseded::{check_before_start, quarantine_log};
use super::{MemberContext, pause, to_reason};
use crate::config::NodeAddress;
use crate::ids::{ClusterId, NodeId};
use crate::membership::joining::Beginning;
use crate::membership::obstacle::Obstacle;
use crate::membership::opening::{Found, FoundLog, Opening};
use crate::membership::promises::OwnLog;
use crate::membership::{Reason, founding, joining, opening};
use crate::raft::directory::Directory;
use crate::raft::driver::{Driver, Settings};
use crate::raft::latch::{Published, Root};
use crate::raft::log::Ident;
use crate::raft::rocks::{RocksDisk, RocksError};
use crate::rpc::control::from_wire;
use crate::rpc::control_proto::Entered;
use crate::rpc::pipeline::Target;
use crate::topology::commands::{Command, Joiner};
use crate::topology::state::{Founding, State};

/// The log target, kept stable for existing log filters.
const LOG_TARGET: &str = "gcache::node::member::admission";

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
            match opening::open(contents, &self.shared.joiner, &self.directory.path()) {
                Opening::Begin => {
                    let disk = RocksDisk::open(&self.directory.log(), shutdown).await;
                    let keep_log = tokio::select! {
                        result = self.initialize(disk.map_err(to_reason)?) => result?,
                        () = shutdown.begun() => return Ok(None),
                    };
                    if !keep_log {
                        self.directory.discard().map_err(to_reason)?;
                    }
                }
                Opening::SetAside(reason) => {
                    self.directory.set_aside(&reason).map_err(to_reason)?;
                }
                Opening::Refuse(obstacle) => {
                    self.shared.obstacles.record(obstacle.clone());
                    return Err(obstacle.why);
                }
                Opening::AskFate(driver) => {
                    let log = driver.own_log().map_err(to_reason)?;
                    let cause = tokio::select! {
                        cause = check_before_start(self.shared, &log, driver.state()) => cause,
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

    /// Inspects the directory. If it has a Raft log, publishes that log's cluster, since the bootstrap node may have
    /// crashed before doing so. Returns `None` on shutdown.
    async fn inspect(&self) -> Result<Option<Found<Driver<RocksDisk>>>, Reason> {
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
        Ok(Some(Found::Log(FoundLog {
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
            let (seeds, name_mismatch) = query_seeds(self.shared).await;
            let cluster = match cluster_to_join(self.shared, stored_cluster, &seeds).await {
                // The cluster has stopped responding. Retry, because the rules below could create a second cluster.
                Ok(None) if self.shared.bootstrap.is_some() => {
                    pause().await;
                    continue;
                }
                Ok(cluster) => cluster,
                Err(obstacle) => {
                    self.shared.obstacles.record(obstacle);
                    pause().await;
                    continue;
                }
            };
            let others = self.targets();
            let addresses: Vec<_> = others.iter().map(ToString::to_string).collect();
            let obstacle = match joining::begin(cluster, &seeds, &candidate(self.shared, self.root))
            {
                // A seed with a different cluster name indicates a misconfiguration, so do not bootstrap.
                Beginning::Found if name_mismatch.is_some() => Obstacle::before_founding(
                    "cluster not bootstrapped".into(),
                    &addresses,
                    seeds.len(),
                ),
                Beginning::Found => return bootstrap_cluster(self.root, &mut disk, joiner),
                Beginning::Wait(reason) => {
                    Obstacle::before_founding(reason, &addresses, seeds.len())
                }
                Beginning::Enter(cluster) => {
                    let (join, targets) = (Command::Join(joiner.clone()), others);
                    match submit_command(self.shared, cluster, &join, targets).await {
                        Ok(Some(entered)) => {
                            initialize_log(self.root, &mut disk, &entered)?;
                            return Ok(true);
                        }
                        Ok(None) => Obstacle::before_entering(cluster, &addresses, seeds.len()),
                        // The rejection may be temporary: a seed now belongs to another cluster, for example, or a
                        // member with this name is not marked down yet.
                        Err(obstacle) => obstacle,
                    }
                }
            };
            self.shared
                .obstacles
                .record(name_mismatch.unwrap_or(obstacle));
            pause().await;
        }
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
    fn record_sole_voter(&self, log: &OwnLog) {
        if !log.is_alone {
            return;
        }
        let address = NodeAddress {
            host: self.shared.joiner.host.to_string(),
            port: self.shared.joiner.grpc_port,
        };
        // Best effort: nodes that have this node as a seed do not need the record.
        if let Err(error) = self.root.name_founder(&address.to_string()) {
            tracing::warn!(target: LOG_TARGET, %error, "failed to record the address of the only voter");
        }
    }
}

/// Bootstraps a cluster on `disk` and publishes it. Returns false if another node won the race.
fn bootstrap_cluster(root: &Root, disk: &mut RocksDisk, joiner: Joiner) -> Result<bool, Reason> {
    let cluster = ClusterId(uuid::Uuid::new_v4().as_u128());
    let founding = Founding {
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
        tracing::info!(target: LOG_TARGET, %cluster, "cluster bootstrapped")
    } else {
        tracing::info!(target: LOG_TARGET, cluster = %stored_cluster, "cluster already bootstrapped by another node")
    }
    Ok(keep_log)
}

/// Initializes the Raft log after a successful join request.
fn initialize_log(root: &Root, disk: &mut RocksDisk, entered: &Entered) -> Result<(), Reason> {
    let cluster = from_wire(&entered.cluster).map(ClusterId);
    let cluster = cluster.ok_or("the leader's response contains no cluster id")?;
    joining::may_begin_in(cluster, publish(root, cluster)?)?;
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
