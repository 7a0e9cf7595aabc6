//! The fast path for the ordinary hits of one message: fresh values of keys that this node serves as their owner.
//!
//! The clock and the lease are read once per run of consecutive hits, and metrics are updated once per run. Any other
//! call is declined without side effects, and [`ReadPath::begin`] handles it.
//!
//! A read may take effect at any moment between its arrival and its response. A time and lease sampled after the
//! message arrives are therefore valid for all of its keys.
//!
//! The versions and results of statement groups that the frontend of this process reads have a fast path here too.

use super::ReadPath;
use super::context::requested_role;
use super::decision::{Arrival, Decision};
use crate::diagnostics::metrics::{CallOutcome, FollowedOutcome};
use crate::request::responses;
use gcache_core::cache::{Entry, PREFETCH_KEYS, Probe, Role};
use gcache_core::changes::entry_plan::Requirement;
use gcache_core::ownership::LeaseState;
use gcache_core::ownership::read_action::may_answer;
use gcache_core::topology::model::group::CacheGroup;
use gcache_core::topology::view::View;
use gcache_rpc::pipeline::local::StatementEntry;
use gcache_rpc::proto::{Call, Op};
use gcache_rpc::wire::ResponseItem;
use gcache_types::hash::KeyHash;
use gcache_types::ids::{GroupId, Millis, NodeId};

/// Serves the hits of one message. Pass every call, in order, to [`serve`](Self::serve) or [`skip`](Self::skip).
/// Uncounted hits are added to the metrics on drop.
pub(crate) struct Hits<'a, H> {
    path: &'a ReadPath,
    view: &'a View,
    /// Hashes of the keys that have not been prefetched yet.
    hashes: H,
    /// The prefetched keys. The range `next..end` has not been consumed yet.
    probes: [Probe; PREFETCH_KEYS],
    next: usize,
    end: usize,
    snapshot: Option<Snapshot>,
    /// The group of the last read, and its hits that are not counted yet.
    group: Option<&'a CacheGroup>,
    uncounted: u64,
}

/// The node's state for a run of at most [`PREFETCH_KEYS`] hits.
#[derive(Clone, Copy)]
struct Snapshot {
    me: NodeId,
    now: Millis,
    lease: LeaseState,
}

impl ReadPath {
    /// Creates the fast path for a received message whose keys have these `hashes`.
    pub(crate) fn hits<'a, H>(&'a self, view: &'a View, hashes: H) -> Hits<'a, H> {
        Hits {
            path: self,
            view,
            hashes,
            probes: [Probe::new(KeyHash(0)); PREFETCH_KEYS],
            next: 0,
            end: 0,
            snapshot: None,
            group: None,
            uncounted: 0,
        }
    }

    /// Returns a fresh value that needs no wait and no mark. Otherwise the read has no effect.
    #[inline(always)]
    pub(super) fn ordinary_hit(
        &self,
        arrival: &Arrival<'_>,
        probe: Probe,
        view: &View,
        lease: LeaseState,
        now: Millis,
    ) -> Option<Entry> {
        let (context, max_bytes) = (self.context(), self.shared.settings.max_value_bytes);
        let decision = arrival.decide(view, context.changes.coverage(), lease, now);
        let decision = decision.ok().filter(Decision::allows_ordinary_hit)?;
        (context.cache).get_fresh_value(&decision.request, decision.kind, probe, max_bytes)
    }

