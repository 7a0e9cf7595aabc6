//! Starts the systems that a case compares, each on its own addresses, and samples one of them under load.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};

use super::cluster::{Deployment, Shape};
use super::load::{self, Endpoint, Outcome, Turn};
use super::meter::Processes;
use super::plan::{Case, Dataset, Load, Role};
use super::results::Sample;
use super::rows::{self, Rows, redis_key};
use crate::fill;
use crate::place::Place;
use crate::servers::{self, Server};
use crate::testkit::address::RESP;
use crate::testkit::postgres::Postgres;
use crate::workload::{self, VALUE_BYTES};

/// Allows the connections of all clusters and two samples, and omits statistics that production may not collect.
const POSTGRES_SETTINGS: [&str; 2] = ["max_connections=400", "pg_stat_statements.track=none"];

const VALKEY: &str = "valkey-server";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Software {
    Gcache(Shape),
    Valkey,
    Postgres,
}

/// What identifies a running system. Roles with the same one share it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Spec {
    software: Software,
    dataset: Dataset,
}

impl Spec {
    fn of(role: Role, load: Load) -> Self {
        let secured = |nodes| Shape {
            nodes,
            has_mtls: true,
            ..Shape::PLAIN
        };
        let software = match role {
            Role::Serve => Software::Gcache(Shape {
                frontends: 0,
                ..Shape::PLAIN
            }),
            Role::ThreeNodes => Software::Gcache(secured(3)),
            Role::NearCache => Software::Gcache(Shape {
                has_near_cache: true,
                ..secured(3)
            }),
            Role::TwelveNodes => Software::Gcache(secured(12)),
            Role::Valkey => Software::Valkey,
            Role::Postgres => Software::Postgres,
        };
        Self {
            software,
            dataset: load.dataset,
        }
    }
}

enum System {
    Gcache(Box<Deployment>),
    Peer {
        server: Server,
        _place: Place,
    },
    /// The server that is also gcache's origin.
    Postgres,
}

pub(super) struct Systems {
    gcache: PathBuf,
    running: Vec<(Spec, System)>,
    /// The client's copies of the datasets.
    rows: HashMap<Dataset, Arc<Rows>>,
    postgres: Postgres,
    place: Place,
}

impl Systems {
    /// Starts only PostgreSQL.
    pub(super) fn new(gcache: &Path) -> anyhow::Result<Self> {
        let place = Place::claim(gcache)?;
        Ok(Self {
            gcache: gcache.to_owned(),
            running: Vec::new(),
            rows: HashMap::new(),
            postgres: Postgres::start(place.folder(), &POSTGRES_SETTINGS, None),
            place,
        })
    }

    pub(super) fn postgres_version(&self) -> String {
        self.postgres.sql("SHOW server_version")
    }

    /// Starts and fills the systems of a case, and stops all others.
    pub(super) async fn prepare(&mut self, case: &Case) -> anyhow::Result<()> {
        let specs: Vec<_> = case.roles().map(|it| Spec::of(it, case.load)).collect();
        self.running.retain(|(spec, _)| specs.contains(spec));
        for spec in specs {
            if self.running.iter().all(|(running, _)| *running != spec) {
                let started = self.start(spec).await;
                let system = started.with_context(|| format!("cannot start {spec:?}"))?;
                self.running.push((spec, system));
            }
        }
        Ok(())
    }

    pub(super) fn stop_all(&mut self) {
        self.running.clear();
    }

    /// The rows of a dataset, whose table this creates if needed.
    pub(super) fn rows(&mut self, dataset: Dataset) -> Arc<Rows> {
        if let Some(rows) = self.rows.get(&dataset) {
            return Arc::clone(rows);
        }
        self.create_table(dataset);
        let rows = Arc::new(Rows::new(dataset));
        self.rows.insert(dataset, Arc::clone(&rows));
        rows
    }

    /// A `bigint` key is PostgreSQL's cheapest lookup.
    fn create_table(&self, dataset: Dataset) {
        let (table, last) = (rows::table(dataset), dataset.keys - 1);
        self.postgres.sql(&format!(
            "CREATE TABLE IF NOT EXISTS {table} (id bigint PRIMARY KEY, k text NOT NULL UNIQUE, v text NOT NULL);
             INSERT INTO {table} SELECT id, k, rpad('', {VALUE_BYTES}, k)
             FROM generate_series(0, {last}) id, concat('key:', lpad(id::text, 12, '0')) k
             WHERE NOT EXISTS (SELECT FROM {table})"
        ));
        self.postgres
            .sql(&format!("VACUUM (FREEZE, ANALYZE) {table}"));
    }

