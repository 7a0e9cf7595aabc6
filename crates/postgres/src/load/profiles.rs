//! What earlier loads have shown about a group's statements. No I/O.

use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_128;

use super::generic_plans::PlanCosts;
use super::listed::Columns;
use super::settings::SettingsCheck;
use super::unique_keys::UniqueKeys;
use gcache_sql::MAX_STATEMENTS;
use gcache_sql::matching::request::Request;
use gcache_types::ids::Generation;
use gcache_types::overload::slots::{FAST, Speed};

/// Beyond this many profiles, which include those of replaced statements, all are discarded.
const MAX_PROFILES: usize = 4 * MAX_STATEMENTS;

/// The limit of time zones per group. PostgreSQL keeps each in a session's memory.
const MAX_ZONES: usize = 512;

/// Beyond this many sizes of oversize results, all are discarded.
const MAX_OVERSIZE: usize = 1_024;

/// A result that is behind can shrink without getting a new key, so its size expires.
const OVERSIZE_LIFETIME: Duration = Duration::from_mins(1);

/// The number of a statement's recent forms, such as the pages of a list, that are remembered.
const MAX_FORMS: usize = 16;

/// The peak execution time loses one part in this many with each execution.
const PEAK_DECAY: u32 = 64;

/// How long one fast execution shows that the statement's speed depends on its arguments.
const SKEW_LIFETIME: Duration = Duration::from_mins(1);

/// What is known about one statement.
#[derive(Default)]
pub(super) struct Profile {
    pub(super) columns: Option<Arc<Columns>>,
    /// Whether it is a lookup by unique keys, and when that finding expires.
    pub(super) is_unique_lookup: Option<(bool, Instant)>,
    /// For any other statement: with lists of one element or without lists, and with other lists.
    plans: [PlanCosts; 2],
    /// The hashes of the SQL with the limits of recent loads, the latest first.
    forms: VecDeque<u64>,
    speed: Speed,
    /// When an execution was last fast.
    fast_at: Option<Instant>,
    /// The first lock timeout since the last success.
    pub(super) locked_since: Option<Instant>,
    /// The longest recent execution.
    pub(super) peak: Option<Duration>,
}

impl Profile {
    /// Slow arguments must not keep a statement's fast ones from running.
    pub(super) fn speed(&self, now: Instant) -> Speed {
        if self.fast_at.is_some_and(|at| now < at + SKEW_LIFETIME) {
            self.speed.min(Speed::Medium)
        } else {
            self.speed
        }
    }

    pub(super) fn plan_costs(&mut self, has_long_lists: bool) -> &mut PlanCosts {
        &mut self.plans[usize::from(has_long_lists)]
    }

    /// Remembers a form of the statement, and returns whether a recent load had it too.
    pub(super) fn repeats_form(&mut self, hash: u64) -> bool {
        let is_repeated = self.forms.contains(&hash);
        self.forms.retain(|it| *it != hash);
        self.forms.push_front(hash);
        self.forms.truncate(MAX_FORMS);
        is_repeated
    }

    pub(super) fn record_speed(&mut self, elapsed: Duration, now: Instant) {
        self.speed = self.speed.after(elapsed);
        if elapsed < FAST {
            self.fast_at = Some(now);
        }
    }

    pub(super) fn record_success(&mut self, elapsed: Duration) {
        self.locked_since = None;
        let decayed = self.peak.map(|peak| peak / PEAK_DECAY * (PEAK_DECAY - 1));
        self.peak = decayed.max(Some(elapsed));
    }
}

/// The profiles and oversize results of one generation.
#[derive(Default)]
pub(super) struct StatementCache {
    generation: Option<Generation>,
    /// By name and ID. A migration or an edit changes the ID.
    profiles: HashMap<(String, Option<u64>), Arc<Mutex<Profile>>>,
    /// By the hash of a result key: a lower bound of the result's size, and when it was measured.
    oversize: HashMap<u128, (u64, Instant)>,
    zones: HashSet<String>,
    pub(super) settings: Option<Arc<SettingsCheck>>,
    pub(super) unique_keys: Arc<UniqueKeys>,
}

impl StatementCache {
    /// Empties the cache unless it belongs to `generation`.
    pub(super) fn of(&mut self, generation: Generation) -> &mut Self {
        if self.generation != Some(generation) {
            *self = Self {
                generation: Some(generation),
                ..Self::default()
            };
        }
        self
    }

    /// Whether a read may use this time zone.
    pub(super) fn admits_zone(&self, zone: &str) -> bool {
        self.zones.len() < MAX_ZONES || self.zones.contains(zone)
    }

    /// Counts a time zone that PostgreSQL has accepted.
    pub(super) fn record_zone(&mut self, zone: &str) {
        self.zones.insert(zone.to_owned());
    }

    pub(super) fn profile(&mut self, read: &Request<'_>) -> Arc<Mutex<Profile>> {
        if self.profiles.len() >= MAX_PROFILES {
            self.profiles.clear();
        }
        let key = (read.name.to_owned(), read.id());
        Arc::clone(self.profiles.entry(key).or_default())
    }

    pub(super) fn record_oversize(&mut self, key: &[u8], bytes: u64, now: Instant) {
        if self.oversize.len() >= MAX_OVERSIZE {
            self.oversize.clear();
        }
        self.oversize.insert(xxh3_128(key), (bytes, now));
    }

    /// Whether the result of this key is known to have more than `limit` bytes.
    pub(super) fn exceeds(&self, key: &[u8], limit: u64, now: Instant) -> bool {
        let known = self.oversize.get(&xxh3_128(key));
        known.is_some_and(|(bytes, at)| *bytes > limit && now < *at + OVERSIZE_LIFETIME)
    }
}
