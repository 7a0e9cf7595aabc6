//! What all connections know about each repeated read. Pure.
//!
//! A connection looks a shape up once, and then keeps it. After that, it takes only the shape's own lock.

use std::collections::HashMap;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use foldhash::fast::RandomState;
use parking_lot::Mutex;
use xxhash_rust::xxh3::xxh3_64;

use super::admission::Admission;
use super::analysis::Analysis;
use super::ledger::Ledger;
use super::reason::Reason;
use super::text::{Mask, Text};

const SHARDS: usize = 16;

/// The estimated memory of all shapes. Further reads are relayed.
const MAX_BYTES: usize = 128 << 20;

/// A full shard drops the shapes that no connection has, at most this often.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

/// How long the catalog's verdict on a shape is used.
const ADMITTED_FOR: Duration = Duration::from_mins(5);
const REFUSED_FOR: Duration = Duration::from_mins(1);

const ADMISSION_TIME: Duration = Duration::from_secs(1);

/// The pause after a shape's third failure. It doubles with each further one, up to the limit.
const FIRST_PAUSE: Duration = Duration::from_millis(500);
const MAX_PAUSE: Duration = Duration::from_mins(10);

/// Times by the hash of a key. A collision only makes the proxy prepare less, or again.
struct Stamps(Box<[AtomicU64]>);

impl Default for Stamps {
    fn default() -> Self {
        Self((0..4096).map(|_| AtomicU64::new(0)).collect())
    }
}

impl Stamps {
    fn of(&self, key: u64) -> &AtomicU64 {
        &self.0[key as usize % self.0.len()]
    }

    fn get(&self, key: u64) -> Duration {
        Duration::from_nanos(self.of(key).load(Relaxed))
    }

    fn raise(&self, key: u64, time: Duration) {
        self.of(key).fetch_max(time.as_nanos() as u64, Relaxed);
    }
}

/// Lets each login cause `BURST` events at once, and then one in `SECONDS`.
#[derive(Default)]
pub(super) struct Quota<const BURST: u64, const SECONDS: u64>(Stamps);

impl<const BURST: u64, const SECONDS: u64> Quota<BURST, SECONDS> {
    pub(super) fn spend(&self, login: u64, now: Duration) {
        (self.0).raise(
            login,
            self.0.get(login).max(now) + Duration::from_secs(SECONDS),
        );
    }

    pub(super) fn is_spent(&self, login: u64, now: Duration) -> bool {
        self.0.get(login) > now + Duration::from_secs(BURST * SECONDS)
    }
}

#[derive(Default)]
struct Shard {
    shapes: HashMap<u128, Arc<Shape>, RandomState>,
    bytes: usize,
    next_sweep: Duration,
}

/// The shapes of one proxy.
#[derive(Default)]
pub(crate) struct Shapes {
    /// Seeds the hashes that stand for texts.
    pub(super) hasher: RandomState,
    shards: [Mutex<Shard>; SHARDS],
    /// By login: when a guard has last failed.
    changes: Stamps,
    /// Each failed request is an error in the server's log.
    pub(super) failures: Quota<30, 60>,
    /// The sessions that have ended before their prepared statements have paid.
    pub(super) short_sessions: Quota<100, 1>,
}

/// The reads of one [scope](super::scope) that differ only in their literals and comments.
pub(super) struct Shape {
    /// Without literals.
    pub(super) sql: String,
    bytes: usize,
    pub(super) analysis: OnceLock<Result<Analysis, Reason>>,
    pub(super) state: Mutex<State>,
}

#[derive(Default)]
pub(super) struct State {
    /// The hashes of the first literals, and which have had another value since.
    first_values: Vec<u64>,
    pub(super) varied: Mask,
    /// The catalog's verdict or a pause, and its end.
    verdict: Option<(Result<Arc<Admission>, Reason>, Duration)>,
    /// Until then, other connections leave the catalog query to the one that has sent it.
    admitting_until: Duration,
    recent_failures: u32,
    failed_at: Duration,
    pub(super) ledger: Ledger,
    pub(super) executions: u64,
    /// Why the last execution was relayed, apart from samples.
    pub(super) reason: Option<Reason>,
}

