//! The soak test of followed groups. It checks the staleness bound and read-your-writes while nobody sends `DELETE`,
//! faults occur and an administrator migrates the database.
//!
//! Every run has all faults and tasks, which take minutes. `GCACHE_SOAK_SECONDS` is the time between them, in total.

mod administrator;
mod clients;
mod reader;

use std::sync::Arc;
use std::time::Duration;

use nix::sys::signal::Signal;
use serde_json::Value;
use tempfile::TempDir;
use tokio::task::JoinSet;
use tokio::time::sleep;
use tokio_postgres::{Client, NoTls};

use self::administrator::{Administrator, until_shown};
use self::clients::Clients;
use super::client::Frontend;
use super::logs::Logs;
use super::{DEFAULT_SECONDS, DEFAULT_SEED, variable};
use crate::harness::fronted::server;
use crate::testkit::address::Block;
use crate::testkit::builder::Builder;
use crate::testkit::postgres::Postgres;
use crate::testkit::processes::Processes;
use crate::testkit::relay::Relay;
use crate::testkit::resp;
use crate::testkit::wait::until;

const NODES: usize = 3;

/// The rows of `accounts` have the IDs below this.
const ROWS: usize = 20_000;

const SERVER_SETTINGS: [&str; 4] = [
    "wal_level=logical",
    "synchronous_commit=on",
    "max_connections=200",
    "max_wal_size=4GB",
];

/// Shorter than a node's failover, so that faults make keys behind.
const MAX_STALENESS: Duration = Duration::from_secs(2);

const GROUPS: [&str; 3] = ["accounts", "strict", "statements"];

/// A plain group, a strict group and a statement group on the same table.
const GROUPS_FILE: &str = "[groups.accounts]\ntable = 'accounts'\nkey_column = 'id'\nvalue_column = 'version'\n\
    ttl = '1h'\nnegative_ttl = '5m'\nfollow = true\nmax_staleness = '2s'\ncopies = 2\nnear_cache = true\n\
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
const TASKS_PER_FAULT: u32 = 2;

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
    clients: Arc<Clients>,
    logs: Logs,
    cluster: Processes,
    snapshot: Option<(Postgres, TempDir)>,
    standby: Postgres,
    primary: Postgres,
    _folders: [TempDir; 2],
    /// Give the servers addresses that a name can point to.
    relays: Vec<Relay>,
    addresses: Block,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn followed_groups_stay_fresh_through_faults_and_migrations() {
    let seed = variable("GCACHE_SOAK_SEED", DEFAULT_SEED);
    let seconds = variable("GCACHE_SOAK_SECONDS", DEFAULT_SECONDS);
    let events = (1 + TASKS_PER_FAULT) * FAULTS.len() as u32;
    // A change that an event has lost becomes a violation only after `max_staleness`.
    let interval = (Duration::from_secs(seconds) / events).max(MAX_STALENESS * 3 / 2);
    let (mut soak, mut tasks) = Soak::start().await;
    let mut administrator = Administrator::new(seed);
    soak.recover(interval).await;
    for fault in FAULTS {
        soak.clients.report.log(&format!("{fault:?}"));
        soak.inject(fault).await;
        soak.recover(interval).await;
        for _ in 0..TASKS_PER_FAULT {
            let task = administrator.next_task();
            soak.clients.report.log(&format!("{task:?}"));
            let primary = soak.clients.primary.read().await.clone();
            let performed = administrator.perform(task, &primary, &soak.cluster).await;
            performed.unwrap();
            soak.recover(interval).await;
        }
    }
    assert!(tasks.try_join_next().is_none(), "a client has ended");
    drop(tasks);
    soak.clients.check_coverage();
    let violations = soak.clients.report.violations();
    assert!(violations.is_empty(), "seed {seed}: {violations:?}");
}

