//! PostgreSQL's CPU for the same reads and writes sent directly, through Valkey with cache-aside, and through gcache.

use std::cell::Cell;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{bail, ensure};
use futures_util::future::try_join_all;
use tokio::time::sleep;

use super::testbed::{Database, Options, connect, start_cluster};
use super::workload::{SELECT, UPDATE, schedule};
use super::{quantile, valkey};
use crate::print;
use crate::testkit::place::Place;
use crate::testkit::resp::{self, Client, Reply};

/// Reads and writes are uniform over the same keys.
const KEYS: i64 = 1_000;

/// Two slow cores can sustain these rates, together with gcache and the clients.
const READS_PER_SECOND: u32 = 2_000;
const WRITES_PER_SECOND: [u32; 4] = [2, 100, 400, 1_000];

const READERS: u32 = 16;
const WRITERS: u32 = 4;
const WARM_UP: Duration = Duration::from_secs(1);

/// The interval at which the spare copies its slot, so that each window has one copy.
const WINDOW: Duration = Duration::from_secs(5);

const TABLES: &str = "create table plans (id int primary key, name text); \
    insert into plans select n, 'plan ' || n from generate_series(0, 99) n; \
    create table profiles (account bigint primary key, plan int references plans, name text); \
    insert into profiles select id, id % 100, 'name ' || id from accounts; \
    alter publication gcache add table plans, profiles; analyze";

const JOINED_GROUP: &str = "[groups.joined]\nkey_type = 'bigint'\nttl = '1h'\n\
    query = \"select id_, value from (select a.id as id_, concat(a.version, p.name, l.name) as value from accounts a \
      join profiles p on p.account = a.id join plans l on l.id = p.plan) j where id_ = any($1)\"\n\
    follow = [{ table = 'accounts', columns = ['id'] }, { table = 'profiles', columns = ['account'] }, \
      { table = 'plans', reset = true }]\n";

/// A kind of read: its name, its group and its statement.
type Read = (&'static str, &'static str, &'static str);

const READS: [Read; 2] = [
    ("Primary key", "accounts", SELECT),
    (
        "Three-table join",
        "joined",
        "select concat(a.version, p.name, l.name) from accounts a \
         join profiles p on p.account = a.id join plans l on l.id = p.plan where a.id = $1",
    ),
];

#[derive(Clone, Copy)]
enum Target {
    Direct,
    Valkey(SocketAddr),
    Gcache(SocketAddr),
}

/// One run.
#[derive(Clone, Copy)]
struct Case<'a> {
    database: &'a Database,
    target: Target,
    read: Option<Read>,
    writes_per_second: u32,
}

pub(super) async fn measure(rounds: u32) -> anyhow::Result<()> {
    let (plain, followed, place) = (Database::start()?, Database::start()?, Place::loopback());
    for database in [&plain, &followed] {
        database.server.sql(TABLES);
    }
    let address = SocketAddr::from((place.node(0), 6379));
    let _server = valkey::start(plain.folder.path(), address).await?;
    let options = Options {
        group: JOINED_GROUP,
        settings: vec![resp::ENABLE.to_owned()],
    };
    let cluster = start_cluster(followed.server.url(), options).await;
    let direct = (&plain, Target::Direct);
    let (valkey, gcache) = (
        (&plain, Target::Valkey(address)),
        (&followed, Target::Gcache(cluster.resp(0))),
    );
    let mut runs = vec![(direct, None), (gcache, None)];
    runs.extend(
        READS
            .into_iter()
            .flat_map(|read| [direct, valkey, gcache].map(|to| (to, Some(read)))),
    );
    let mut writes_table = "| Writes/s | Alone | With gcache | Ratio | gcache's statements per commit |\n|---|---|---|---|---|\n".to_owned();
    print(&format!(
        "\n## Offload\n\nPostgreSQL's CPU in percent of a core, with {READS_PER_SECOND} reads/s. Medians of {rounds} interleaved rounds.\n\n\
         | Read | Writes/s | Direct | Valkey | gcache | Valkey saves | gcache saves |\n|---|---|---|---|---|---|---|\n"
    ));
    for writes_per_second in WRITES_PER_SECOND {
        let mut samples = vec![(Vec::new(), Vec::new()); runs.len()];
        for _ in 0..rounds {
            for (&((database, target), read), samples) in runs.iter().zip(&mut samples) {
                let (cpu, statements) = Case {
                    database,
                    target,
                    read,
                    writes_per_second,
                }
                .run()
                .await?;
                samples.0.push(cpu);
                samples.1.push(statements);
            }
        }
        let cpu: Vec<f64> = samples.iter().map(|(cpu, _)| quantile(cpu, 0.5)).collect();
        let (alone, streamed, statements) = (cpu[0], cpu[1], quantile(&samples[1].1, 0.5));
        writes_table += &format!(
            "| {writes_per_second} | {alone:.1} | {streamed:.1} | {:.2} | {statements:.2} |\n",
            streamed / alone
        );
        for ((name, ..), cpu) in READS.iter().zip(cpu[2..].chunks(3)) {
            let saved = |index: usize| 100.0 * (cpu[0] - cpu[index]) / (cpu[0] - alone);
            print(&format!(
                "| {name} | {writes_per_second} | {:.1} | {:.1} | {:.1} | {:.0}% | {:.0}% |\n",
                cpu[0],
                cpu[1],
                cpu[2],
                saved(1),
                saved(2)
            ));
        }
    }
    print(&format!(
        "\nThe same writes without reads:\n\n{writes_table}"
    ));
    Ok(())
}

