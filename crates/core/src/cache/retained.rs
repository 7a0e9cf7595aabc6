//! Lookups for groups with WAL invalidation: retained entries, background reloads, and loads from the primary.
//!
//! A gap in the change stream raises a group's generation, but may *retain* the entries of earlier generations. Such an
//! entry can have missed an invalidation. It keeps its generation through moves and copies, so every node recognizes
//! it.

use super::entry::{Entry, Phase, Retention};
use super::flight::Waiter;
use super::load_permit::LoadPermit;
use super::request::{Request, Role};
use super::{Cache, LookupResult};
use gcache_types::entry_key::EntryKind;
use gcache_types::hash::KeyHash;
use gcache_types::ids::Millis;

impl Cache {
    /// Opens a flight that reloads `entry`, which an owner's `request` has just found, while the entry is still served.
    ///
    /// Returns `None` if the entry has been replaced or is being loaded, or within `error_ttl` of a failed reload.
    pub fn revalidate(
        &self,
        request: &Request<'_>,
        retention: Retention,
        entry: &Entry,
    ) -> Option<LoadPermit> {
        // A reload would replace a standby's copy with an entry that expires after two seconds.
        if request.role != Role::Owner || entry.is_in_backoff(request.now) {
            return None;
        }
        let mut shard = self.shard(request.hash);
        let current = shard.peek((request.group, request.key, request.hash))?;
        if !current.is_same(entry) {
            return None;
        }
        self.refresh(&mut shard, request, retention)
    }

    /// Joins the key's open flight, unless it began before `not_before` or a limit of waiters is reached. Also returns
    /// when it began.
    pub fn join_reload(
        &self,
        request: &Request<'_>,
        not_before: Millis,
    ) -> Option<(Waiter, Millis)> {
        let mut shard = self.shard(request.hash);
        let flight = shard.flights.joinable(request);
        let flight = flight.filter(|flight| flight.started >= not_before)?;
        Some((flight.enter().ok()?, flight.started))
    }

    /// As [`get_or_join_with`](Self::get_or_join_with), but an expired entry is a miss, and no fallback. The result
    /// is [`LookupResult::Stale`] only during the backoff after a failed load, and must not be served.
    pub fn get_fresh_or_join(
        &self,
        request: &Request<'_>,
        kind: EntryKind,
        retention: Retention,
    ) -> LookupResult {
        let mut shard = self.shard(request.hash);
        let sampling = shard.stride.advance(request.now);
        let found = match shard.lookup(request, retention, &self.inner.budget) {
            Some((entry, Phase::Fresh)) => {
                (self.inner.subscriptions).record_access(&entry, request.hash, request.now);
                LookupResult::Fresh(entry)
            }
            Some((entry, _)) if entry.is_in_backoff(request.now) => LookupResult::Stale {
                entry,
                refresh: None,
            },
            _ => self.join(&mut shard, request, retention, None),
        };
        self.inner
            .demand
            .record_lookup(request, kind, &found, sampling);
        found
    }

    /// Joins or opens a last-resort flight whose query starts after `not_before`. Never returns a cached entry.
    pub fn join_started_after(&self, request: &Request<'_>, not_before: Millis) -> LookupResult {
        let request = Request {
            role: Role::LastResort,
            ..*request
        };
        let mut shard = self.shard(request.hash);
        if let Some(flight) = shard.flights.joinable(&request)
            && !flight.queries_after(not_before)
        {
            shard.flights.remove(&flight);
        }
        self.join(&mut shard, &request, Retention::NONE, None)
    }

    /// Whether the key is cached and frequently read. Does not record an access.
    pub fn is_frequently_used(&self, hash: KeyHash) -> bool {
        self.shard(hash).entries.is_frequently_used(hash)
    }

    /// Opens a flight without waiters, to reload a hot key right after its invalidation, before a read causes a cache
    /// miss. Returns `None` if the key has an entry or is being loaded.
    pub fn reload(&self, request: &Request<'_>) -> Option<LoadPermit> {
        let mut shard = self.shard(request.hash);
        let key = (request.group, request.key, request.hash);
        if shard.peek(key).is_some() {
            return None;
        }
        self.refresh(&mut shard, request, Retention::NONE)
    }
}