/// Opens a connection that lives as long as the client.
async fn connect(url: &str) -> anyhow::Result<Client> {
    let (client, connection) = tokio_postgres::connect(url, NoTls).await?;
    tokio::spawn(connection);
    Ok(client)
}

impl Soak {
    /// The clients run until the tasks are dropped.
    async fn start() -> (Self, JoinSet<()>) {
        let (folder, primary) = server(&administrator::schema(), &SERVER_SETTINGS, None);
        let standby_folder = tempfile::tempdir().expect("there is room for a directory");
        let standby = primary.replica(standby_folder.path(), &SERVER_SETTINGS);
        let addresses = Block::claim();
        let servers = PORTS.into_iter().zip([&primary, &standby]);
        let relays = servers.map(|(port, server)| Relay::start((addresses.node(0), port), server));
        let relays = relays.collect();
        let hosts = PORTS.map(|port| format!("{DATABASE_NAME}:{port}"));
        let hosts = hosts.join(",");
        let replica = standby.url_of("cache", "sesame", "postgres");
        let cluster = Builder::new(NODES)
            .frontends(1)
            .zones(NODES)
            .file("hosts", &format!("{} {DATABASE_NAME}\n", addresses.node(0)))
            .origin(&format!(
                "postgres://cache:sesame@{hosts}/postgres?sslmode=disable"
            ))
            .set(&[format!("origin.replicas={replica}")])
            // The checker would repair a missed invalidation.
            .set(&[resp::ENABLE, "changes.checks_per_second=0"])
            .start()
            .await;
        cluster.until_balanced().await;
        cluster.apply(GROUPS_FILE).await;
        cluster.until_following(&GROUPS).await;
        let host = format!("127.0.0.1:{}", primary.port());
        let hosts = format!("{host},127.0.0.1:{}", standby.port());
        let url = primary.url().replace(&host, &hosts) + "?target_session_attrs=read-write";
        let frontend = Frontend {
            index: 0,
            http: cluster.http(0),
            resp: cluster.resp(0),
        };
        let (clients, tasks) = Clients::start(frontend, &url);
        let soak = Self {
            clients,
            logs: Logs::new(cluster.folder()),
            cluster,
            snapshot: None,
            standby,
            primary,
            _folders: [folder, standby_folder],
            relays,
            addresses,
        };
        (soak, tasks)
    }

    /// Waits until all groups have recovered, and lets the clients check them for at least `interval`.
    async fn recover(&mut self, interval: Duration) {
        self.cluster.until_following(&GROUPS).await;
        tokio::join!(self.clients.await_recovery(), sleep(interval));
        for violation in self.logs.scan().expect("the logs are readable") {
            self.clients.report.violation("log", violation);
        }
    }

    /// A planned cutover: writes pause from the snapshot until the nodes have moved. The old server keeps running.
    async fn move_to_snapshot(&mut self) {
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
        self.cluster.until_following(&GROUPS).await;
        snapshot.url().clone_into(&mut primary);
        self.snapshot = Some((snapshot, folder));
    }

    async fn inject(&mut self, fault: Fault) {
        let reader = self.cluster.streaming_node().await;
        let processes = &mut self.cluster;
        match fault {
            Fault::NodeJoins => {
                let node = processes.another();
                processes.run(node);
            }
            Fault::NodeLeaves => self.terminate(self.cluster.nodes.len() - 1).await,
            Fault::ReaderKilled => {
                processes.kill(&[reader]);
                self.cluster.streaming_node().await;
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
                self.primary.stop();
                self.primary.resume();
            }
            // A clean stop sends all WAL first, so versions never decrease and the clients' checks stay valid.
            Fault::StandbyPromoted => {
                until("the standby streams", async || {
                    let status = self.standby.sql("select status from pg_stat_wal_receiver");
                    (status == "streaming").then_some(()).ok_or(status)
                })
                .await;
                self.primary.stop();
                self.standby.sql("select pg_promote()");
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
