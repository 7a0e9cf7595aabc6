//! The cache engine of a node: entries under a memory budget, and one load per missing key.
//!
//! Pure: it performs no I/O, reads no clock and starts no task. Callers pass the time and run the loads.
//! `node::request` performs lookups, `node::moves` imports and exports entries, and `node::maintenance` closes the
//! flights of lost partitions.
//!
//! A caller handles a read as follows:
//! ```text
//! match cache.get_or_join(&request) {
//!     Fresh(entry)                    => respond
//!     Stale { entry, refresh }        => respond; if refresh: spawn the load with it
//!     Lead { lead, wait, fallback }   => spawn the load with lead; await wait, with a deadline
//!     Wait { wait, fallback }         => await wait, with a deadline
//!     Refused { reason, fallback }    => respond with the fallback, or 503
//! }
//! the load's task: query the origin, take a new view, lead.finish(loaded, &fill)
//! ```
//!
//! The methods of [`Cache`] are split across submodules by topic (`store`, `invalidate`, `subscriptions`, `incoming`,
//! `demand`, `explain`, `memory_share`).
//!
//! Locking: each of the 256 shards has one lock for both entries and flights. It is held for one operation and never
//! across an await. Under it, only the locks of the waiter counts, subscriptions, feeds, incoming transfers, group
//! accounts and workload samples are taken. Other shards are locked only with `try_lock`, so shards cannot deadlock.

mod accounts;
mod budget;
mod compact;
mod demand;
mod entries;
mod entry;
mod explain;
mod feed;
mod flight;
mod freshness;
mod incoming;
mod invalidate;
mod load;
mod load_permit;
mod memory_share;
mod prefetch;
mod request;
mod retained;
mod scan;
mod shard;
mod shared_metadata;
mod stats;
mod store;
mod subscriptions;
#[cfg(test)]
mod tests;
mod waiters;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize};

use parking_lot::{Mutex, MutexGuard, RwLock};

pub use self::accounts::REMOVAL_CAUSES;
pub use self::demand::SizeRatios;
pub use self::demand::{Estimate, HOTTEST, SIZES};
pub use self::entries::History;
pub use self::entry::{Entry, EntryParts, Phase};
pub use self::entry::{LIFETIME_MAX_MS, Retention};
pub use self::explain::StampValidity;
pub use self::feed::{AckStatus, FeedEndReason, Invalidation, InvalidationKind};
pub use self::feed::{Batch, FEED_VOIDS_MAX, Feed, Item, Receipt, Usage};
pub use self::flight::CompletedLoad;
pub use self::flight::LoadOutcome;
pub use self::flight::Waiter;
pub use self::freshness::{Fill, Freshness};
pub use self::incoming::StreamId;
pub use self::invalidate::{InvalidationResult, SweepCursor};
pub use self::load::Fallback;
pub use self::load::{LoadError, LoadErrorKind, Loaded};
pub use self::load_permit::LoadPermit;
pub use self::prefetch::{PREFETCH_KEYS, Probe};
pub use self::request::{Limits, Request, Role, WaiterLimit};
pub use self::scan::Scan;
pub use self::shared_metadata::Kind;
pub use self::stats::AGES_MS;
pub(crate) use self::stats::Stats;
pub use self::subscriptions::ExportProgress;
pub use self::subscriptions::PartitionSet;

use self::budget::Budget;
use self::demand::Demand;
use self::entries::{HitRates, IndexHint};
use self::flight::Flight;
use self::incoming::Incoming;
use self::shard::Shard;
use self::subscriptions::Subscriptions;
use self::waiters::Waiters;
pub use crate::topology::view::Stamps;
use gcache_types::entry_key::EntryKind;
use gcache_types::hash::{KeyHash, SHARDS};
use gcache_types::ids::GroupId;

/// A node's cache. Cloning shares it; every method may be called from any thread.
#[derive(Clone)]
pub struct Cache {
    inner: Arc<Inner>,
}