impl Case<'_> {
    /// Returns PostgreSQL's CPU, and its other statements per write.
    async fn run(self) -> anyhow::Result<(f64, f64)> {
        self.warm().await?;
        let (server, operations) = (&self.database.server, Cell::new(0_u32));
        server.sql("select pg_stat_statements_reset()");
        let readers =
            (0..READERS).filter_map(|index| Some(self.read_rows(self.read?, index, &operations)));
        let writers = (0..WRITERS).map(|index| self.write_rows(index, &operations));
        let clients = async { tokio::try_join!(try_join_all(readers), try_join_all(writers)) };
        let window = async {
            sleep(WARM_UP).await;
            operations.set(0);
            self.database.cpu_during(sleep(WINDOW)).await
        };
        let cpu = tokio::select! {
            cpu = window => cpu,
            Err(error) = clients => return Err(error),
        };
        let expected = (self.writes_per_second + self.read.map_or(0, |_| READS_PER_SECOND))
            * WINDOW.as_secs() as u32;
        ensure!(
            operations.get() + WRITERS >= expected / 100 * 97,
            "only {} of {expected} operations ran",
            operations.get()
        );
        let writes = server.statements("update accounts%");
        Ok((
            cpu,
            (server.statements("%") - writes) as f64 / writes as f64,
        ))
    }

    /// Fills the cache. Valkey is emptied first, because it has missed the writes of other runs.
    async fn warm(self) -> anyhow::Result<()> {
        if let Target::Valkey(address) = self.target {
            Client::open(address).await?.call("FLUSHALL").await;
        }
        if let Some(read) = self.read {
            let mut reader = Reader::connect(self, read).await?;
            for id in 0..KEYS {
                reader.read(id).await?;
            }
        }
        Ok(())
    }

    async fn read_rows(
        self,
        read: Read,
        index: u32,
        operations: &Cell<u32>,
    ) -> anyhow::Result<Infallible> {
        let (mut reader, mut random) = (
            Reader::connect(self, read).await?,
            fastrand::Rng::with_seed(index.into()),
        );
        let mut schedule = schedule(READS_PER_SECOND, READERS, index);
        loop {
            schedule.tick().await;
            reader.read(random.i64(0..KEYS)).await?;
            operations.update(|count| count + 1);
        }
    }

    async fn write_rows(self, index: u32, operations: &Cell<u32>) -> anyhow::Result<Infallible> {
        let database = connect(self.database.server.url()).await?;
        let (update, mut random) = (
            database.prepare(UPDATE).await?,
            fastrand::Rng::with_seed((READERS + index).into()),
        );
        let mut valkey = match self.target {
            Target::Valkey(address) => Some(Client::open(address).await?),
            Target::Direct | Target::Gcache(_) => None,
        };
        let mut schedule = schedule(self.writes_per_second, WRITERS, index);
        loop {
            schedule.tick().await;
            let id = random.i64(0..KEYS);
            database.execute(&update, &[&id]).await?;
            if let (Some(valkey), Some((_, group, _))) = (&mut valkey, self.read) {
                valkey.call(&format!("DEL {group}:{id}")).await;
            }
            operations.update(|count| count + 1);
        }
    }
}

/// One client's connections for reads.
struct Reader {
    group: &'static str,
    /// `None` with gcache, which loads its own misses.
    database: Option<(tokio_postgres::Client, tokio_postgres::Statement)>,
    cache: Option<Client>,
}

impl Reader {
    async fn connect(case: Case<'_>, (_, group, statement): Read) -> anyhow::Result<Self> {
        let (mut database, mut cache) = (None, None);
        if let Target::Valkey(address) | Target::Gcache(address) = case.target {
            cache = Some(Client::open(address).await?);
        }
        if !matches!(case.target, Target::Gcache(_)) {
            let client = connect(case.database.server.url()).await?;
            let statement = client.prepare(statement).await?;
            database = Some((client, statement));
        }
        Ok(Self {
            group,
            database,
            cache,
        })
    }

    async fn read(&mut self, id: i64) -> anyhow::Result<()> {
        let key = format!("{}:{id}", self.group);
        if let Some(cache) = &mut self.cache {
            match cache.call(&format!("GET {key}")).await {
                Reply::Bulk(_) => return Ok(()),
                Reply::Null if self.database.is_some() => {}
                reply => bail!("GET {key}: {reply:?}"),
            }
        }
        if let Some((client, statement)) = &self.database {
            client.query_one(statement, &[&id]).await?;
        }
        if let Some(cache) = &mut self.cache {
            cache.call(&format!("SET {key} value EX 3600")).await;
        }
        Ok(())
    }
}
