//! Completes loads, with the stamps and lifetimes under which the cache stores their results.

use std::sync::Arc;

use super::{Loader, LoaderState, PendingLoad};
use crate::moves::Peek;
use gcache_core::cache::{Entry, Fallback, Fill, Freshness, LoadPermit, Loaded, Role, Stamps};
use gcache_core::topology::model::group::CacheGroup;
use gcache_core::topology::model::rules::MAX_TTL;
use gcache_postgres::Row;
use gcache_rpc::transfer::ReceivedEntry;
use gcache_sql::model::versions::Version;
use gcache_types::entry_key::EntryKind;
use gcache_types::ids::Millis;
use gcache_types::overload::queues::Class;

impl Loader {
    /// Stores a version from before a gap in the current generation.
    pub(crate) fn carry_version(&self, permit: LoadPermit, retained: &Entry) {
        if let Some(version) = Version::decode(retained.value()) {
            self.shared.finish_version(permit, version);
        }
    }
}

impl LoaderState {
    pub(super) fn finish_version(&self, permit: LoadPermit, version: Version) {
        let version = version.carried_to(permit.token().generation);
        let fill = self.fill(&permit, EntryKind::Version, permit.started());
        permit.finish(Loaded::Value(&version.encode()), &fill);
    }

    /// Completes a load with its row or error.
    pub(super) fn complete(
        &self,
        (group, class): (&CacheGroup, Class),
        mut pending: PendingLoad,
        row: &Row,
        started: Millis,
        fallback: Fallback,
    ) {
        self.metrics.record_flight((group, class), &pending, row);
        if pending.span.is_traced() {
            pending.record_in_span(group, row);
        }
        // Another node can load the key, so the error must not be cached.
        let fallback = if row.is_err() && self.is_on_other_database() {
            Fallback::Unverified
        } else {
            fallback
        };
        if fallback == Fallback::None {
            self.finish(pending, row, started);
        } else {
            let now = self.clock.now();
            pending.lead.finish_unstored(&loaded(row), now, fallback);
        }
    }

    pub(super) fn finish(&self, pending: PendingLoad, row: &Row, started: Millis) {
        let fill = self.fill(&pending.lead, pending.kind, started);
        pending.lead.finish(loaded(row), &fill);
    }

    /// Prepares a lookup on the previous owner, if the key's partition has just moved here.
    pub(super) fn peek(&self, permit: &LoadPermit) -> Option<Peek> {
        let moves = self
            .moves
            .as_ref()
            .filter(|_| permit.role() == Role::Owner)?;
        moves.peek(permit.hash(), permit.token().tenure)
    }

    pub(super) fn finish_peeked(&self, pending: PendingLoad, entry: &ReceivedEntry) {
        let permit = pending.lead;
        let fill = self.fill(&permit, pending.kind, permit.started());
        let parts = entry.parts(fill.now, permit.token().tenure);
        permit.finish_moved(&parts, &fill);
    }

    pub(super) fn finish_revalidated(&self, permit: LoadPermit, earlier: &Entry) {
        let fill = self.fill(&permit, EntryKind::Result, permit.started());
        permit.finish_revalidated(earlier, &fill);
    }

    /// Returns the current stamps and freshness settings, which determine whether the cache stores the result.
    fn fill(&self, permit: &LoadPermit, kind: EntryKind, started: Millis) -> Fill {
        let view = Arc::clone(&self.view.borrow());
        let (stamps, freshness) = match view.cache_group(permit.group()) {
            Some(group) => {
                let stamps = view.stamps_of(permit.hash().partition(), group);
                if kind == EntryKind::Version {
                    (stamps, VERSION)
                } else {
                    (stamps, Freshness::for_group(&group.definition))
                }
            }
            None => (Stamps::NOTHING, UNCACHED),
        };
        Fill {
            stamps,
            freshness,
            now: self.clock.now(),
            load_started: started,
            random: fastrand::u64(..),
        }
    }
}

fn loaded(row: &Row) -> Loaded<'_> {
    match row {
        Ok(Some(value)) => Loaded::Value(value),
        Ok(None) => Loaded::Absent,
        Err(error) => Loaded::Failed(error.clone()),
    }
}

/// Freshness for a group that was removed during a load: the result goes to the waiters and is not cached.
const UNCACHED: Freshness = Freshness {
    ttl_ms: 0,
    jitter: 0,
    stale_ms: 0,
    stale_if_error_ms: 0,
    negative_ttl_ms: 0,
    error_ttl_ms: 0,
    max_value_bytes: 0,
};

/// A version outlives its results, because they expire together with it.
const VERSION: Freshness = Freshness {
    ttl_ms: MAX_TTL.as_millis() as u32,
    jitter: 1 << 14,
    max_value_bytes: u64::MAX,
    ..UNCACHED
};
