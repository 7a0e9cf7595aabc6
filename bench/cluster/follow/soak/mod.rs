//! Checks the staleness bound and read-your-writes while pgbench writes, nobody sends DELETE, faults occur and an
//! administrator changes the database.

mod administrator;
mod clients;
mod reader;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::ensure;
use nix::sys::signal::Signal;
use serde_json::Value;
use tempfile::TempDir;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use self::administrator::{Administrator, until_shown};
use self::clients::Clients;
use self::reader::Frontend;
use super::testbed::{
    Database, Options, SERVER_SETTINGS, find_reader, start_cluster, until_stable,
};
use super::workload::{WRITES_PER_SECOND, pgbench_script};
use crate::print;
use crate::testkit::address::Block;
use crate::testkit::postgres::Postgres;
use crate::testkit::process::{Process, Start};
use crate::testkit::processes::Processes;
use crate::testkit::relay::Relay;
use crate::testkit::resp;
use crate::testkit::wait::until;

/// Shorter than a node's failover, so that faults make keys behind.
const MAX_STALENESS: Duration = Duration::from_secs(2);

/// The options of `accounts`, and a strict group and a statement group on the same table.
const GROUP: &str = "max_staleness = '2s'\ncopies = 2\nnear_cache = true\n\
    [groups.strict]\ntable = 'accounts'\nkey_column = 'id'\nvalue_column = 'version'\n\
    ttl = '1h'\nfollow = true\nconsistency = 'strict'\ncopies = 2\n\
    [groups.statements]\nttl = '1h'\nfollow = true\nmax_staleness = '2s'\non_behind = 'serve'\ncopies = 2\nnear_cache = true\n\
    [groups.statements.statements]\naccount = 'select version from accounts where id = $1'\n\
    pair = 'select a.version from accounts a, accounts b where a.id = $1 and b.id = $2'\n";

/// Longer than the failure detector needs.
const FREEZE: Duration = Duration::from_secs(8);

/// The name by which the nodes reach the database, and the ports of its first two servers.
const DATABASE_NAME: &str = "db.test";
const PORTS: [u16; 2] = [15_432, 15_433];

/// The administrator's tasks after each fault.
const TASKS_PER_FAULT: u64 = 2;

#[derive(Clone, Copy, Debug)]
enum Fault {
    NodeJoins,
    ReaderKilled,
    ReplicaPaused,
    ReaderFrozen,
    ReaderRestarted,
    PrimaryRestarted,
    StandbyPromoted,
    NodeLeaves,
    NameMovedToSnapshot,
}

const FAULTS: [Fault; 10] = [
    Fault::NodeJoins,
    Fault::ReaderKilled,
    Fault::ReplicaPaused,
    Fault::ReaderFrozen,
    Fault::ReaderRestarted,
    Fault::PrimaryRestarted,
    Fault::NodeLeaves,
    Fault::StandbyPromoted,
    Fault::ReaderKilled,
    Fault::NameMovedToSnapshot,
];

struct Soak {
    /// Dropped first, because its output is in the cluster's folder. `None` while writes are paused.
    writer: Option<Process>,
    cluster: Processes,
    snapshot: Option<(Postgres, TempDir)>,
    standby: Postgres,
    database: Database,
    clients: Arc<Clients>,
    /// Give the servers addresses that a name can point to.
    relays: Vec<Relay>,
    addresses: Block,
}

