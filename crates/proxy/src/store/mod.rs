//! Keeps the server's own replies to repeated reads, and serves each after one probe of the client's session. Pure.
//!
//! docs/internals/store.md has the argument for why a hit equals an execution.

mod bounded;
mod choice;
mod columns;
pub mod freshness;
mod key;
mod machine;
mod outlook;
mod payoff;
mod probe;
mod profile;
mod reason;
mod recording;
pub(crate) mod report;
mod shapes;
mod syntax;

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use parking_lot::Mutex;

use self::bounded::Bounded;
pub(crate) use self::choice::Precedent;
use self::freshness::{Freshness, Moment};
pub(crate) use self::machine::{Event, Machine, Step};
use self::outlook::Outlooks;
use self::payoff::{Debt, ProbeTimes, Sightings};
use self::recording::{Budget, Entry};
use self::shapes::Shapes;
use gcache_core::changes::feed::{Origin, Update};

/// The feed, as far as it has come.
#[derive(Default)]
struct Feed {
    freshness: Freshness,
    origin: Arc<Origin>,
    /// The time of [`Freshness::catalog_changed`].
    catalog_changed_at: Duration,
}

/// What all connections of a proxy share.
pub(crate) struct Store {
    /// Keeps clients from choosing texts with the same hash.
    seed: u64,
    entries: Bounded<Entry>,
    recordings: Arc<Budget>,
    shapes: Shapes,
    sightings: Sightings,
    outlooks: Outlooks,
    probe_times: ProbeTimes,
    feed: Mutex<Feed>,
    /// For the probes that the feed has not covered in time.
    lag_debt: Mutex<Debt>,
    /// The feed's moment, or 0 while it is interrupted. With it, a read that does not repeat takes no lock of the feed.
    moment: AtomicU64,
}

impl Store {
    pub(crate) fn new(max_bytes: usize, seed: u64) -> Self {
        Self {
            seed,
            entries: Bounded::new(max_bytes),
            recordings: Arc::new(Budget::new(max_bytes / 4)),
            shapes: Shapes::default(),
            sightings: Sightings::default(),
            outlooks: Outlooks::default(),
            probe_times: ProbeTimes::default(),
            feed: Mutex::default(),
            lag_debt: Mutex::default(),
            moment: AtomicU64::new(0),
        }
    }

    /// Takes the feed's next update, and returns the new moment.
    pub(crate) fn apply(&self, update: Update, now: Duration) -> Moment {
        let feed = &mut *self.feed.lock();
        feed.freshness.apply(&update);
        let moment = feed.freshness.now();
        if feed.freshness.catalog_changed() == moment {
            feed.catalog_changed_at = now;
        }
        if let Some(origin) = update.origin {
            feed.origin = Arc::new(origin);
        }
        self.moment.store(moment, Relaxed);
        moment
    }

    /// Saves the probes until the next update. No result depends on it.
    pub(crate) fn suspend(&self) {
        self.moment.store(0, Relaxed);
    }

    pub(crate) fn is_following(&self) -> bool {
        self.moment.load(Relaxed) > 0
    }

    /// Whether gcache is known to learn of each migration at its commit.
    pub(crate) fn is_guarded(&self) -> bool {
        self.is_following() && self.feed.lock().freshness.is_guarded()
    }

    /// Whether a probe has run lately, so that the next may need the latest commits.
    pub(crate) fn is_in_use(&self, now: Duration) -> bool {
        self.probe_times.is_recent(now)
    }

    pub(crate) fn bytes(&self) -> usize {
        self.entries.bytes()
    }
}
