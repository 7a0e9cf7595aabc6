//! The terms in which a case is described: its load, its systems and their measure. Pure.

use serde::Serialize;

/// The rows that a system holds. A client chooses among them uniformly.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize)]
pub(crate) struct Dataset {
    pub(crate) keys: usize,
    /// Whether gcache gets so little memory that nearly every read is a miss.
    pub(crate) is_uncached: bool,
}

/// Every system gets the same load: PostgreSQL pipelines its statements too, and reads several keys with `= ANY($1)`.
#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct Load {
    pub(crate) dataset: Dataset,
    pub(crate) connections: usize,
    /// Commands in flight on each connection.
    pub(crate) depth: usize,
    /// More than one makes the command an MGET.
    pub(crate) keys_per_command: usize,
}

/// A compared system.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub(crate) enum Role {
    Serve,
    ThreeNodes,
    NearCache,
    TwelveNodes,
    Valkey,
    Postgres,
}

impl Role {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Serve => "gcache serve",
            Self::ThreeNodes => "3 nodes, mTLS",
            Self::NearCache => "3 nodes, mTLS, near cache",
            Self::TwelveNodes => "12 nodes, mTLS",
            Self::Valkey => "Valkey",
            Self::Postgres => "PostgreSQL",
        }
    }
}

/// What a case compares. More is better.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub(crate) enum Measure {
    /// Keys per CPU second of all server processes.
    ServerCpu,
    /// Keys per second.
    Throughput,
}

/// A load, and the systems that take turns under it.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Case {
    /// Its name for `--case`.
    pub(crate) id: &'static str,
    pub(crate) title: &'static str,
    pub(crate) load: Load,
    /// Deployments of gcache. Each is compared with each of `peers`.
    pub(crate) subjects: &'static [Role],
    pub(crate) peers: &'static [Role],
    pub(crate) measure: Measure,
}

impl Case {
    pub(crate) fn roles(&self) -> impl Iterator<Item = Role> + use<> {
        self.subjects.iter().chain(self.peers).copied()
    }
}
