//! Starts and stops the processes of a run with the settings of its plan, and keeps the monitor informed.

use std::sync::Arc;

use nix::sys::signal::Signal;

use super::client::Frontend;
use super::database::Database;
use super::limits::{
    CONNECTION_BUDGET, MAX_UNREAD_MIB, MAX_UNSENT_MIB, NEAR_CACHE_MIB, NODE_MEMORY_MIB, Role,
};
use super::oracle::LOAD_TIMEOUT;
use super::plan::{FRONTENDS, Features, JOINER, NODES, PLAIN_FRONTEND, Plan};
use super::report::{Kind, Report, Violation};
use super::resources::Monitor;
use crate::testkit::builder::Builder;
use crate::testkit::process::Process;
use crate::testkit::processes::Processes;
use crate::testkit::resp;

/// The data directory of the node that joins and leaves.
const JOINER_DATA: &str = "joiner";

const NEAR_CACHE: &str = "hot.max_age=500ms";

pub(super) struct MonitoredCluster {
    pub(super) monitor: Monitor,
    pub(super) grown: Processes,
    pub(super) database: Database,
    features: Features,
    report: Arc<Report>,
}

impl MonitoredCluster {
    /// Returns once every frontend serves the plan's groups.
    pub(super) async fn start(plan: &Plan, report: &Arc<Report>) -> Self {
        let database = Database::start(plan).await;
        let mut grown = configure(plan.features).build();
        for node in 0..NODES {
            run_node(&mut grown, node, plan.features, &database);
        }
        let common = grown.set_frontends.clone();
        for frontend in 0..FRONTENDS {
            // The settings of the last frontend stay in place for its restarts.
            grown.set_frontends.clone_from(&common);
            if plan.features.near_cache && frontend != PLAIN_FRONTEND {
                grown.set_frontends.push(NEAR_CACHE.into());
            }
            grown.front();
        }
        grown.complete(NODES).await;
        let budget = format!("origin.connections={CONNECTION_BUDGET}");
        grown.must(&["settings", "set", &budget]).await;
        let groups = plan
            .groups
            .iter()
            .map(|group| group.definition(plan.features.copies));
        grown.apply(&groups.collect::<String>()).await;
        grown.frontends_ready().await;
        let monitor = Monitor::start(report, grown.folder(), database.addresses());
        for node in 0..NODES {
            monitor.watch(grown.process(node), Role::Node);
        }
        for frontend in &grown.frontends {
            monitor.watch(frontend, Role::Frontend);
        }
        let report = Arc::clone(report);
        Self {
            monitor,
            grown,
            database,
            features: plan.features,
            report,
        }
    }

    pub(super) fn frontends(&self) -> Vec<Frontend> {
        let frontend = |index| Frontend {
            index,
            http: self.grown.http(index),
            resp: self.grown.resp(index),
        };
        (0..FRONTENDS).map(frontend).collect()
    }

    pub(super) fn start_node(&mut self, node: usize) {
        run_node(&mut self.grown, node, self.features, &self.database);
        self.monitor.watch(self.grown.process(node), Role::Node);
    }

    /// Stops a node with SIGTERM.
    pub(super) async fn stop_node(&mut self, node: usize) {
        let process = self.grown.nodes[node].take().expect("the node is running");
        self.terminate(process).await;
    }

    async fn terminate(&self, process: Process) {
        self.monitor.unwatch(&process);
        process.signal(Signal::SIGTERM);
        let name = process.name().to_owned();
        let ended = process.ended().await;
        if ended.code != Some(0) {
            let message = format!(
                "{name} exited with {:?} after SIGTERM: {}",
                ended.code, ended.stderr
            );
            self.report
                .violation("process", Violation::new(Kind::UnexpectedExit, message));
        }
    }

    pub(super) fn kill_node(&mut self, node: usize) {
        self.monitor.unwatch(self.grown.process(node));
        self.grown.kill(&[node]);
    }

    /// Deletes the Raft log of the node that has left, so that it joins as a new member each time.
    pub(super) fn wipe_joiner(&self) {
        std::fs::remove_dir_all(self.grown.folder().join(JOINER_DATA))
            .expect("the node has a data directory");
    }

    /// Restarts the last frontend, and waits until it is ready.
    pub(super) async fn restart_frontend(&mut self) {
        let index = FRONTENDS - 1;
        let process = self.grown.frontends.pop().expect("the frontend runs");
        self.terminate(process).await;
        self.grown.front();
        self.monitor
            .watch(&self.grown.frontends[index], Role::Frontend);
        self.grown.ready(index).await;
    }
}

fn configure(features: Features) -> Builder {
    let frontends = [
        format!("frontend.max_unread={MAX_UNREAD_MIB}MiB"),
        format!("hot.memory={NEAR_CACHE_MIB}MiB"),
        resp::ENABLE.into(),
        // Long enough for the slow queries.
        format!("resp.deadline={}s", LOAD_TIMEOUT.as_secs()),
    ];
    let nodes = [
        format!("node.memory={NODE_MEMORY_MIB}MiB"),
        format!("node.max_unsent={MAX_UNSENT_MIB}MiB"),
        format!("origin.timeout={}s", LOAD_TIMEOUT.as_secs()),
        // With few load slots, a light workload is enough to queue misses.
        "origin.max_concurrent_loads=2".into(),
        "origin.max_lifetime=45s".into(),
    ];
    Builder::new(NODES + 1)
        .mtls()
        // Memory and descriptors grow with the number of workers, which must not depend on the machine.
        .set(&["process.workers=2"])
        .set(
            features
                .short_certificates
                .then_some("tls.lifetime=20s")
                .as_slice(),
        )
        .set_frontends(&frontends)
        .set_nodes(&nodes)
        .set_nodes(features.near_cache.then_some(NEAR_CACHE).as_slice())
        .data_dir(JOINER, JOINER_DATA)
}

fn run_node(grown: &mut Processes, node: usize, features: Features, database: &Database) {
    let is_pooled = features.is_pooled(node);
    grown.origin = database.origin_url(is_pooled);
    let mut settings = Vec::new();
    if is_pooled {
        settings.push("origin.pooler=transaction".to_owned());
    } else if let Some(urls) = database.replica_urls() {
        settings.push(format!("origin.replicas={urls}"));
    }
    if node == JOINER {
        settings.push("node.leave_on_term=true".to_owned());
    }
    let args: Vec<&str> = settings
        .iter()
        .flat_map(|it| ["--set", it.as_str()])
        .collect();
    grown.run_with(node, &args);
}
