//! The clients of the followed groups, which compare every response with versions read from the primary.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use anyhow::ensure;
use parking_lot::Mutex;
use tokio::sync::RwLock;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::super::client::Frontend;
use super::super::report::{self, Report, Violation};
use super::reader::{Outcome, Protocol, Reader};
use super::{MAX_STALENESS, ROWS, connect};
use crate::harness::followed::TOKEN_SQL;
use crate::testkit::wait::until;

const SAMPLE_INTERVAL: Duration = Duration::from_millis(250);
const RECONNECT_DELAY: Duration = Duration::from_millis(50);

/// The pause of a client between two writes, or two plain reads.
const PAUSE: Duration = Duration::from_millis(10);

/// Clients that only write, so that rows also change while the others wait for gcache.
const WRITERS: usize = 4;

/// Half of all operations go to this many rows, where reads race with writes. The other rows change so rarely that a
/// lost invalidation is not hidden by the next one.
const HOT_ROWS: usize = 100;

const UPDATE: &str = "update accounts set version = version + 1 where id = $1 returning version";

/// The details that exempt a plain read from the staleness bound.
const MARKS: [&str; 4] = ["behind", "standby", "last-resort", "isolated"];

/// Values that each kind of read must return. Statements need as many hits, and plain reads as many local ones.
const SERVED_MIN: u64 = 100;

/// The reads of table groups, and those of statements, that show a recovery.
const RECOVERY_READS: u64 = 1_000;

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

#[derive(Debug, Default)]
struct Counts {
    served: u64,
    hits: u64,
    /// The hits that the near cache served.
    local: u64,
    unavailable: u64,
    /// Older than required and marked, which the guarantee allows for plain reads.
    excused: u64,
}

pub(super) struct Clients {
    frontend: Frontend,
    /// The URL of the application's database. Each write holds the read lock until it has been read back.
    pub(super) primary: RwLock<String>,
    /// For each row, a version that was committed more than `max_staleness` ago.
    floors: Mutex<Vec<i64>>,
    counts: Mutex<BTreeMap<Kind, Counts>>,
    pub(super) report: Report,
}

impl Clients {
    /// The clients run, and reconnect after any error, until the tasks are dropped.
    pub(super) fn start(frontend: Frontend, primary: &str) -> (Arc<Self>, JoinSet<()>) {
        let clients = Arc::new(Self {
            frontend,
            primary: RwLock::new(primary.to_owned()),
            floors: Mutex::new(vec![0; ROWS]),
            counts: Mutex::default(),
            report: Report::new(),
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
            .flat_map(|kind| std::iter::repeat_n(Some(kind), kind.clients()))
            .chain([None; WRITERS]);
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
    fn reads(&self) -> u64 {
        let mut served = [0; 2];
        for (kind, counts) in self.counts.lock().iter() {
            served[usize::from(kind.protocol.is_statement())] += counts.served;
        }
        served[0].min(served[1])
    }

    /// Waits until table groups and statements have served further reads.
    pub(super) async fn await_recovery(&self) {
        let wanted = self.reads() + RECOVERY_READS;
        until("reads succeed", async || {
            (self.reads() >= wanted).then_some(()).ok_or(self.reads())
        })
        .await;
    }

    /// Logs the counts, and reports the kinds of read that returned too few values for the run to count.
    pub(super) fn check_coverage(&self) {
        let mut counts = self.counts.lock();
        for kind in KINDS {
            let counts = counts.entry(kind).or_default();
            let line = format!("{kind:?}: {counts:?}");
            self.report.log(&line);
            if counts.served < SERVED_MIN
                || (kind.mode == Mode::Plain && counts.local < SERVED_MIN)
                || (kind.protocol.is_statement() && counts.hits < SERVED_MIN)
            {
                self.violation(report::Kind::Coverage, line);
            }
        }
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
                samples.pop_front_if(|(at, _)| at.elapsed() > MAX_STALENESS)
            {
                *self.floors.lock() = versions;
            }
        }
    }

    /// Runs one client. Without a `kind`, it only writes.
    async fn run(&self, kind: Option<Kind>, random: &mut fastrand::Rng) -> anyhow::Result<()> {
        let mut reading = match kind {
            Some(kind) => Some((kind, Reader::open(self.frontend, kind.protocol).await?)),
            None => None,
        };
        if let Some((kind, reader)) = &mut reading
            && kind.mode == Mode::Plain
        {
            loop {
                let id = draw_id(random);
                let floor = self.floors.lock()[id];
                let response = reader.read(id, None).await?;
                self.check(*kind, id, floor, response);
                sleep(PAUSE).await;
            }
        }
        let url = self.primary.read().await.clone();
        let client = connect(&url).await?;
        let update = client.prepare(UPDATE).await?;
        loop {
            let current = self.primary.read().await;
            ensure!(*current == url, "the database has moved");
            let id = draw_id(random);
            let version = client.query_one(&update, &[&(id as i64)]).await?.get(0);
            if let Some((kind, reader)) = &mut reading {
                let after: String = match kind.mode {
                    Mode::Token => client.query_one(TOKEN_SQL, &[]).await?.get(0),
                    Mode::Plain | Mode::Now => "now".into(),
                };
                // The second read can be a hit.
                for _ in 0..2 {
                    let response = reader.read(id, Some(&after)).await?;
                    self.check(*kind, id, version, response);
                }
            }
            drop(current);
            sleep(PAUSE).await;
        }
    }

    /// Counts an error from PostgreSQL as a violation, unless a shutdown of the server explains it.
    fn check_failure(&self, error: &anyhow::Error) {
        let error = error.downcast_ref::<tokio_postgres::Error>();
        let error = error.and_then(tokio_postgres::Error::as_db_error);
        if let Some(error) = error.filter(|error| !error.code().code().starts_with("57P")) {
            self.violation(report::Kind::FailedWrite, error.to_string());
        }
    }

    fn violation(&self, kind: report::Kind, message: String) {
        let violation = Violation::new(kind, message);
        self.report.violation("client", violation);
    }

    fn check(&self, kind: Kind, id: usize, required: i64, outcome: Outcome) {
        let mut counts = self.counts.lock();
        let counts = counts.entry(kind).or_default();
        let Outcome::Served(response) = outcome else {
            counts.unavailable += 1;
            return;
        };
        let status = &response.cache_status;
        let is_marked = MARKS.iter().any(|mark| status.contains(mark));
        counts.served += 1;
        counts.hits += u64::from(status.contains("; hit"));
        counts.local += u64::from(status.ends_with("detail=hot"));
        let message = || format!("{kind:?} read of {id} needs version {required}: {response:?}");
        match response.body.parse::<i64>() {
            Ok(version) if version >= required => {}
            Ok(_) if is_marked && kind.mode == Mode::Plain => counts.excused += 1,
            Ok(_) => self.violation(report::Kind::StaleAfterCommit, message()),
            Err(_) => self.violation(report::Kind::BadResponse, message()),
        }
    }
}

fn draw_id(random: &mut fastrand::Rng) -> usize {
    let rows = if random.bool() { HOT_ROWS } else { ROWS };
    random.usize(..rows)
}
