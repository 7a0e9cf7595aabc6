//! The same reads and writes through gcache and through Valkey with cache-aside and delete-after-commit.
//!
//! A read is stale if it misses a write that had finished when it began. With Valkey, a write includes its delete.

use std::cell::RefCell;
use std::net::SocketAddr;

use anyhow::ensure;
use futures_util::future::try_join_all;
use tokio::time::Instant;
use tokio_postgres::{Client, Statement};

use super::millis;
use super::testbed::{Database, Options, ROWS, connect, read, start_cluster};
use super::valkey;
use super::workload::{SELECT, UPDATE, WRITES_PER_SECOND, draw_id, schedule};
use crate::print;
use crate::testkit::http::Connection;
use crate::testkit::place::Place;
use crate::testkit::resp::{self, Reply};

const SECONDS: u32 = 30;
const READS_PER_SECOND: u32 = 4_000;
const READERS: u32 = 16;
const WRITERS: u32 = 4;

#[derive(Clone, Copy)]
enum Target {
    Valkey(SocketAddr),
    Gcache {
        http: SocketAddr,
        headers: &'static [(&'static str, &'static str)],
    },
}

pub(super) async fn measure() -> anyhow::Result<()> {
    print(&format!(
        "\n## Compared with cache-aside\n\n{SECONDS} s each from a warm cache: {READS_PER_SECOND} reads/s and \
         {WRITES_PER_SECOND} writes/s.\n\n\
         | Cache | Reads | Stale | By over 25 ms | Stalest, ms | Load queries | Other queries, without writes |\n\
         |---|---|---|---|---|---|---|\n"
    ));
    {
        let (database, place) = (Database::start()?, Place::loopback());
        let address = SocketAddr::from((place.node(0), 6379));
        let _server = valkey::start(database.folder.path(), address).await?;
        run("Valkey", &database, Target::Valkey(address)).await?;
    }
    for (name, headers) in [
        ("gcache", &[][..]),
        ("gcache, `Gcache-After: now`", &[("gcache-after", "now")]),
    ] {
        let database = Database::start()?;
        let cluster = start_cluster(database.server.url(), Options::default()).await;
        let http = cluster.http(0);
        run(name, &database, Target::Gcache { http, headers }).await?;
    }
    Ok(())
}

/// For each row, the versions that were written and when each write finished.
type History = RefCell<Vec<Vec<(i64, Instant)>>>;

async fn run(name: &str, database: &Database, target: Target) -> anyhow::Result<()> {
    let (server, url) = (&database.server, database.server.url());
    let mut warming = Application::connect(url, target).await?;
    for id in 0..ROWS {
        warming.read(id).await?;
    }
    server.sql("select pg_stat_statements_reset()");
    let history = History::new(vec![Vec::new(); ROWS]);
    let writers = (0..WRITERS).map(|index| write_rows(url, target, index, &history));
    let readers = (0..READERS).map(|index| read_rows(url, target, index, &history));
    let (_, stale) = tokio::try_join!(try_join_all(writers), try_join_all(readers))?;
    let stale: Vec<f64> = stale.concat();
    let writes = server.statements("update accounts%");
    let loads =
        server.statements("%version%accounts%") - server.statements("update%version%accounts%");
    print(&format!(
        "| {name} | {} | {} | {} | {:.1} | {loads} | {} |\n",
        READS_PER_SECOND * SECONDS,
        stale.len(),
        stale.iter().filter(|&&age| age > 25.0).count(),
        stale.iter().copied().fold(0.0, f64::max),
        server.statements("%") - loads - writes,
    ));
    Ok(())
}

async fn write_rows(
    url: &str,
    target: Target,
    index: u32,
    history: &History,
) -> anyhow::Result<()> {
    let mut application = Application::connect(url, target).await?;
    let mut random = fastrand::Rng::with_seed(u64::from(READERS + index));
    let mut schedule = schedule(WRITES_PER_SECOND, WRITERS, index);
    for _ in 0..WRITES_PER_SECOND * SECONDS / WRITERS {
        schedule.tick().await;
        let id = draw_id(&mut random);
        let version = application.write(id).await?;
        history.borrow_mut()[id].push((version, Instant::now()));
    }
    Ok(())
}

/// Returns, for each stale read, the age in milliseconds of the oldest write that it missed.
async fn read_rows(
    url: &str,
    target: Target,
    index: u32,
    history: &History,
) -> anyhow::Result<Vec<f64>> {
    let mut application = Application::connect(url, target).await?;
    let mut random = fastrand::Rng::with_seed(u64::from(index));
    let mut schedule = schedule(READS_PER_SECOND, READERS, index);
    let mut stale = Vec::new();
    for _ in 0..READS_PER_SECOND * SECONDS / READERS {
        schedule.tick().await;
        let (id, began) = (draw_id(&mut random), Instant::now());
        let version = application.read(id).await?;
        let writes = &history.borrow()[id];
        let missed = writes.iter().filter(|write| write.0 > version);
        let oldest = missed.map(|write| write.1).min();
        stale.extend(oldest.filter(|&at| at < began).map(|at| millis(began - at)));
    }
    Ok(stale)
}

/// One client's connections.
struct Application {
    database: Client,
    select: Statement,
    update: Statement,
    cache: Cache,
}

enum Cache {
    Valkey(resp::Client),
    Gcache(Connection, &'static [(&'static str, &'static str)]),
}

impl Application {
    async fn connect(url: &str, target: Target) -> anyhow::Result<Self> {
        let database = connect(url).await?;
        let cache = match target {
            Target::Valkey(address) => Cache::Valkey(resp::Client::open(address).await?),
            Target::Gcache { http, headers } => {
                Cache::Gcache(Connection::open(http).await?, headers)
            }
        };
        Ok(Self {
            select: database.prepare(SELECT).await?,
            update: database.prepare(UPDATE).await?,
            database,
            cache,
        })
    }

    async fn read(&mut self, id: usize) -> anyhow::Result<i64> {
        match &mut self.cache {
            Cache::Gcache(frontend, headers) => {
                let response = read(frontend, id, headers).await?;
                ensure!(response.status == 200, "{response:?}");
                Ok(response.text().parse()?)
            }
            Cache::Valkey(valkey) => {
                let cached = valkey.call(&format!("GET {id}")).await;
                if cached != Reply::Null {
                    return Ok(cached.text().parse()?);
                }
                let row = self
                    .database
                    .query_one(&self.select, &[&(id as i64)])
                    .await?;
                let version: i64 = row.get(0);
                let reply = valkey.call(&format!("SET {id} {version} EX 3600")).await;
                ensure!(reply == Reply::simple("OK"), "Valkey: {reply:?}");
                Ok(version)
            }
        }
    }

    async fn write(&mut self, id: usize) -> anyhow::Result<i64> {
        let row = self
            .database
            .query_one(&self.update, &[&(id as i64)])
            .await?;
        if let Cache::Valkey(valkey) = &mut self.cache {
            let reply = valkey.call(&format!("DEL {id}")).await;
            ensure!(matches!(reply, Reply::Integer(_)), "Valkey: {reply:?}");
        }
        Ok(row.get(0))
    }
}
