//! The processes of one scenario: PostgreSQL, the nodes and the frontends.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use nix::sched::{CloneFlags, unshare};
use nix::sys::signal::Signal;
use serde_json::Value;

use super::catalog::{Needs, Setup};
use super::contention::{self, reserve_core};
use super::origin::Origin;
use crate::testkit::builder::Builder;
use crate::testkit::disk::Disk;
use crate::testkit::http::ask_blocking;
use crate::testkit::place::Place;
use crate::testkit::process::Bond;
use crate::testkit::processes::{Processes, name};
use crate::watch::Watch;

/// Every process is killed when the scenario's thread ends, however it ends.
pub(super) const BOND: Bond = Bond::Thread(Signal::SIGKILL);

/// Nodes and frontends are assigned to this many zones in turn.
pub(super) const ZONES: usize = 3;

/// How long a process may take to become ready, and the cluster to elect a leader.
const READY_TIMEOUT: Duration = Duration::from_secs(60);

const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// A running cluster. The fields are dropped in order, so the nodes end before their disk and database.
pub(super) struct Testbed<'a> {
    pub(super) processes: Processes,
    /// The file system of the last node, if the scenario fills it.
    pub(super) disk: Option<Disk>,
    pub(super) watch: &'a Watch,
    _origin: Origin,
}

impl<'a> Testbed<'a> {
    /// Starts a cluster whose origin has `keys` rows, and waits until every process is ready. This may change the
    /// calling thread's namespaces and CPU affinity permanently.
    pub(super) fn start(
        setup: &Setup,
        node_settings: &[String],
        keys: u64,
        folder: &Path,
        watch: &'a Watch,
    ) -> anyhow::Result<Self> {
        let small = folder.join("small");
        let mut disk = None;
        match setup.needs {
            Needs::Core => reserve_core()?,
            Needs::Disk => disk = Some(mount_privately(&small)?),
            Needs::Nothing | Needs::Network => {}
        }
        let place = if setup.needs == Needs::Network {
            Place::apart(setup.nodes, setup.frontends)
        } else {
            Place::loopback()
        };
        let origin = Origin::start(folder, keys, place.outside());
        let mut builder = Builder::at(place, setup.nodes, Some(folder))
            .frontends(setup.frontends)
            .origin(&origin.url())
            .zones(ZONES)
            .set_nodes(node_settings)
            .bond(BOND);
        if disk.is_some() {
            builder = builder.data_dir(setup.nodes - 1, small);
        }
        let processes = builder.spawn();
        let nodes = (0..setup.nodes).map(|node| processes.node_admin(node));
        let frontends = (0..setup.frontends).map(|frontend| processes.frontend_admin(frontend));
        for admin in nodes.chain(frontends) {
            watch.until(&format!("{admin} is ready"), READY_TIMEOUT, || {
                let (status, body) = ask_blocking(admin, "GET", "/readyz", REQUEST_TIMEOUT)?;
                ensure!(status == 200, "{body}");
                Ok(())
            })?;
        }
        Ok(Self {
            processes,
            disk,
            watch,
            _origin: origin,
        })
    }

    /// The index of the running node with this name.
    pub(super) fn node(&self, wanted: &str) -> anyhow::Result<usize> {
        let found = self
            .processes
            .running()
            .into_iter()
            .find(|node| name(*node) == wanted);
        found.with_context(|| format!("no running node is named {wanted:?}"))
    }

    pub(super) fn leader(&self) -> anyhow::Result<usize> {
        self.watch
            .until("the cluster has a leader", READY_TIMEOUT, || {
                let status: Value = serde_json::from_str(
                    &self
                        .processes
                        .operate_blocking(&["cluster", "status", "--json"])?,
                )?;
                self.node(status["leader"].as_str().context("no leader is elected")?)
            })
    }

    /// The last running node that is not the leader.
    pub(super) fn follower(&self) -> anyhow::Result<usize> {
        let leader = self.leader()?;
        let found = self
            .processes
            .running()
            .into_iter()
            .rfind(|node| *node != leader);
        found.context("the cluster has no follower")
    }
}

/// Mounts a small file system in a mount namespace of the calling thread, so that it cannot outlive the scenario.
fn mount_privately(path: &Path) -> anyhow::Result<Disk> {
    unshare(CloneFlags::CLONE_NEWNS).context("mounting a small disk needs root")?;
    contention::run("mount", &["--make-rprivate", "/"])?;
    Disk::mount(path).context("mounting a small disk needs root")
}
