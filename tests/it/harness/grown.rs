//! A cluster that forms on its own: nodes and frontends that know only the seeds, with groups that an operator applies.

use std::net::Ipv4Addr;
use std::ops::{Deref, DerefMut};

use crate::harness::setup::Setup;
use crate::testkit::builder::Builder;
use crate::testkit::network::Network;
use crate::testkit::place::Place;
use crate::testkit::processes::{Processes, Seeds};

/// Its processes.
pub(crate) struct Grown(pub(super) Processes);

impl Deref for Grown {
    type Target = Processes;

    fn deref(&self) -> &Processes {
        &self.0
    }
}

impl DerefMut for Grown {
    fn deref_mut(&mut self) -> &mut Processes {
        &mut self.0
    }
}

impl Grown {
    /// Prepares this many nodes without starting them.
    pub(crate) fn new(nodes: usize) -> Self {
        Self::build(Builder::new(nodes))
    }

    /// Writes the default rows, and starts nothing.
    pub(crate) fn build(builder: Builder) -> Self {
        Self(with_rows(builder).build())
    }

    /// Writes the default rows, and [starts](Builder::start) the cluster.
    pub(crate) async fn start_with(builder: Builder) -> Self {
        Self(with_rows(builder).start().await)
    }

    /// As [`Self::new`], with one DNS name for the seeds. It has no address before [`Processes::resolve`].
    pub(crate) fn named(nodes: usize) -> Self {
        let mut grown = Self::new(nodes);
        grown.seeds = Seeds::Name("nodes.test");
        grown.resolve(&[]);
        grown
    }

    /// As [`Self::new`], with a separate host for each process in a network that can be partitioned. The calling
    /// thread, and everything that it starts later, moves into that network.
    pub(crate) fn apart(nodes: usize, frontends: usize) -> Self {
        Self::build(Builder::at(Place::apart(nodes, frontends), nodes, None))
    }

    /// Starts a cluster of this many nodes and frontends, and waits until it is ready.
    pub(crate) async fn start(nodes: usize, frontends: usize) -> Self {
        Self::start_over("memory:rows.jsonl", nodes, frontends).await
    }

    /// As [`Self::start`], with nodes that load from `origin`.
    pub(crate) async fn start_over(origin: &str, nodes: usize, frontends: usize) -> Self {
        Self::start_with(Builder::new(nodes).frontends(frontends).origin(origin)).await
    }

    /// The network of a cluster created with [`apart`](Self::apart).
    pub(crate) fn network(&self) -> &Network {
        self.place
            .network()
            .expect("the cluster was created with `apart`")
    }

    /// The address of the node with this index after a move.
    pub(crate) fn elsewhere(&self, node: usize) -> Ipv4Addr {
        self.place.moved(node)
    }
}

/// Writes the default rows for the file origin.
pub(super) fn with_rows(builder: Builder) -> Builder {
    builder.file("rows.jsonl", &Setup::default().all_rows())
}
