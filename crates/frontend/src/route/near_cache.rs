//! Serves reads from the near cache, and requests fills from owners.

use super::{Routed, Router};
use crate::payoff::Advice;
use crate::route::ReadMode;
use gcache_core::near_cache::{Covered, Key, LookupResult, Prefetch};
use gcache_core::topology::model::follow::Consistency;
use gcache_core::topology::model::group::CacheGroup;
use gcache_core::topology::view::View;
use gcache_rpc::near_cache::lease::{Fill, LocalHit, Stored};
use gcache_rpc::pipeline::Pipeline;
use gcache_rpc::proto::{Call, Role};
use gcache_types::hash::KeyHash;
use gcache_types::ids::{GroupId, Millis};

/// How a read fills the near cache.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FillMode {
    None,
    /// An entry under the stream's lease.
    Lease,
}

impl From<LocalHit> for Routed {
    #[inline]
    fn from(hit: LocalHit) -> Self {
        Self {
            reply: hit.reply,
            role: Role::Owner,
            content_hash: hit.content_hash,
            advice: Advice::default(),
        }
    }
}

/// Reads from the near cache only, with a fixed timestamp. Records its hits on drop.
pub(crate) struct LocalReads<'a> {
    router: &'a Router,
    now: Option<Millis>,
    hits: u64,
}

impl LocalReads<'_> {
    /// Returns the local response for a normalized key, if there is one and `accept` returns true for its size.
    /// Otherwise the caller must read the key as usual, which also fills the near cache.
    #[inline]
    pub(crate) fn get(
        &mut self,
        mode: ReadMode,
        group: &CacheGroup,
        key: &[u8],
        accept: impl FnOnce(usize) -> bool,
    ) -> Option<Routed> {
        let router = self.router;
        if !router.uses_near_cache(mode, group) || mode.token().is_some() {
            return None;
        }
        let now = *self.now.get_or_insert_with(|| router.clock.now());
        let key = near_cache_key(group, key, KeyHash::of(group.id, key));
        let hit = router.near_cache.peek(&key, now)?;
        accept(hit.reply.value.len()).then(|| {
            self.hits += 1;
            hit.into()
        })
    }

    /// Passes the local value of a normalized key to `read`, or `None` if the row is absent. The group must
    /// [use the near cache](Router::uses_near_cache). `read` runs under a lock, and the hit is not counted.
    #[inline]
    pub(crate) fn inspect<T>(
        &mut self,
        group: GroupId,
        key: &[u8],
        read: impl FnOnce(Option<&[u8]>) -> T,
    ) -> Option<T> {
        let router = self.router;
        let now = *self.now.get_or_insert_with(|| router.clock.now());
        let hash = KeyHash::of(group, key);
        router
            .near_cache
            .inspect(&Key { group, key, hash }, now, read)
    }

    /// Counts inspected values that are served.
    #[inline]
    pub(crate) fn count_hits(&mut self, hits: usize) {
        self.hits += hits as u64;
    }
}

impl Drop for LocalReads<'_> {
    #[inline]
    fn drop(&mut self) {
        self.router.count_local_hits(self.hits);
    }
}

impl Router {
    /// Starts local reads for requests that have arrived. Leases are checked against the time of the first read, so drop
    /// the result before receiving another request or acknowledging an invalidation.
    #[inline]
    pub(crate) fn local_reads(&self) -> LocalReads<'_> {
        LocalReads {
            router: self,
            now: None,
            hits: 0,
        }
    }

    /// Starts prefetching near-cache entries, if the near cache is large enough to benefit.
    pub(crate) fn prefetch_local(&self) -> Option<Prefetch<'_, Stored>> {
        self.near_cache.prefetch()
    }

    /// Whether a read of a client's key may be served by the near cache, and fill it. A statement group's entries have
    /// other keys.
    #[inline]
    pub(crate) fn uses_near_cache(&self, mode: ReadMode, group: &CacheGroup) -> bool {
        self.caches_entries(mode, group) && group.definition.statements().is_none()
    }

    /// Whether such a read of one of the group's entries may be served by the near cache, and fill it.
    #[inline]
    pub(super) fn caches_entries(&self, mode: ReadMode, group: &CacheGroup) -> bool {
        let is_enabled = group.definition.near_cache
            || self.near_cache.covers_all_groups() && !self.is_strict(group);
        is_enabled && mode.allows_near_cache()
    }

    /// Whether the group has `consistency = "strict"`.
    pub(crate) fn is_strict(&self, group: &CacheGroup) -> bool {
        group.definition.is_followed() && {
            let routing = self.routing.borrow();
            let following = routing.view.following(group.id);
            following.is_some_and(|following| following.follow.consistency == Consistency::Strict)
        }
    }

    /// Returns the local response to a read that [uses the near cache](Self::uses_near_cache), or how to
    /// fill it. The caller counts a hit.
    #[inline]
    pub(super) fn read_locally(
        &self,
        mode: ReadMode,
        key: &Key<'_>,
        now: Millis,
    ) -> Result<Routed, FillMode> {
        let result = match mode.token() {
            None => self.near_cache.get(key, now),
            Some(position) => {
                let epoch = self.with_view(View::epoch);
                (self.near_cache).get_after(key, now, Covered { epoch, position })
            }
        };
        match result {
            LookupResult::Hit(hit) => Ok(hit.into()),
            LookupResult::Wanted => Err(FillMode::Lease),
            LookupResult::Unwanted => Err(FillMode::None),
        }
    }

    /// Requests a fill in a call that is about to be sent to the key's owner.
    #[inline]
    pub(super) fn begin_fill(
        &self,
        fill_mode: FillMode,
        pipeline: &Pipeline,
        call: &mut Call,
        group: &CacheGroup,
        hash: KeyHash,
    ) -> Option<Fill> {
        match fill_mode {
            FillMode::None => None,
            FillMode::Lease => {
                let now = self.clock.now();
                pipeline.lessee().fills().begin(call, group, hash, now)
            }
        }
    }

    #[inline]
    pub(super) fn count_local_hits(&self, hits: u64) {
        if hits > 0 {
            self.metrics.near_hits.increment(hits);
        }
    }
}

#[inline]
pub(super) fn near_cache_key<'a>(group: &CacheGroup, key: &'a [u8], hash: KeyHash) -> Key<'a> {
    let group = group.id;
    Key { group, key, hash }
}
