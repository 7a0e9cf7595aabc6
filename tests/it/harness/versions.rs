//! Changes rows continuously, and checks that no read returns an older value than is guaranteed.
//!
//! A writer for each row increments its value in PostgreSQL, and deletes the key until that is acknowledged. Another
//! writer changes the rows of a separate group, and resets that group. Readers request all rows from all frontends. A
//! read that starts after an acknowledgment must not return an older version than the acknowledged one, unless the
//! response is marked as possibly stale.
//!
//! A *history* is one change of one row: the acknowledgment, and the reads that start between it and the next one. It
//! counts once enough of those reads have completed, at least one of them without such a mark.

mod pipelined;

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead, BufReader, Write};
use std::net::SocketAddr;
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::testkit::http::{Answer, Connection};
use crate::testkit::postgres::Postgres;
use crate::testkit::processes::{Operator, Processes};
use crate::testkit::rows::group;
use crate::testkit::wait::{in_time, pause, until};

/// Enough for each of a few nodes to own some.
const KEYS: usize = 12;

/// The number of rows that are reset. They follow the rows that are deleted.
const RESET_KEYS: usize = 6;

/// The group of the rows that are reset.
pub(crate) const RESET_GROUP: &str = "teams";

/// How many readers each frontend has.
const READERS: usize = 3;

/// Reads of a row between two of its changes, so that old values are cached.
const READS_BETWEEN: u32 = 8;

/// The number of attempts of a statement while the server is down, and the pause between them.
const TRIES_MAX: u32 = 100;
const TRY_EVERY: Duration = Duration::from_millis(100);

/// How long a delete waits for one frontend before it is also sent to the next.
const HEDGE_AFTER: Duration = Duration::from_millis(250);

/// The number of wrong responses kept for the report.
const SHOWN: usize = 10;

/// How many reads at a previously isolated frontend may fail because the nodes disagree on an owner. For a second after
/// the network heals, it may learn of owners that it has not reconnected to, while it reaches only a node that is
/// behind. The error is correct during that time, but no longer.
const UNSETTLED_MAX: u64 = 100;

/// The marks that allow a response to have an older value.
const EXCUSED: [&str; 2] = ["isolated", "standby"];

/// The rows to start with.
pub(crate) fn rows() -> String {
    format!(
        "create table rows (k text primary key, v text); \
         insert into rows select 'key-' || n, '0' from generate_series(0, {}) n;",
        KEYS + RESET_KEYS - 1
    )
}

/// Writers and readers, until they are stopped.
pub(crate) struct Versions {
    seen: Arc<Seen>,
    tasks: JoinSet<()>,
}

#[derive(Default)]
struct Seen {
    stop: AtomicBool,
    keys: Vec<Key>,
    /// Histories of rows that were deleted, and of rows that were reset.
    verified: [AtomicU64; 2],
    /// The RESP addresses of the frontends, and the verified pipelines of a delete and reads.
    resp: OnceLock<Vec<SocketAddr>>,
    pipelined: AtomicU64,
    /// The number of times that the network has healed.
    heals: AtomicU64,
    reads: AtomicU64,
    refused: AtomicU64,
    /// Reads may fail.
    may_fail: AtomicBool,
    /// Reads at previously isolated frontends that failed because the nodes disagreed on an owner.
    unsettled: AtomicU64,
    failed: Mutex<Vec<String>>,
    wrong: Mutex<Vec<String>>,
    /// Response counts by the frontend's index and the detail of Cache-Status.
    details: Mutex<BTreeMap<(usize, String), u64>>,
    /// Acknowledged deletes by the frontend's index.
    acknowledged: Mutex<BTreeMap<usize, u64>>,
}

struct Key {
    /// The newest version whose delete was acknowledged.
    acknowledged: AtomicU64,
    /// A permit for each read that began after that. Closed at the end.
    reads: Semaphore,
    /// How many of these reads have no mark that excuses an old value.
    exact: AtomicU64,
}

impl Default for Key {
    fn default() -> Self {
        Self {
            acknowledged: AtomicU64::new(0),
            reads: Semaphore::new(0),
            exact: AtomicU64::new(0),
        }
    }
}

impl Versions {
    /// Applies the group, and starts on `postgres`, which has the [`rows`], through the two frontends of `grown`.
    pub(crate) async fn over(grown: &Processes, postgres: &Postgres) -> Self {
        Self::over_group(grown, postgres, "ttl = '60s'").await
    }