impl Shape {
    /// `None` before its analysis, or if that has refused it.
    pub(super) fn analysis(&self) -> Option<&Analysis> {
        self.analysis.get()?.as_ref().ok()
    }
}

impl State {
    pub(super) fn note_values(&mut self, text: &Text<'_>) {
        let hashes = text.literals.iter().map(|it| xxh3_64(it.text.as_bytes()));
        if self.first_values.is_empty() {
            return self.first_values.extend(hashes);
        }
        for (index, (hash, first)) in hashes.zip(&self.first_values).enumerate() {
            self.varied |= Mask::from(hash != *first) << index;
        }
    }

    /// `None` if the catalog must be asked.
    pub(super) fn admission(
        &self,
        last_change: Duration,
        now: Duration,
    ) -> Result<Option<Arc<Admission>>, Reason> {
        match &self.verdict {
            Some((verdict, until)) if now < *until => {
                Ok(Some(verdict.clone()?).filter(|it| last_change <= it.at))
            }
            _ => Ok(None),
        }
    }

    /// False while another connection is asking the catalog.
    pub(super) fn starts_admission(&mut self, now: Duration) -> bool {
        let is_free = now >= self.admitting_until;
        if is_free {
            self.admitting_until = now + ADMISSION_TIME;
        }
        is_free
    }

    pub(super) fn set_verdict(&mut self, verdict: Result<Arc<Admission>, Reason>, now: Duration) {
        let until = now
            + if verdict.is_ok() {
                ADMITTED_FOR
            } else {
                REFUSED_FOR
            };
        (self.verdict, self.admitting_until) = (Some((verdict, until)), now);
    }

    pub(super) fn pause(&mut self, reason: Reason, until: Duration) {
        (self.verdict, self.reason) = (Some((Err(reason), until)), Some(reason));
    }

    pub(super) fn note_failure(&mut self, now: Duration) {
        let is_recent = self.recent_failures > 0 && now < self.failed_at + 2 * MAX_PAUSE;
        self.recent_failures = if is_recent {
            self.recent_failures + 1
        } else {
            1
        };
        (self.failed_at, self.admitting_until) = (now, now);
        self.reason = Some(Reason::Failure);
        if let Some(doublings) = self.recent_failures.checked_sub(3) {
            let pause = (FIRST_PAUSE * (1 << doublings.min(16))).min(MAX_PAUSE);
            self.pause(Reason::Failure, now + pause);
        }
    }
}

impl Shapes {
    /// `None` at the limit.
    pub(super) fn get_or_add(
        &self,
        key: u128,
        text: &Text<'_>,
        now: Duration,
    ) -> Option<Arc<Shape>> {
        let shard = &mut *self.shards[key as usize % SHARDS].lock();
        if let Some(shape) = shard.shapes.get(&key) {
            return Some(Arc::clone(shape));
        }
        // The text, its names and its guards.
        let bytes = (4 << 10) + 4 * text.skeleton.len();
        let has_room = |shard: &Shard| shard.bytes + bytes <= MAX_BYTES / SHARDS;
        if !has_room(shard) && now >= shard.next_sweep {
            shard.shapes.retain(|_, it| Arc::strong_count(it) > 1);
            shard.bytes = shard.shapes.values().map(|it| it.bytes).sum();
            shard.next_sweep = now + SWEEP_INTERVAL;
        }
        let shape = has_room(shard).then(|| Shape {
            sql: text.masked(),
            bytes,
            analysis: OnceLock::new(),
            state: Mutex::default(),
        })?;
        shard.bytes += bytes;
        Some(Arc::clone(
            shard.shapes.entry(key).or_insert(Arc::new(shape)),
        ))
    }

    pub(super) fn all(&self) -> Vec<Arc<Shape>> {
        let of = |shard: &Mutex<Shard>| Vec::from_iter(shard.lock().shapes.values().cloned());
        self.shards.iter().flat_map(of).collect()
    }

    pub(super) fn last_change(&self, login: u64) -> Duration {
        self.changes.get(login)
    }

    /// Makes every connection of this login prepare its statements again, so that they need not fail as well.
    pub(super) fn note_change(&self, login: u64, now: Duration) {
        self.changes.raise(login, now);
    }
}