struct Inner {
    shards: Box<[Mutex<Shard>]>,
    /// Indexed by shard number.
    index_hints: Box<[IndexHint; SHARDS]>,
    budget: Budget,
    waiters: Arc<Waiters>,
    /// Feeds to other members, with the partitions that they cover.
    subscriptions: Subscriptions,
    /// Expected transfers and copy streams.
    incoming: Incoming,
    /// Workload samples.
    demand: Demand,
    /// Round-robin cursor for cross-shard eviction.
    next_eviction_shard: AtomicUsize,
    /// The groups with LRU eviction. The flag avoids the lock when there are none.
    lru_groups: RwLock<Vec<GroupId>>,
    has_lru_groups: AtomicBool,
}

/// The result of [`Cache::get_or_join`].
#[derive(Debug)]
#[must_use = "dropping a load permit fails the load for all waiters"]
pub enum LookupResult {
    /// A value, negative entry or cached error within its TTL.
    Fresh(Entry),
    /// A servable value past its TTL: within `stale`, or within `stale_if_error` during the backoff after an origin
    /// failure. [`Entry::phase`] distinguishes the two.
    Stale {
        /// The entry to serve.
        entry: Entry,
        /// Returned to one caller only, which must run the refresh. Later callers join it only if the entry stops being
        /// servable.
        refresh: Option<LoadPermit>,
    },
    /// A miss that this caller must load: spawn the load with `lead`, then await `wait` like any other waiter.
    Lead {
        /// To be finished by a separate task, so that cancelling this caller does not cancel the load.
        lead: LoadPermit,
        /// This caller's waiter slot.
        wait: Waiter,
        /// Servable if the load fails, subject to [`Entry::serves_on_error`].
        fallback: Option<Entry>,
    },
    /// A miss for which a load is already in progress.
    Wait {
        /// This caller's waiter slot.
        wait: Waiter,
        /// Servable if the load fails, subject to [`Entry::serves_on_error`].
        fallback: Option<Entry>,
    },
    /// A miss with too many waiters already.
    Refused {
        /// The limit that was reached.
        reason: WaiterLimit,
        /// Servable instead, subject to [`Entry::serves_on_error`].
        fallback: Option<Entry>,
    },
}

impl Cache {
    /// Creates an empty cache.
    #[must_use]
    pub fn new(limits: Limits) -> Self {
        let hit_rates = Arc::new(HitRates::default());
        let shards = (0..SHARDS)
            .map(|number| Mutex::new(Shard::new(number, Arc::clone(&hit_rates))))
            .collect();
        let waiters = Waiters::new(&limits);
        Self {
            inner: Arc::new(Inner {
                shards,
                index_hints: Box::new(std::array::from_fn(|_| IndexHint::default())),
                budget: Budget::new(limits.memory_bytes),
                waiters: Arc::new(waiters),
                subscriptions: Subscriptions::default(),
                incoming: Incoming::default(),
                demand: Demand::new(limits.memory_bytes),
                next_eviction_shard: AtomicUsize::new(0),
                lru_groups: RwLock::default(),
                has_lru_groups: AtomicBool::new(false),
            }),
        }
    }

    /// Returns a servable entry, or joins or opens the key's flight.
    ///
    /// The lookup and the join are atomic, as are storing a result and closing its flight. A `LoadPermit` therefore
    /// guarantees that no other flight for the key is open or has completed since the lookup, and the loader need not
    /// check the cache again.
    #[inline]
    pub fn get_or_join(&self, request: &Request<'_>) -> LookupResult {
        self.get_or_join_with(request, EntryKind::Row, Retention::NONE)
    }

    /// As [`get_or_join`](Self::get_or_join). A retained entry is [`LookupResult::Fresh`] with a generation below the
    /// request's.
    #[inline(always)]
    pub fn get_or_join_with(
        &self,
        request: &Request<'_>,
        kind: EntryKind,
        retention: Retention,
    ) -> LookupResult {
        let mut shard = self.shard(request.hash);
        let sampling = shard.stride.advance(request.now);
        let found = self.find(&mut shard, request, retention);
        self.inner
            .demand
            .record_lookup(request, kind, &found, sampling);
        found
    }

    /// Fast path of [`get_or_join`](Self::get_or_join) for an owner: returns a fresh value of at most `max_bytes`.
    /// Otherwise changes no counter or entry, so the caller can fall back to `get_or_join`.
    #[inline(always)]
    pub fn get_fresh_value(
        &self,
        request: &Request<'_>,
        kind: EntryKind,
        probe: Probe,
        max_bytes: usize,
    ) -> Option<Entry> {
        debug_assert_eq!(request.role, Role::Owner);
        let mut shard = self.shard(request.hash);
        let entry = shard.fresh_value(request, probe.slot, max_bytes)?;
        self.inner
            .subscriptions
            .record_access(&entry, request.hash, request.now);
        let sampling = shard.stride.advance(request.now);
        self.inner
            .demand
            .record_hit(request, kind, &entry, sampling);
        Some(entry)
    }

