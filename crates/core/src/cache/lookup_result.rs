//! The result type of a cache lookup.

use super::entry::Entry;
use super::flight::Waiter;
use super::load_permit::LoadPermit;
use super::request::WaiterLimit;

/// The result of [`Cache::get_or_join`](super::Cache::get_or_join).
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