    /// Starts an empty cluster. The dataset's table must exist.
    pub(super) async fn cluster(
        &self,
        shape: Shape,
        dataset: Dataset,
    ) -> anyhow::Result<Deployment> {
        Deployment::start(&self.place, shape, self.postgres.url(), dataset).await
    }

    async fn start(&mut self, spec: Spec) -> anyhow::Result<System> {
        let rows = self.rows(spec.dataset);
        let place = Place::claim(&self.gcache)?;
        let server = match spec.software {
            Software::Gcache(shape) => {
                let cluster = self.cluster(shape, spec.dataset).await?;
                if !spec.dataset.is_uncached {
                    cluster.fill(&rows).await?;
                }
                return Ok(System::Gcache(Box::new(cluster)));
            }
            Software::Postgres => return Ok(System::Postgres),
            Software::Valkey => valkey(&place, spec).await?,
        };
        Ok(System::Peer {
            server,
            _place: place,
        })
    }

    /// Measures one system of the case that was prepared last.
    pub(super) async fn sample(
        &self,
        role: Role,
        load: Load,
        duration: Duration,
    ) -> anyhow::Result<Sample> {
        let system = self.system(Spec::of(role, load))?;
        let running = self.run(system, role, load, duration);
        let System::Gcache(cluster) = system else {
            return Ok(running.await?.sample);
        };
        let before = cluster.counters().await?;
        let outcome = running.await?;
        let after = cluster.counters().await?;
        let keys = outcome.keys_read as f64;
        let loaded = after.loaded_keys - before.loaded_keys;
        let is_as_intended = if load.dataset.is_uncached {
            loaded >= 0.9 * keys
        } else {
            loaded <= 0.01 * keys
        };
        ensure!(is_as_intended, "{loaded} of {keys} reads were misses");
        let messages = after.messages - before.messages;
        let local_share = (after.local_hits - before.local_hits) / keys;
        Ok(Sample {
            local_share: cluster.shape.has_near_cache.then_some(local_share),
            batch_calls: (messages > 0.0).then(|| (after.calls - before.calls) / messages),
            ..outcome.sample
        })
    }

    async fn run(
        &self,
        system: &System,
        role: Role,
        load: Load,
        duration: Duration,
    ) -> anyhow::Result<Outcome> {
        let turn = Turn {
            load,
            rows: Arc::clone(&self.rows[&load.dataset]),
            endpoint: self.endpoint(system),
            processes: self.processes(system, role, load),
            duration,
        };
        load::run(turn).await
    }

    fn system(&self, spec: Spec) -> anyhow::Result<&System> {
        let found = self.running.iter().find(|(running, _)| *running == spec);
        Ok(&found.context("the case was not prepared")?.1)
    }

    fn endpoint(&self, system: &System) -> Endpoint {
        match system {
            System::Gcache(cluster) => Endpoint::Resp(cluster.address(RESP)),
            System::Peer { server, .. } => Endpoint::Resp(server.address),
            System::Postgres => Endpoint::Postgres(self.postgres.url().to_owned()),
        }
    }

    fn processes(&self, system: &System, role: Role, load: Load) -> Processes {
        let postgres = self.postgres.server().as_raw().unsigned_abs();
        let servers = match system {
            System::Gcache(cluster) => {
                let nodes = cluster.processes.nodes.iter().flatten();
                let name = if role == Role::Serve {
                    "gcache"
                } else {
                    "gcache node"
                };
                let nodes = nodes.map(|it| (name, it.id()));
                let frontends = cluster.processes.frontends.iter();
                let frontends = frontends.map(|it| ("gcache frontend", it.id()));
                let origin = load.dataset.is_uncached.then_some(("PostgreSQL", postgres));
                frontends.chain(nodes).chain(origin).collect()
            }
            System::Peer { server, .. } => vec![(VALKEY, server.process.id())],
            System::Postgres => vec![("postgres", postgres)],
        };
        Processes { servers }
    }
}

/// Valkey with all rows.
async fn valkey(place: &Place, spec: Spec) -> anyhow::Result<Server> {
    let server = servers::redis(place, VALKEY).await?;
    let rows = workload::rows(spec.dataset.keys);
    fill::redis(
        server.address,
        rows.map(|(key, value)| (redis_key(&key), value)),
    )
    .await?;
    Ok(server)
}