    #[inline(always)]
    fn find(&self, shard: &mut Shard, request: &Request<'_>, retention: Retention) -> LookupResult {
        let fallback = match shard.lookup(request, retention, &self.inner.budget) {
            Some((entry, Phase::Fresh)) => {
                self.inner
                    .subscriptions
                    .record_access(&entry, request.hash, request.now);
                return LookupResult::Fresh(entry);
            }
            // The origin failed recently, so do not retry until `error_ttl` has passed.
            Some((entry, _)) if entry.is_in_backoff(request.now) => {
                return LookupResult::Stale {
                    entry,
                    refresh: None,
                };
            }
            Some((entry, Phase::Stale)) => {
                let refresh = self.refresh(shard, request, retention);
                return LookupResult::Stale { entry, refresh };
            }
            Some((entry, _)) => Some(entry),
            None => None,
        };
        self.join(shard, request, retention, fallback)
    }

    /// Returns a fresh entry without starting a load. Used by isolated nodes; for diagnostics, use
    /// [`peek`](Self::peek).
    #[must_use]
    pub fn get(&self, request: &Request<'_>, retention: Retention) -> Option<Entry> {
        let mut shard = self.shard(request.hash);
        match shard.lookup(request, retention, &self.inner.budget) {
            Some((entry, Phase::Fresh)) => Some(entry),
            _ => None,
        }
    }

    /// Returns current statistics. Locks every shard in turn, so avoid it on the request path.
    #[must_use]
    pub fn stats(&self) -> Stats {
        let mut stats = Stats::default();
        for shard in &self.inner.shards {
            shard.lock().add_to(&mut stats);
        }
        for (group, waiters) in self.inner.waiters.snapshot() {
            stats.waiters += waiters as u64;
            stats.groups.entry(group).or_default().waiters = waiters as u64;
        }
        stats
    }

    /// Opens a refresh flight unless one is already in progress.
    fn refresh(
        &self,
        shard: &mut Shard,
        request: &Request<'_>,
        retention: Retention,
    ) -> Option<LoadPermit> {
        if shard.flights.joinable(request).is_some() {
            return None;
        }
        let flight = Flight::new(request, retention, &self.inner.waiters);
        shard.flights.add(&flight);
        Some(LoadPermit::new(self.clone(), flight))
    }

    fn join(
        &self,
        shard: &mut Shard,
        request: &Request<'_>,
        retention: Retention,
        fallback: Option<Entry>,
    ) -> LookupResult {
        if let Some(flight) = shard.flights.joinable(request) {
            return match flight.enter() {
                Ok(wait) => LookupResult::Wait { wait, fallback },
                Err(reason) => LookupResult::Refused { reason, fallback },
            };
        }
        let flight = Flight::new(request, retention, &self.inner.waiters);
        match flight.enter() {
            Ok(wait) => {
                shard.flights.add(&flight);
                let lead = LoadPermit::new(self.clone(), flight);
                LookupResult::Lead {
                    lead,
                    wait,
                    fallback,
                }
            }
            Err(reason) => LookupResult::Refused { reason, fallback },
        }
    }

    #[inline]
    fn shard(&self, hash: KeyHash) -> MutexGuard<'_, Shard> {
        self.inner.shards[hash.shard()].lock()
    }

    /// Recomputes all accounting from the entries and panics on a mismatch.
    #[cfg(test)]
    fn check(&self) {
        self.inner
            .shards
            .iter()
            .for_each(|shard| shard.lock().check());
        let stats = self.stats();
        assert_eq!(
            stats.bytes,
            self.inner.budget.used(),
            "budget usage equals the sum of the shards"
        );
        assert!(stats.bytes <= self.inner.budget.limit(), "over budget");
    }
}

impl std::fmt::Debug for Cache {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Cache")
            .field("bytes", &self.inner.budget.used())
            .finish_non_exhaustive()
    }
}
