//! Checks the staleness bound and read-your-writes while pgbench writes, nobody sends DELETE, and faults occur.

mod clients;
mod reader;

use std::sync::Arc;
use std::time::Duration;

use anyhow::ensure;
use nix::sys::signal::Signal;
use tokio::time::{Instant, sleep};

use self::clients::Clients;
use self::reader::Frontend;
use super::testbed::{Cluster, Database, Options, SERVER_SETTINGS};
use super::workload::{WRITES_PER_SECOND, pgbench_script};
use crate::print;
use crate::testkit::postgres::Postgres;
use crate::testkit::process::{Process, Start};
use crate::testkit::resp;
use crate::testkit::wait::until;

/// Shorter than a node's failover, so that faults make keys behind.
const MAX_STALENESS: Duration = Duration::from_secs(2);

/// The options of `accounts`, and a strict group on the same table.
const GROUP: &str = "max_staleness = '2s'\ncopies = 2\nnear_cache = true\n\
    [groups.strict]\ntable = 'accounts'\nkey_column = 'id'\nvalue_column = 'version'\n\
    ttl = '1h'\nfollow = true\nconsistency = 'strict'\ncopies = 2\n";

/// Longer than the failure detector needs.
const FREEZE: Duration = Duration::from_secs(8);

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
}

const FAULTS: [Fault; 9] = [
    Fault::NodeJoins,
    Fault::ReaderKilled,
    Fault::ReplicaPaused,
    Fault::ReaderFrozen,
    Fault::ReaderRestarted,
    Fault::PrimaryRestarted,
    Fault::NodeLeaves,
    Fault::StandbyPromoted,
    Fault::ReaderKilled,
];

struct Soak {
    /// Dropped first, because its output is in the cluster's folder.
    writer: Process,
    cluster: Cluster,
    standby: Postgres,
    database: Database,
    clients: Arc<Clients>,
}

pub(super) async fn measure(reads: u64) -> anyhow::Result<()> {
    let (database, folder) = (Database::start()?, tempfile::tempdir()?);
    let standby = database.server.replica(folder.path(), &SERVER_SETTINGS);
    let host = format!("127.0.0.1:{}", database.server.port());
    let hosts = format!("{host},127.0.0.1:{}", standby.port());
    let url = database.server.url().replace(&host, &hosts);
    let options = Options {
        group: GROUP,
        settings: vec![
            format!("origin.replicas={}", standby.url()),
            resp::ENABLE.into(),
            // The checker would repair a missed invalidation.
            "changes.checks_per_second=0".into(),
        ],
    };
    let cluster = Cluster::start(&url, options).await;
    let separator = if url.contains('?') { '&' } else { '?' };
    let primary = format!("{url}{separator}target_session_attrs=read-write");
    let frontend = Frontend {
        http: cluster.http(),
        resp: cluster.processes.resp(0),
    };
    let (clients, tasks) = Clients::start(frontend, &primary, MAX_STALENESS);
    let mut soak = Soak {
        writer: pgbench(&cluster, database.server.url()),
        cluster,
        standby,
        database,
        clients,
    };
    print(
        "\n## Soak\n\n| Fault | Duration, s | Then until stable, s | New generations |\n|---|---|---|---|\n",
    );
    let reads_between = reads / (2 * FAULTS.len() as u64);
    for fault in FAULTS {
        soak.clients
            .wait_for(soak.clients.reads() + reads_between)
            .await;
        let (began, generation) = (
            Instant::now(),
            soak.cluster.processes.generation("accounts").await,
        );
        soak.inject(fault).await;
        let duration = began.elapsed().as_secs_f64();
        soak.cluster.wait_until_stable().await;
        let generations = soak.cluster.processes.generation("accounts").await - generation;
        let recovery = began.elapsed().as_secs_f64() - duration;
        print(&format!(
            "| {fault:?} | {duration:.1} | {recovery:.1} | {generations} |\n"
        ));
    }
    soak.clients
        .wait_for(reads.max(soak.clients.reads() + reads_between))
        .await;
    drop(tasks);
    print(&soak.clients.report());
    let violations = soak.clients.violations();
    ensure!(violations.is_empty(), "stale reads: {violations:#?}");
    let gaps = soak.clients.gaps();
    ensure!(gaps.is_empty(), "too little was served: {gaps:#?}");
    Ok(())
}

/// Writes until it is dropped or the server stops.
fn pgbench(cluster: &Cluster, url: &str) -> Process {
    cluster.processes.write("update.sql", &pgbench_script());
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
    Start::new("pgbench", cluster.processes.folder()).program("pgbench", &args)
}

impl Soak {
    async fn inject(&mut self, fault: Fault) {
        let reader = self.cluster.reader().await;
        let processes = &mut self.cluster.processes;
        match fault {
            Fault::NodeJoins => {
                let node = processes.another();
                processes.run(node);
            }
            Fault::NodeLeaves => self.terminate(self.cluster.processes.nodes.len() - 1).await,
            Fault::ReaderKilled => {
                processes.kill(&[reader]);
                self.cluster.reader().await;
                self.cluster.processes.run(reader);
            }
            Fault::ReaderFrozen => {
                processes.process(reader).signal(Signal::SIGSTOP);
                sleep(FREEZE).await;
                processes.process(reader).signal(Signal::SIGCONT);
            }
            Fault::ReaderRestarted => {
                self.terminate(reader).await;
                self.cluster.processes.run(reader);
            }
            Fault::ReplicaPaused => {
                self.standby.sql("select pg_wal_replay_pause()");
                sleep(FREEZE).await;
                self.standby.sql("select pg_wal_replay_resume()");
            }
            Fault::PrimaryRestarted => {
                self.database.server.stop();
                self.database.server.resume();
                self.writer = pgbench(&self.cluster, self.database.server.url());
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
                self.writer = pgbench(&self.cluster, self.standby.url());
            }
        }
    }

    async fn terminate(&mut self, node: usize) {
        if let Some(process) = self.cluster.processes.nodes[node].take() {
            process.signal(Signal::SIGTERM);
            process.ended().await;
        }
    }
}