pub(super) async fn measure(reads: u64, seed: u64) -> anyhow::Result<()> {
    let folder = tempfile::tempdir()?;
    let (mut soak, tasks) = Soak::start(folder.path()).await?;
    let mut administrator = Administrator::new(seed);
    print(&format!(
        "\n## Soak\n\nSeed {seed}.\n\n| Event | Duration, s | Then until stable, s | New generations | Null replies, s |\n|---|---|---|---|---|\n",
    ));
    let reads_between = reads / (2 * (1 + TASKS_PER_FAULT) * FAULTS.len() as u64);
    soak.clients.wait_for(reads_between).await;
    // No event has caused the null replies of the start.
    soak.clients.take_null_time();
    for fault in FAULTS {
        let inject = async |soak: &mut Soak| {
            soak.inject(fault).await;
            Ok(())
        };
        soak.step(&format!("{fault:?}"), reads_between, inject)
            .await?;
        for _ in 0..TASKS_PER_FAULT {
            let task = administrator.next_task();
            let perform = async |soak: &mut Soak| {
                let primary = soak.clients.primary.read().await.clone();
                administrator.perform(task, &primary, &soak.cluster).await
            };
            soak.step(&format!("{task:?}"), reads_between, perform)
                .await?;
        }
    }
    soak.clients.wait_for(reads).await;
    drop(tasks);
    print(&soak.clients.report());
    let violations = soak.clients.violations();
    ensure!(violations.is_empty(), "violations: {violations:#?}");
    let gaps = soak.clients.gaps();
    ensure!(gaps.is_empty(), "too little was served: {gaps:#?}");
    Ok(())
}

/// Writes until it is dropped or the server stops.
fn pgbench(cluster: &Processes, url: &str) -> Process {
    cluster.write("update.sql", &pgbench_script());
    let rate = format!("--rate={WRITES_PER_SECOND}");
    let args = [
        "--no-vacuum",
        "--client=4",
        "--time=3600",
        "--protocol=prepared",
        "--file=update.sql",
        &rate,
        url,
    ];
    Start::new("pgbench", cluster.folder()).program("pgbench", &args)
}

impl Soak {
    /// The clients run until the tasks are dropped.
    async fn start(standby_folder: &Path) -> anyhow::Result<(Self, JoinSet<()>)> {
        let (database, addresses) = (Database::start()?, Block::claim());
        database.server.sql(&administrator::schema());
        let standby = database.server.replica(standby_folder, &SERVER_SETTINGS);
        let servers = PORTS.into_iter().zip([&database.server, &standby]);
        let relays = servers.map(|(port, server)| Relay::start((addresses.node(0), port), server));
        let relays = relays.collect();
        let options = Options {
            group: GROUP,
            settings: vec![
                format!(
                    "origin.replicas={}",
                    standby.url_of("cache", "sesame", "postgres")
                ),
                resp::ENABLE.into(),
                // The checker would repair a missed invalidation.
                "changes.checks_per_second=0".into(),
            ],
            hosts: Some(format!("{} {DATABASE_NAME}\n", addresses.node(0))),
        };
        let hosts = PORTS
            .map(|port| format!("{DATABASE_NAME}:{port}"))
            .join(",");
        let origin = format!("postgres://cache:sesame@{hosts}/postgres?sslmode=disable");
        let cluster = start_cluster(&origin, options).await;
        let host = format!("127.0.0.1:{}", database.server.port());
        let hosts = format!("{host},127.0.0.1:{}", standby.port());
        let primary =
            database.server.url().replace(&host, &hosts) + "?target_session_attrs=read-write";
        let frontend = Frontend {
            http: cluster.http(0),
            resp: cluster.resp(0),
        };
        let (clients, tasks) = Clients::start(frontend, &primary, MAX_STALENESS);
        let soak = Self {
            writer: Some(pgbench(&cluster, database.server.url())),
            cluster,
            snapshot: None,
            standby,
            database,
            clients,
            relays,
            addresses,
        };
        Ok((soak, tasks))
    }

