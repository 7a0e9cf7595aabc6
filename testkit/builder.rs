//! Configures and starts a cluster, for every test and benchmark that runs nodes as processes.

use std::path::Path;

use super::place::Place;
use super::process::Bond;
use super::processes::{Processes, Seeds};
use super::rows::default_rows;

/// The operator's mTLS bundle, relative to the cluster's folder.
pub(crate) const OPERATOR_BUNDLE: &str = "certs/operator.pem";

/// A cluster before its start. By default it has no frontend, every node is a seed, and the origin is `rows.jsonl`
/// with the [default rows](default_rows).
#[must_use]
pub(crate) struct Builder {
    processes: Processes,
    frontends: usize,
    bootstraps: bool,
    is_combined: bool,
}

impl Builder {
    /// `nodes` nodes on loopback, with their files in a temporary folder.
    pub(crate) fn new(nodes: usize) -> Self {
        Self::at(Place::loopback(), nodes, None)
    }

    /// Nodes and frontends on separate hosts, in a network that can be partitioned. The calling thread, and
    /// everything that it starts later, moves into that network.
    pub(crate) fn apart(nodes: usize, frontends: usize) -> Self {
        Self::at(Place::apart(nodes, frontends), nodes, None).frontends(frontends)
    }

    /// `nodes` nodes at `place`. A `folder` keeps their files after the cluster is dropped.
    pub(crate) fn at(place: Place, nodes: usize, folder: Option<&Path>) -> Self {
        let processes = Processes::new(place, nodes, folder);
        processes.write("rows.jsonl", &default_rows());
        Self {
            processes,
            frontends: 0,
            bootstraps: false,
            is_combined: false,
        }
    }

    /// Starts this many frontends with the nodes.
    pub(crate) fn frontends(mut self, frontends: usize) -> Self {
        self.frontends = frontends;
        self
    }

    /// Passes `--bootstrap` to the first node, so that it does not wait for the others.
    pub(crate) fn bootstrap(mut self) -> Self {
        self.bootstraps = true;
        self
    }

    /// Starts each node as `gcache serve`, which includes a frontend.
    pub(crate) fn combined(mut self) -> Self {
        self.is_combined = true;
        self
    }

    /// Creates bundles in `certs/`, and gives nodes, frontends and commands theirs.
    pub(crate) fn mtls(mut self) -> Self {
        let created = self.processes.operate_blocking(&["certs", "new", "certs"]);
        created.expect("the folder has no bundles yet");
        self.processes.bundle = Some(OPERATOR_BUNDLE);
        self.set_nodes(&["tls.bundle=certs/node.pem"])
            .set_frontends(&["tls.bundle=certs/frontend.pem"])
    }

    /// Sets the nodes' `--origin`.
    pub(crate) fn origin(mut self, url: &str) -> Self {
        self.processes.origin = url.to_owned();
        self
    }

    /// Writes a file into the working directory of the processes.
    pub(crate) fn file(self, name: &str, text: &str) -> Self {
        self.processes.write(name, text);
        self
    }

    /// Gives the file origin these JSON lines after the default rows.
    pub(crate) fn more_rows(self, rows: &str) -> Self {
        self.file("rows.jsonl", &(default_rows() + rows))
    }

    /// Adds `section.key=value` settings for every process.
    pub(crate) fn set(mut self, settings: &[impl ToString]) -> Self {
        self.processes
            .set
            .extend(settings.iter().map(ToString::to_string));
        self
    }

    /// Adds settings for the nodes only.
    pub(crate) fn set_nodes(mut self, settings: &[impl ToString]) -> Self {
        self.processes
            .set_nodes
            .extend(settings.iter().map(ToString::to_string));
        self
    }

    /// Adds settings for the frontends only.
    pub(crate) fn set_frontends(mut self, settings: &[impl ToString]) -> Self {
        self.processes
            .set_frontends
            .extend(settings.iter().map(ToString::to_string));
        self
    }

    /// Sets every process's `--seeds`.
    pub(crate) fn seeds(mut self, seeds: Seeds) -> Self {
        self.processes.seeds = seeds;
        self
    }

    /// Uses one DNS name for the seeds. It has no address before [`Processes::resolve`].
    pub(crate) fn named_seeds(mut self) -> Self {
        self.processes.seeds = Seeds::Name("nodes.test");
        self.processes.resolve(&[]);
        self
    }

    /// Assigns processes to this many zones in turn. The first node of each zone is a seed.
    pub(crate) fn zones(mut self, zones: usize) -> Self {
        self.processes.zones = Some(zones);
        self.processes.seeds = Seeds::First(zones);
        self
    }

    /// Gives a node its own data directory. A relative path is within the cluster's folder.
    pub(crate) fn data_dir(mut self, node: usize, path: impl AsRef<Path>) -> Self {
        self.processes.data[node] = self.processes.folder().join(path);
        self
    }

    /// Sets what the processes' lifetime is tied to.
    pub(crate) fn bond(mut self, bond: Bond) -> Self {
        self.processes.bond = bond;
        self
    }

    /// Uses another executable for all processes and commands.
    pub(crate) fn executable(mut self, path: &Path) -> Self {
        self.processes.executable = path.into();
        self.processes.cli = path.into();
        self
    }

    /// Starts nothing, so that the caller can start each process.
    pub(crate) fn build(self) -> Processes {
        self.processes
    }

    /// Starts all processes, without waiting for them.
    pub(crate) fn spawn(self) -> Processes {
        let mut processes = self.processes;
        for node in 0..processes.nodes.len() {
            if self.is_combined {
                processes.run_combined(node);
                continue;
            }
            let args = (self.bootstraps && node == 0).then_some("--bootstrap");
            processes.run_with(node, args.as_slice());
        }
        (0..self.frontends).for_each(|_| processes.front());
        processes
    }

    /// Starts all processes, and waits until the cluster is [complete](Processes::complete) and its frontends are ready.
    pub(crate) async fn start(self) -> Processes {
        let processes = self.spawn();
        processes.complete(processes.nodes.len()).await;
        processes.frontends_ready().await;
        processes
    }
}
