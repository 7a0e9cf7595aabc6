//! The terms in which a case is described: its load, its contestants and their pairings. Pure.

use serde::Serialize;

use crate::rounds::Setting;

/// The `workers` of a gcache with default settings, and of PostgreSQL, which has no such setting.
pub(crate) const DEFAULT_WORKERS: usize = 0;

/// The rows that a system holds. A client chooses among them uniformly.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize)]
pub(crate) struct Dataset {
    pub(crate) keys: usize,
    pub(crate) value_bytes: usize,
    /// Whether gcache gets so little memory that nearly every read is a miss.
    pub(crate) is_uncached: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub(crate) enum Protocol {
    Http,
    Resp,
    Postgres,
}

/// Every system gets the same load: PostgreSQL pipelines its statements too, and reads several keys with `= ANY($1)`.
#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct Load {
    pub(crate) dataset: Dataset,
    /// The protocol of the contestants that have a choice.
    pub(crate) protocol: Protocol,
    pub(crate) connections: usize,
    /// Commands in flight on each connection.
    pub(crate) depth: usize,
    /// More than one makes the command an MGET, or an HTTP multi-get.
    pub(crate) keys_per_command: usize,
}

/// What a contestant stands for in a comparison.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub(crate) enum Role {
    /// One node and one frontend, without TLS.
    Gcache,
    FixedWorkers,
    Serve,
    ThreeNodes,
    NearCache,
    TwelveNodes,
    Nginx,
    Valkey,
    Postgres,
}

impl Role {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Gcache => "1 node",
            Self::FixedWorkers => "gcache with fixed workers",
            Self::Serve => "gcache serve",
            Self::ThreeNodes => "3 nodes, mTLS",
            Self::NearCache => "3 nodes, mTLS, near cache",
            Self::TwelveNodes => "12 nodes, mTLS",
            Self::Nginx => "nginx → memcached",
            Self::Valkey => "Valkey",
            Self::Postgres => "PostgreSQL",
        }
    }

    /// The worker settings that are measured. The better one counts.
    fn workers(self) -> &'static [usize] {
        match self {
            // Valkey's I/O threads spin, which multiplies its CPU time.
            Self::Valkey => &[1],
            Self::FixedWorkers | Self::Nginx => &crate::rounds::WORKERS,
            _ => &[DEFAULT_WORKERS],
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Contestant {
    pub(crate) role: Role,
    /// Threads per process.
    pub(crate) workers: usize,
}

impl Contestant {
    pub(crate) fn setting(self) -> Setting {
        Setting {
            name: self.role.name(),
            workers: self.workers,
        }
    }

    pub(crate) fn label(self) -> String {
        match self.workers {
            DEFAULT_WORKERS => self.role.name().to_owned(),
            workers => format!("{} ({workers})", self.role.name()),
        }
    }

    /// The load of a case, as this contestant receives it.
    pub(crate) fn adapt(self, mut load: Load) -> Load {
        match self.role {
            Role::Nginx => load.protocol = Protocol::Http,
            Role::Postgres => load.protocol = Protocol::Postgres,
            _ => {}
        }
        load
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

    pub(crate) fn contestants(&self) -> Vec<Contestant> {
        let settings = |&role: &Role| {
            let workers = role.workers().iter();
            workers.map(move |&workers| Contestant { role, workers })
        };
        self.roles.iter().flat_map(settings).collect()
    }
}