    /// Serves an [ordinary hit](Self::ordinary_hit), and declines any other read without side effects.
    pub(crate) fn statement_hit(&self, read: StatementEntry<'_>) -> Option<ResponseItem> {
        let (context, view) = (self.context(), self.view());
        if view.cluster() != read.cluster || view.epoch() < read.epoch {
            return None;
        }
        let group = view.cache_group(read.group)?;
        let hash = KeyHash::of(group.id, read.key);
        let placement = view.standing(context.me.get(), hash.partition());
        let arrival = Arrival {
            group,
            key: read.key,
            hash,
            placement,
            role: may_answer(Role::Owner, placement.role)?,
            requirement: read.after.map_or(Requirement::None, Requirement::After),
        };
        let (now, lease) = (context.clock.now(), context.node_lease.state());
        let entry = self.ordinary_hit(&arrival, Probe::new(hash), &view, lease, now)?;
        context.metrics.count(group, CallOutcome::Hit);
        if read.after.is_some() {
            context
                .metrics
                .count_followed(group, FollowedOutcome::Covered);
        }
        Some(responses::for_hit(0, entry, now))
    }
}

impl<'a, H: Iterator<Item = KeyHash>> Hits<'a, H> {
    /// Returns the response to the next call if it is an ordinary hit.
    #[inline(always)]
    pub(crate) fn serve(&mut self, call: &Call, key: &[u8]) -> Option<ResponseItem> {
        let probe = self.next_probe()?;
        let item = self.look_up(call, key, probe);
        if item.is_none() {
            self.end_run();
        }
        item
    }

    /// Declines the next call.
    pub(crate) fn skip(&mut self) {
        self.next_probe();
        self.end_run();
    }

    /// Discards the snapshot. A declined call may expire a key after the snapshot's time, at which the key would still
    /// appear fresh.
    fn end_run(&mut self) {
        self.snapshot = None;
    }

    #[inline(always)]
    fn next_probe(&mut self) -> Option<Probe> {
        if self.next == self.end {
            self.prefetch();
        }
        let probe = *self.probes[..self.end].get(self.next)?;
        self.next += 1;
        Some(probe)
    }

    #[inline(never)]
    fn prefetch(&mut self) {
        (self.next, self.end) = (0, 0);
        for (probe, hash) in self.probes.iter_mut().zip(&mut self.hashes) {
            self.view.prefetch_standing(hash.partition());
            *probe = Probe::new(hash);
            self.end += 1;
        }
        let cache = &self.path.context().cache;
        cache.prefetch(&mut self.probes[..self.end]);
        self.end_run();
    }

    #[inline(always)]
    fn look_up(&mut self, call: &Call, key: &[u8], probe: Probe) -> Option<ResponseItem> {
        let (view, context) = (self.view, self.path.context());
        let is_get = call.op == Op::Get as i32 || call.op == Op::GetUnmarked as i32;
        if !is_get || call.epoch > view.epoch().0 {
            return None;
        }
        let group = self.group(GroupId(call.group))?;
        let Snapshot { me, now, lease } = *self.snapshot.get_or_insert_with(|| Snapshot {
            me: context.me.get(),
            now: context.clock.now(),
            lease: context.node_lease.state(),
        });
        let placement = view.standing(me, probe.hash.partition());
        let arrival = Arrival {
            group,
            key,
            hash: probe.hash,
            placement,
            role: may_answer(requested_role(call.role()), placement.role)?,
            requirement: Requirement::None,
        };
        let entry = self.path.ordinary_hit(&arrival, probe, view, lease, now)?;
        self.uncounted += 1;
        Some(responses::for_hit(call.id, entry, now))
    }

    #[inline(always)]
    fn group(&mut self, id: GroupId) -> Option<&'a CacheGroup> {
        if self.group.is_none_or(|group| group.id != id) {
            self.count();
            self.group = self.view.cache_group(id).map(|group| &**group);
        }
        self.group
    }
}

impl<H> Hits<'_, H> {
    fn count(&mut self) {
        let hits = std::mem::take(&mut self.uncounted);
        if let Some(group) = self.group.filter(|_| hits > 0) {
            let metrics = &self.path.context().metrics;
            metrics.count_many(group, CallOutcome::Hit, hits);
        }
    }
}

impl<H> Drop for Hits<'_, H> {
    fn drop(&mut self) {
        self.count();
    }
}
