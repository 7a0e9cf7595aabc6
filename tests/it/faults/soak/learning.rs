//! The soak test of a group that learns: clients keep changing their SQL, while the schema and the reader change too.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::{DEFAULT_SEED, variable};
use crate::harness::followed::{Followed, Options};
use crate::harness::learning::{Application, TOKEN, learning_group};
use crate::testkit::resp;
use crate::testkit::wait::until;

const DEFAULT_SECONDS: u64 = 20;
const NODES: usize = 3;
const ROWS: usize = 8;
const READERS: u64 = 4;

/// The hits on the newest SQL that show a recovery.
const RECOVERY_HITS: u64 = 50;

#[derive(Default)]
struct Progress {
    /// The version that each row has at least.
    committed: [AtomicU64; ROWS],
    /// Clients select the column `c{release}`, or that of the release before.
    release: AtomicU64,
    hits_of_release: AtomicU64,
}

/// Checks that every result reflects the commits before its read.
async fn read(mut app: Application, progress: Arc<Progress>, seed: u64) {
    let mut rng = fastrand::Rng::with_seed(seed);
    loop {
        let (row, newest) = (rng.usize(..ROWS), progress.release.load(SeqCst));
        let (release, floor) = (
            newest.saturating_sub(rng.u64(..2)),
            progress.committed[row].load(SeqCst),
        );
        let condition = ["id = $1", "shelf = $1", "id + 0 = $1"][rng.usize(..3)];
        let sql = format!("SELECT version, c{release} FROM items WHERE {condition}");
        if let Ok((rows, is_hit)) = app.read(&sql, &[&row.to_string()]).await {
            let version: u64 = rows
                .split('"')
                .nth(1)
                .and_then(|it| it.parse().ok())
                .expect(&rows);
            assert!(
                version >= floor,
                "{sql}: row {row} has version {version} after the commit of {floor}"
            );
            if is_hit && release == progress.release.load(SeqCst) {
                progress.hits_of_release.fetch_add(1, SeqCst);
            }
        }
        sleep(Duration::from_millis(10)).await;
    }
}

async fn write(database: tokio_postgres::Client, progress: Arc<Progress>) {
    for (version, row) in (1..).zip((0..ROWS).cycle()) {
        let update = format!("update items set version = {version} where id = {row}");
        database
            .batch_execute(&update)
            .await
            .expect("no write fails");
        progress.committed[row].store(version, SeqCst);
        sleep(Duration::from_millis(150)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn learning_keeps_up_under_mixed_load_and_faults() {
    let (seed, seconds) = (
        variable("GCACHE_SOAK_SEED", DEFAULT_SEED),
        variable("GCACHE_SOAK_SECONDS", DEFAULT_SECONDS),
    );
    let mut f = Followed::start(Options {
        nodes: NODES,
        sql: &format!(
            "create table items (id int primary key, shelf int, version int8, c0 int); alter table items replica identity full; \
             insert into items select n, n, 0 from generate_series(0, {ROWS} - 1) n;"
        ),
        groups: &(learning_group("['items']") + "near_cache = true"),
        set: &[resp::ENABLE],
        ..Options::default()
    })
    .await;
    let (progress, mut clients, began) =
        (Arc::<Progress>::default(), JoinSet::new(), Instant::now());
    clients.spawn(write(f.connect().await, Arc::clone(&progress)));
    for index in 0..READERS {
        let app = Application::connect(f.cluster.resp(0), TOKEN).await;
        clients.spawn(read(app, Arc::clone(&progress), seed * READERS + index));
    }
    for release in (1_u64..).take_while(|it| *it <= 3 || began.elapsed().as_secs() < seconds) {
        let change = if release % 2 == 0 {
            format!("rename c{} to c{release}", release - 1)
        } else {
            format!("add c{release} int")
        };
        f.sql(&format!("alter table items {change}"));
        if release > 1 {
            f.sql(&format!(
                "alter table items drop if exists c{}",
                release - 2
            ));
        }
        progress.release.store(release, SeqCst);
        progress.hits_of_release.store(0, SeqCst);
        let reader = f.reader().await;
        match (release + seed) % 3 {
            0 => f.cluster.kill(&[reader]),
            1 => drop(f.cluster.stop(reader).await),
            _ => drop(f.sql(
                "select pg_terminate_backend(pid) from pg_stat_activity where usename = 'cache'",
            )),
        }
        until("the new SQL has hits", async || {
            assert!(clients.try_join_next().is_none(), "a client has failed");
            let hits = progress.hits_of_release.load(SeqCst);
            (hits >= RECOVERY_HITS).then_some(()).ok_or(hits)
        })
        .await;
        if !f.cluster.running().contains(&reader) {
            f.cluster.run(reader);
            f.cluster.complete(NODES).await;
        }
    }
    until("the statements of earlier releases are gone", async || {
        let report = f.cluster.json(&["group", "report", "app"]).await;
        let learned = report["learning"]["learned"].as_array().unwrap().len();
        (learned <= 6).then_some(()).ok_or(report)
    })
    .await;
    assert!(clients.try_join_next().is_none(), "a client has failed");
}