    /// As [`Self::over`], with these fields in the group.
    pub(crate) async fn over_group(grown: &Processes, postgres: &Postgres, fields: &str) -> Self {
        grown.apply(&group("scores", fields)).await;
        for frontend in 0..2 {
            grown.ready(frontend).await;
        }
        let frontends = [0, 1].map(|frontend| grown.http(frontend));
        Self::start(postgres.url(), &frontends)
    }

    /// Starts on the PostgreSQL server at `url`, which has the [`rows`], through all these frontends. The first one
    /// must always reach the majority.
    pub(crate) fn start(url: &str, frontends: &[SocketAddr]) -> Self {
        Self::begin(url, frontends, None)
    }

    /// As [`Self::start`], but the rows of [`RESET_GROUP`] change too, and `operator` resets it.
    pub(crate) fn with_resets(url: &str, frontends: &[SocketAddr], operator: Operator) -> Self {
        Self::begin(url, frontends, Some(operator))
    }

    fn begin(url: &str, frontends: &[SocketAddr], operator: Option<Operator>) -> Self {
        let keys = KEYS + operator.as_ref().map_or(0, |_| RESET_KEYS);
        let seen = Arc::new(Seen {
            keys: (0..keys).map(|_| Key::default()).collect(),
            ..Seen::default()
        });
        let mut tasks = JoinSet::new();
        let session = Arc::new(Mutex::new(Session::open(url)));
        if let Some(operator) = operator {
            let (seen, session) = (Arc::clone(&seen), Arc::clone(&session));
            tasks.spawn(reset(seen, session, operator));
        }
        for key in 0..KEYS {
            let (seen, session) = (Arc::clone(&seen), Arc::clone(&session));
            tasks.spawn(write(seen, session, key, frontends.to_vec()));
        }
        for (index, frontend) in frontends.iter().enumerate() {
            for reader in 0..READERS {
                let first = reader * keys / READERS;
                tasks.spawn(read(Arc::clone(&seen), (index, *frontend), first));
            }
        }
        Self { seen, tasks }
    }

    /// How many histories were verified so far: of deletes and of resets.
    pub(crate) fn verified(&self) -> [u64; 2] {
        [0, 1].map(|kind| self.seen.verified[kind].load(Ordering::Relaxed))
    }

    /// Records that the network has healed, which allows another [`UNSETTLED_MAX`] failed reads.
    pub(crate) fn healed(&self) {
        self.seen.heals.fetch_add(1, Ordering::Relaxed);
    }

    /// Waits until this many more changes of every deleted row are acknowledged.
    pub(crate) async fn go_on_for(&self, changes: u64) {
        let all = || self.seen.keys.iter().take(KEYS).map(Key::version);
        let goals: Vec<_> = all().map(|version| version + changes).collect();
        until("changes of every row are acknowledged", async || {
            let is_there = all().zip(&goals).all(|(version, goal)| version >= *goal);
            if is_there {
                Ok(())
            } else {
                Err((all().collect::<Vec<_>>(), goals.clone()))
            }
        })
        .await;
    }

    /// The number of this frontend's responses with this detail so far.
    pub(crate) fn detailed(&self, frontend: usize, detail: &str) -> u64 {
        let details = self.seen.details.lock();
        let count = details.get(&(frontend, detail.to_owned()));
        count.copied().unwrap_or(0)
    }

    /// How many deletes through this frontend were acknowledged so far.
    pub(crate) fn acknowledged(&self, frontend: usize) -> u64 {
        let acknowledged = self.seen.acknowledged.lock();
        acknowledged.get(&frontend).copied().unwrap_or(0)
    }

    /// The number of failed requests so far that [`assert_kept`](Self::assert_kept) tolerates.
    pub(crate) fn retried(&self) -> u64 {
        self.seen.refused.load(Ordering::Relaxed) + self.seen.unsettled.load(Ordering::Relaxed)
    }

    /// The number of completed reads, changes and deletes.
    pub(crate) fn operations(&self) -> u64 {
        let deletes: u64 = self.seen.acknowledged.lock().values().sum();
        self.seen.reads.load(Ordering::Relaxed) + 2 * deletes
    }

    /// As [`assert_kept`](Self::assert_kept), but reads may fail because the database was down.
    pub(crate) async fn assert_none_older(self) {
        self.seen.may_fail.store(true, Ordering::Relaxed);
        self.assert_kept().await;
    }

