//! The terms in which a case is described: its load, its systems and their pairings. Pure.

use serde::Serialize;

/// The rows that a system holds. A client chooses among them uniformly.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize)]
pub(crate) struct Dataset {
    pub(crate) keys: usize,
    pub(crate) value_bytes: usize,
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

/// What a pairing compares. More is better.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub(crate) enum Measure {
    /// Keys per CPU second of all server processes.
    ServerCpu,
    /// Keys per second.
    Throughput,
}

impl Measure {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::ServerCpu => "Keys per CPU second of the servers",
            Self::Throughput => "Throughput",
        }
    }
}

/// Two roles whose ratio is reported: the subject's measure divided by the peer's.
#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct Pairing {
    pub(crate) subject: Role,
    pub(crate) peer: Role,
    pub(crate) measure: Measure,
}

/// A load, and the systems that take turns under it.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Case {
    /// Its name for `--case`.
    pub(crate) id: &'static str,
    pub(crate) title: &'static str,
    pub(crate) load: Load,
    pub(crate) roles: Vec<Role>,
    pub(crate) pairings: Vec<Pairing>,
}

impl Case {
    pub(crate) fn new(id: &'static str, title: &'static str, load: Load) -> Self {
        Self {
            id,
            title,
            load,
            roles: Vec::new(),
            pairings: Vec::new(),
        }
    }

    /// Measures these roles, whether or not a pairing names them.
    pub(crate) fn with(mut self, roles: &[Role]) -> Self {
        for role in roles {
            if !self.roles.contains(role) {
                self.roles.push(*role);
            }
        }
        self
    }

    /// Adds a pairing, and the roles that it compares.
    pub(crate) fn pair(mut self, subject: Role, peer: Role, measure: Measure) -> Self {
        self.pairings.push(Pairing {
            subject,
            peer,
            measure,
        });
        self.with(&[subject, peer])
    }

    /// Pairs each of `subjects` with each of `peers`.
    pub(crate) fn pair_all(self, subjects: &[Role], peers: &[Role], measure: Measure) -> Self {
        let pairs = peers
            .iter()
            .flat_map(|peer| subjects.iter().map(move |subject| (*subject, *peer)));
        pairs.fold(self.with(subjects), |case, (subject, peer)| {
            case.pair(subject, peer, measure)
        })
    }
}
