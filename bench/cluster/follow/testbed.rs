//! Three nodes and a frontend that follow the table `accounts` of a new PostgreSQL server.

use std::io;

use anyhow::ensure;
use tempfile::TempDir;
use tokio::time::Instant;
use tokio_postgres::{Client, NoTls};

use crate::testkit::builder::Builder;
use crate::testkit::http::{Answer, Connection, request};
use crate::testkit::postgres::Postgres;
use crate::testkit::proc::used_by_family;
use crate::testkit::processes::Processes;
use crate::testkit::wait::in_time;

pub(super) const NODES: usize = 3;

/// The rows of `accounts` have the IDs below this.
pub(super) const ROWS: usize = 20_000;

const SERVER_SETTINGS: [&str; 4] = [
    "wal_level=logical",
    "synchronous_commit=on",
    "max_connections=200",
    "max_wal_size=4GB",
];

pub(super) const GROUP: &str = "[groups.accounts]\ntable = 'accounts'\nkey_column = 'id'\nvalue_column = 'version'\n\
    ttl = '1h'\nnegative_ttl = '5m'\nfollow = true\n";

/// A primary with two equal tables: gcache follows `accounts`, and `pg_recvlogical` follows `control`.
pub(super) struct Database {
    pub(super) server: Postgres,
    pub(super) folder: TempDir,
}

impl Database {
    pub(super) fn start() -> anyhow::Result<Self> {
        let folder = tempfile::tempdir()?;
        let server = Postgres::start(folder.path(), &SERVER_SETTINGS, None);
        for (table, publication) in [("accounts", "gcache"), ("control", "control")] {
            server.sql(&format!(
                "create table {table} (id bigint primary key, version bigint not null, note text) with (fillfactor = 50); \
                 insert into {table} select n, 0, repeat('.', 100) from generate_series(0, {ROWS} - 1) n; \
                 create publication {publication} for table {table}; analyze {table}"
            ));
        }
        Ok(Self { server, folder })
    }

    /// Awaits `work`, and returns the CPU that all of the server's processes used meanwhile, in percent of a core.
    pub(super) async fn cpu_during(&self, work: impl Future) -> f64 {
        let postmaster = self.server.server().as_raw().unsigned_abs();
        let (before, began) = (used_by_family(postmaster), Instant::now());
        work.await;
        100.0
            * used_by_family(postmaster)
                .saturating_sub(before)
                .div_duration_f64(began.elapsed())
    }
}

/// Opens a connection that lives as long as the client.
pub(super) async fn connect(url: &str) -> anyhow::Result<Client> {
    let (client, connection) = tokio_postgres::connect(url, NoTls).await?;
    tokio::spawn(connection);
    Ok(client)
}

/// Requests a row of `accounts`.
pub(super) async fn read(
    frontend: &mut Connection,
    id: usize,
    headers: &[(&str, &str)],
) -> io::Result<Answer> {
    let path = format!("/v1/accounts/{id}");
    frontend.send(&request("GET", &path, headers, &[])).await?;
    frontend.answer().await
}

/// Whether the owner has the row, without loading it.
pub(super) async fn is_cached(frontend: &mut Connection, id: usize) -> anyhow::Result<bool> {
    let response = read(frontend, id, &[("cache-control", "only-if-cached")]).await?;
    let is_cached = response.status == 200;
    ensure!(
        is_cached || response.problem() == "not-cached",
        "{response:?}"
    );
    Ok(is_cached)
}

/// Reads the row until it is cached.
pub(super) async fn warm(frontend: &mut Connection, id: usize) -> anyhow::Result<()> {
    in_time("the row is cached", async {
        while !is_cached(frontend, id).await? {
            read(frontend, id, &[]).await?;
        }
        Ok(())
    })
    .await
}

/// The cluster's settings beyond the defaults.
#[derive(Default)]
pub(super) struct Options {
    /// Lines of the group's definition.
    pub(super) group: &'static str,
    /// `section.key=value` for every process.
    pub(super) settings: Vec<String>,
}

/// Returns once the group is current and the spare is ready.
pub(super) async fn start_cluster(origin: &str, options: Options) -> Processes {
    let builder = Builder::new(NODES).frontends(1).zones(NODES);
    let processes = builder.origin(origin).set(&options.settings).start().await;
    processes.until_balanced().await;
    processes.apply(&format!("{GROUP}{}", options.group)).await;
    until_stable(&processes).await;
    processes
}

/// Waits until the partitions are balanced, the spare is ready and no node is behind.
pub(super) async fn until_stable(cluster: &Processes) {
    cluster.until_following(&["accounts"]).await;
}