    /// Stops the workload, and asserts that it checked something, that no read returned an older value than is
    /// guaranteed, and that no read failed.
    pub(crate) async fn assert_kept(self) {
        self.seen.stop.store(true, Ordering::Relaxed);
        self.seen.keys.iter().for_each(|key| key.reads.close());
        let verified = self.verified();
        in_time("the last requests end", self.tasks.join_all()).await;
        let seen = &self.seen;
        let unsettled = seen.unsettled.load(Ordering::Relaxed);
        let told = format!(
            "{verified:?} histories, {} reads, {unsettled} unsettled, {:?}; acknowledged {:?}, refused {}",
            seen.reads.load(Ordering::Relaxed),
            seen.details.lock(),
            seen.acknowledged.lock(),
            seen.refused.load(Ordering::Relaxed)
        );
        show(&told);
        let wrong = seen.wrong.lock();
        assert!(
            wrong.is_empty(),
            "older than guaranteed: {wrong:#?}; {told}"
        );
        let heals = seen.heals.load(Ordering::Relaxed).max(1);
        assert!(unsettled <= UNSETTLED_MAX * heals, "{told}");
        let failed = seen.failed.lock();
        let may_fail = seen.may_fail.load(Ordering::Relaxed);
        assert!(
            may_fail || failed.is_empty(),
            "reads failed: {failed:#?}; {told}"
        );
    }
}

pub(crate) fn show(told: &str) {
    eprintln!("{told}");
}

impl Key {
    fn version(&self) -> u64 {
        self.acknowledged.load(Ordering::SeqCst)
    }

    /// From now on, no read may return a version older than this.
    fn promise(&self, version: u64) {
        self.exact.store(0, Ordering::SeqCst);
        self.acknowledged.store(version, Ordering::SeqCst);
        // Only reads from now on count.
        self.reads.forget_permits(usize::MAX);
    }

    /// Waits for enough reads of the acknowledged version, and returns whether at least one had no mark that excuses an
    /// old value. Returns `None` once the workload stops.
    async fn was_read(&self) -> Option<bool> {
        let reads = self.reads.acquire_many(READS_BETWEEN).await.ok()?;
        reads.forget();
        Some(self.exact.load(Ordering::SeqCst) > 0)
    }
}

impl Seen {
    fn stops(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }
}

fn note(list: &Mutex<Vec<String>>, what: String) {
    let mut list = list.lock();
    if list.len() < SHOWN {
        list.push(what);
    }
}

async fn write(
    seen: Arc<Seen>,
    session: Arc<Mutex<Session>>,
    key: usize,
    frontends: Vec<SocketAddr>,
) {
    let path = path(key);
    let mut next = (0..frontends.len()).cycle().skip(key);
    for version in 1_u64.. {
        session.lock().ask(&change(key, version));
        // An isolated frontend holds a delete. It stays open while the next frontend is tried.
        let (mut open, mut busy) = (FuturesUnordered::new(), BTreeSet::new());
        loop {
            if seen.stops() {
                return;
            }
            let frontend = next.next().expect("a cycle never ends");
            if busy.insert(frontend) {
                let (address, path, seen) = (frontends[frontend], &path, &*seen);
                open.push(async move {
                    if let Some(resp) = pipelined::address(seen, frontend, key) {
                        return (frontend, pipelined::delete(seen, resp, key, version).await);
                    }
                    let answer = ask(&mut None, address, "DELETE", path).await;
                    (frontend, answer.is_ok_and(|answer| answer.status == 204))
                });
            }
            let Ok(Some((frontend, is_acknowledged))) = timeout(HEDGE_AFTER, open.next()).await
            else {
                continue;
            };
            busy.remove(&frontend);
            if is_acknowledged {
                *seen.acknowledged.lock().entry(frontend).or_default() += 1;
                break;
            }
            seen.refused.fetch_add(1, Ordering::Relaxed);
        }
        seen.keys[key].promise(version);
        let Some(is_exact) = seen.keys[key].was_read().await else {
            return;
        };
        seen.verified[0].fetch_add(u64::from(is_exact), Ordering::Relaxed);
    }
}

