//! The soak test's clients, which compare every response with versions read from the primary.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt::Write;
use std::sync::Arc;
use std::time::Duration;

use anyhow::ensure;
use parking_lot::Mutex;
use tokio::sync::RwLock;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::reader::{Frontend, Outcome, Protocol, Reader};
use crate::follow::testbed::{ROWS, connect};
use crate::follow::workload::{UPDATE, draw_id};
use crate::testkit::wait::until;

const SAMPLE_INTERVAL: Duration = Duration::from_millis(250);
const RECONNECT_DELAY: Duration = Duration::from_millis(50);

/// Limits the writes of the clients that read their own.
const WRITE_PAUSE: Duration = Duration::from_millis(10);

/// The details that exempt a plain read from the staleness bound.
const MARKS: [&str; 4] = ["behind", "standby", "last-resort", "isolated"];

const TOKEN: &str =
    "select left(pg_walfile_name(l), 8) || ':' || l from pg_current_wal_insert_lsn() l";

/// Values that each kind of read must return. Statements need as many hits, and plain reads as many local ones.
const SERVED_MIN: u64 = 100;

/// The resolution of [`Clients::take_null_time`].
const NULL_INTERVAL: Duration = Duration::from_millis(100);

const KEPT_VIOLATIONS: usize = 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Mode {
    Plain,
    Now,
    Token,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Kind {
    mode: Mode,
    protocol: Protocol,
}

const KINDS: [Kind; 11] = [
    Kind::new(Mode::Plain, Protocol::Http),
    Kind::new(Mode::Plain, Protocol::Resp),
    Kind::new(Mode::Now, Protocol::Http),
    Kind::new(Mode::Now, Protocol::Resp),
    Kind::new(Mode::Now, Protocol::RespStrict),
    Kind::new(Mode::Token, Protocol::Http),
    Kind::new(Mode::Token, Protocol::Resp),
    Kind::new(Mode::Plain, Protocol::HttpStatement),
    Kind::new(Mode::Plain, Protocol::RespQuery),
    Kind::new(Mode::Now, Protocol::HttpStatement),
    Kind::new(Mode::Token, Protocol::RespQuery),
];

impl Kind {
    const fn new(mode: Mode, protocol: Protocol) -> Self {
        Self { mode, protocol }
    }

    fn clients(self) -> usize {
        if self.mode == Mode::Plain { 4 } else { 1 }
    }
}

#[derive(Default)]
struct Counts {
    served: u64,
    hits: u64,
    /// The hits that the near cache served.
    local: u64,
    marked: u64,
    null: u64,
    failed: u64,
    /// Older than required and marked, which the guarantee allows for plain reads.
    excused: u64,
    violations: u64,
}

pub(super) struct Clients {
    frontend: Frontend,
    /// The URL of the application's database. Each write holds the read lock until it has been read back.
    pub(super) primary: RwLock<String>,
    max_staleness: Duration,
    /// For each row, a version that was committed more than `max_staleness` ago.
    floors: Mutex<Vec<i64>>,
    counts: Mutex<BTreeMap<Kind, Counts>>,
    violations: Mutex<Vec<String>>,
    started_at: Instant,
    /// The intervals since `started_at` that had a null reply.
    null_intervals: Mutex<BTreeSet<u128>>,
}

impl Clients {
    /// The clients run, and reconnect after any error, until the tasks are dropped.
    pub(super) fn start(
        frontend: Frontend,
        primary: &str,
        max_staleness: Duration,
    ) -> (Arc<Self>, JoinSet<()>) {
        let clients = Arc::new(Self {
            frontend,
            primary: RwLock::new(primary.to_owned()),
            max_staleness,
            floors: Mutex::new(vec![0; ROWS]),
            counts: Mutex::default(),
            violations: Mutex::default(),
            started_at: Instant::now(),
            null_intervals: Mutex::default(),
        });
        let mut tasks = JoinSet::new();
        let sampler = Arc::clone(&clients);
        tasks.spawn(async move {
            let mut samples = VecDeque::new();
            while sampler.sample_primary(&mut samples).await.is_err() {
                sleep(RECONNECT_DELAY).await;
            }
        });
        let kinds = KINDS
            .into_iter()
            .flat_map(|kind| std::iter::repeat_n(kind, kind.clients()));
        for (seed, kind) in (0..).zip(kinds) {
            let clients = Arc::clone(&clients);
            tasks.spawn(async move {
                let mut random = fastrand::Rng::with_seed(seed);
                while let Err(error) = clients.run(kind, &mut random).await {
                    clients.check_failure(&error);
                    sleep(RECONNECT_DELAY).await;
                }
            });
        }
        (clients, tasks)
    }

    /// Reads that returned a value so far: those of table groups or those of statements, whichever are fewer.
    pub(super) fn reads(&self) -> u64 {
        let mut served = [0; 2];
        for (kind, counts) in self.counts.lock().iter() {
            served[usize::from(kind.protocol.is_statement())] += counts.served;
        }
        served[0].min(served[1])
    }

    /// Waits for this many [`reads`](Self::reads), as long as they progress.
    pub(super) async fn wait_for(&self, reads: u64) {
        while self.reads() < reads {
            let next = reads.min(self.reads() + 10_000);
            until("reads succeed", async || {
                (self.reads() >= next).then_some(()).ok_or(self.reads())
            })
            .await;
        }
    }

    /// For how long there were null replies since the last call. Their count would exaggerate an outage, because a
    /// null is faster than a load and the clients do not pause.
    pub(super) fn take_null_time(&self) -> Duration {
        let intervals = std::mem::take(&mut *self.null_intervals.lock());
        NULL_INTERVAL.mul_f64(intervals.len() as f64)
    }

    pub(super) fn violations(&self) -> Vec<String> {
        self.violations.lock().clone()
    }

    /// Describes the kinds of read that returned too few values for the run to count.
    pub(super) fn gaps(&self) -> Vec<String> {
        let counts = self.counts.lock();
        let gap = |kind: &Kind| {
            let (served, hits, local) = counts
                .get(kind)
                .map_or((0, 0, 0), |it| (it.served, it.hits, it.local));
            let is_rare = served < SERVED_MIN
                || (kind.mode == Mode::Plain && local < SERVED_MIN)
                || (kind.protocol.is_statement() && hits < SERVED_MIN);
            is_rare.then(|| {
                format!("{kind:?}: {served} values, {hits} hits, {local} from the near cache")
            })
        };
        KINDS.iter().filter_map(gap).collect()
    }

    pub(super) fn report(&self) -> String {
        let mut text = String::from(
            "\n| Read | Protocol | Served | Hits | Local hits | Marked | Null | Failed | Stale and marked | Violations |\n|---|---|---|---|---|---|---|---|---|---|\n",
        );
        for (Kind { mode, protocol }, it) in self.counts.lock().iter() {
            let _infallible = writeln!(
                text,
                "| {mode:?} | {protocol:?} | {} | {} | {} | {} | {} | {} | {} | {} |",
                it.served,
                it.hits,
                it.local,
                it.marked,
                it.null,
                it.failed,
                it.excused,
                it.violations
            );
        }
        let writes: i64 = self.floors.lock().iter().sum();
        format!("{text}\nWrites: {writes}.\n")
    }

    /// Raises the floors to each sample of the table once it is older than the bound.
    async fn sample_primary(
        &self,
        samples: &mut VecDeque<(Instant, Vec<i64>)>,
    ) -> anyhow::Result<()> {
        let url = self.primary.read().await.clone();
        let client = connect(&url).await?;
        let query = "select array_agg(version order by id) from accounts";
        loop {
            ensure!(*self.primary.read().await == url, "the database has moved");
            let versions = client.query_one(query, &[]).await?.get(0);
            samples.push_back((Instant::now(), versions));
            sleep(SAMPLE_INTERVAL).await;
            while let Some((_, versions)) =
                samples.pop_front_if(|(at, _)| at.elapsed() > self.max_staleness)
            {
                *self.floors.lock() = versions;
            }
        }
    }

    async fn run(&self, kind: Kind, random: &mut fastrand::Rng) -> anyhow::Result<()> {
        let mut reader = Reader::open(self.frontend, kind.protocol).await?;
        if kind.mode == Mode::Plain {
            loop {
                let id = draw_id(random);
                let floor = self.floors.lock()[id];
                let response = reader.read(id, None).await?;
                self.check(kind, id, floor, response);
            }
        }
        let url = self.primary.read().await.clone();
        let client = connect(&url).await?;
        loop {
            let current = self.primary.read().await;
            ensure!(*current == url, "the database has moved");
            let id = draw_id(random);
            let version = client.query_one(UPDATE, &[&(id as i64)]).await?.get(0);
            let after: String = match kind.mode {
                Mode::Token => client.query_one(TOKEN, &[]).await?.get(0),
                Mode::Plain | Mode::Now => "now".into(),
            };
            // The second read can be a hit.
            for _ in 0..2 {
                let response = reader.read(id, Some(&after)).await?;
                self.check(kind, id, version, response);
            }
            drop(current);
            sleep(WRITE_PAUSE).await;
        }
    }

    /// Counts an error from PostgreSQL as a violation, unless a shutdown of the server explains it.
    fn check_failure(&self, error: &anyhow::Error) {
        let error = error.downcast_ref::<tokio_postgres::Error>();
        let error = error.and_then(tokio_postgres::Error::as_db_error);
        if let Some(error) = error.filter(|error| !error.code().code().starts_with("57P")) {
            self.record_violation(format!("a statement of the application failed: {error}"));
        }
    }

    fn record_violation(&self, description: String) {
        let mut violations = self.violations.lock();
        if violations.len() < KEPT_VIOLATIONS {
            violations.push(description);
        }
    }

    fn check(&self, kind: Kind, id: usize, required: i64, outcome: Outcome) {
        let mut counts = self.counts.lock();
        let counts = counts.entry(kind).or_default();
        let response = match outcome {
            Outcome::Served(response) => response,
            Outcome::Null => {
                counts.null += 1;
                let interval = self.started_at.elapsed().as_millis() / NULL_INTERVAL.as_millis();
                self.null_intervals.lock().insert(interval);
                return;
            }
            Outcome::Unavailable => {
                counts.failed += 1;
                return;
            }
        };
        let status = &response.cache_status;
        let is_marked = MARKS.iter().any(|mark| status.contains(mark));
        counts.served += 1;
        counts.hits += u64::from(status.contains("; hit"));
        counts.local += u64::from(status.ends_with("detail=hot"));
        counts.marked += u64::from(is_marked);
        let version = response.body.parse::<i64>();
        match version {
            Ok(version) if version >= required => {}
            Ok(_) if is_marked && kind.mode == Mode::Plain => counts.excused += 1,
            _ => {
                counts.violations += 1;
                self.record_violation(format!(
                    "{kind:?} read of {id} needs version {required}: {response:?}"
                ));
            }
        }
    }
}