    /// Runs `event`, waits until all groups have recovered and for the given number of further reads, and prints a row.
    async fn step(
        &mut self,
        name: &str,
        reads: u64,
        event: impl AsyncFnOnce(&mut Self) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let generation = self.cluster.generation("accounts").await;
        let began = Instant::now();
        event(self).await?;
        let duration = began.elapsed().as_secs_f64();
        until_stable(&self.cluster).await;
        let generations = self.cluster.generation("accounts").await - generation;
        let recovery = began.elapsed().as_secs_f64() - duration;
        self.clients.wait_for(self.clients.reads() + reads).await;
        let nulls = self.clients.take_null_time().as_secs_f64();
        print(&format!(
            "| {name} | {duration:.1} | {recovery:.1} | {generations} | {nulls:.1} |\n"
        ));
        let errors = self
            .writer
            .as_ref()
            .map(Process::stderr)
            .unwrap_or_default();
        ensure!(!errors.contains("ERROR"), "a write failed: {errors}");
        let violations = self.clients.violations();
        ensure!(
            violations.is_empty(),
            "violations: {violations:#?}{}",
            self.clients.report()
        );
        Ok(())
    }

    /// A planned cutover: writes pause from the snapshot until the nodes have moved. The old server keeps running.
    async fn move_to_snapshot(&mut self) {
        self.writer = None;
        let clients = Arc::clone(&self.clients);
        let mut primary = clients.primary.write().await;
        let started_at = |status: &Value| status["database"]["started_at_unix_ms"].as_i64();
        let before = until_shown(&self.cluster, ["cluster", "status"], started_at).await;
        let folder = tempfile::tempdir().expect("there is room for a directory");
        let snapshot = self.standby.snapshot(folder.path(), &SERVER_SETTINGS);
        let address = self.addresses.node(1);
        self.relays
            .push(Relay::start((address, PORTS[0]), &snapshot));
        self.cluster
            .write("hosts", &format!("{address} {DATABASE_NAME}\n"));
        let has_moved = |status: &Value| started_at(status).filter(|at| *at != before);
        until_shown(&self.cluster, ["cluster", "status"], has_moved).await;
        until_stable(&self.cluster).await;
        snapshot.url().clone_into(&mut primary);
        self.writer = Some(pgbench(&self.cluster, snapshot.url()));
        self.snapshot = Some((snapshot, folder));
    }

    async fn inject(&mut self, fault: Fault) {
        let reader = find_reader(&self.cluster).await;
        let processes = &mut self.cluster;
        match fault {
            Fault::NodeJoins => {
                let node = processes.another();
                processes.run(node);
            }
            Fault::NodeLeaves => self.terminate(self.cluster.nodes.len() - 1).await,
            Fault::ReaderKilled => {
                processes.kill(&[reader]);
                find_reader(&self.cluster).await;
                self.cluster.run(reader);
            }
            Fault::ReaderFrozen => {
                processes.process(reader).signal(Signal::SIGSTOP);
                sleep(FREEZE).await;
                processes.process(reader).signal(Signal::SIGCONT);
            }
            Fault::ReaderRestarted => {
                self.terminate(reader).await;
                self.cluster.run(reader);
            }
            Fault::ReplicaPaused => {
                self.standby.sql("select pg_wal_replay_pause()");
                sleep(FREEZE).await;
                self.standby.sql("select pg_wal_replay_resume()");
            }
            Fault::PrimaryRestarted => {
                self.database.server.stop();
                self.database.server.resume();
                self.writer = Some(pgbench(&self.cluster, self.database.server.url()));
            }
            // A clean stop sends all WAL first, so versions never decrease and the clients' checks stay valid.
            Fault::StandbyPromoted => {
                until("the standby streams", async || {
                    let status = self.standby.sql("select status from pg_stat_wal_receiver");
                    (status == "streaming").then_some(()).ok_or(status)
                })
                .await;
                self.database.server.stop();
                self.standby.sql("select pg_promote()");
                self.writer = Some(pgbench(&self.cluster, self.standby.url()));
            }
            Fault::NameMovedToSnapshot => self.move_to_snapshot().await,
        }
    }

    async fn terminate(&mut self, node: usize) {
        if let Some(process) = self.cluster.nodes[node].take() {
            process.signal(Signal::SIGTERM);
            process.ended().await;
        }
    }
}