/// Changes the rows of the reset group, and resets it until that is acknowledged.
async fn reset(seen: Arc<Seen>, session: Arc<Mutex<Session>>, operator: Operator) {
    for version in 1_u64.. {
        for key in KEYS..seen.keys.len() {
            session.lock().ask(&change(key, version));
        }
        loop {
            let operator = operator.clone();
            let is_reset = move || {
                let reset = operator.run(&["group", "reset", RESET_GROUP]);
                reset.expect("the executable was built").status.success()
            };
            if tokio::task::spawn_blocking(is_reset)
                .await
                .expect("it does not panic")
            {
                break;
            }
            seen.refused.fetch_add(1, Ordering::Relaxed);
            if seen.stops() {
                return;
            }
        }
        seen.keys[KEYS..]
            .iter()
            .for_each(|key| key.promise(version));
        for key in KEYS..seen.keys.len() {
            let Some(is_exact) = seen.keys[key].was_read().await else {
                return;
            };
            seen.verified[1].fetch_add(u64::from(is_exact), Ordering::Relaxed);
        }
    }
}

/// The statement that sets a row to this version.
fn change(key: usize, version: u64) -> String {
    format!("update rows set v = '{version}' where k = 'key-{key}' returning v;")
}

async fn read(seen: Arc<Seen>, (index, frontend): (usize, SocketAddr), first: usize) {
    let mut connection = None;
    for key in (0..seen.keys.len()).cycle().skip(first) {
        if seen.stops() {
            return;
        }
        let promised = seen.keys[key].version();
        let answer = match ask(&mut connection, frontend, "GET", &path(key)).await {
            Ok(answer) if answer.status == 200 => answer,
            Ok(answer) if index > 0 && answer.text().contains("ownership-unsettled") => {
                seen.unsettled.fetch_add(1, Ordering::Relaxed);
                continue;
            }
            other => {
                note(&seen.failed, format!("key-{key} at {frontend}: {other:?}"));
                connection = None;
                continue;
            }
        };
        seen.reads.fetch_add(1, Ordering::Relaxed);
        let detail = answer.cache_status().split_once("detail=");
        let detail = detail.map_or("", |(_, detail)| detail);
        let version: Option<u64> = answer.text().parse().ok();
        let is_excused = EXCUSED.contains(&detail);
        let known = &seen.keys[key];
        if known.version() == promised {
            known
                .exact
                .fetch_add(u64::from(!is_excused), Ordering::SeqCst);
            known.reads.add_permits(1);
        }
        if version.is_none_or(|version| version < promised) && !is_excused {
            let promised = format!("key-{key} at {frontend}: {promised} was promised");
            note(&seen.wrong, format!("{promised}: {answer:?}"));
        }
        let place = (index, detail.to_owned());
        *seen.details.lock().entry(place).or_default() += 1;
    }
}

fn path(key: usize) -> String {
    let group = if key < KEYS { "scores" } else { RESET_GROUP };
    format!("/v1/{group}/key-{key}")
}

async fn ask(
    connection: &mut Option<Connection>,
    frontend: SocketAddr,
    method: &str,
    path: &str,
) -> std::io::Result<Answer> {
    let exchange = async {
        let connection = match connection {
            Some(open) => open,
            None => connection.insert(Connection::open(frontend).await?),
        };
        connection.ask(method, path).await
    };
    in_time(&format!("{method} {path} at {frontend}"), exchange).await
}

/// A persistent `psql` session, so that a statement does not start a process.
struct Session {
    url: String,
    psql: Child,
    stdin: ChildStdin,
    stdout: BufReader<ChildStdout>,
}

impl Session {
    fn open(url: &str) -> Self {
        let mut psql = Command::new("psql")
            .args(["-XAtq", "-v", "ON_ERROR_STOP=1", url])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("psql is installed with PostgreSQL");
        let stdin = psql.stdin.take().expect("the stream is piped");
        let stdout = BufReader::new(psql.stdout.take().expect("the stream is piped"));
        Self {
            url: url.to_owned(),
            psql,
            stdin,
            stdout,
        }
    }

    /// Executes an idempotent statement that prints one line. Retries while the server is down.
    fn ask(&mut self, statement: &str) {
        for _ in 0..TRIES_MAX {
            let mut line = String::new();
            let is_asked = writeln!(self.stdin, "{statement}").is_ok();
            let bytes = self.stdout.read_line(&mut line);
            if is_asked && bytes.is_ok_and(|bytes| bytes > 0) {
                return;
            }
            pause(TRY_EVERY);
            *self = Self::open(&self.url);
        }
        panic!("psql: {statement}");
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        let _ended = self.psql.kill();
        let _reaped = self.psql.wait();
    }
}
