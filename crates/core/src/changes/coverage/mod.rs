//! A node's record of barriers: up to which time and position each key reflects the database. Pure.
//!
//! The record is per group, and every result is based on a single barrier. Combining a partition's progress from one
//! barrier with a group's from another would be wrong, because a barrier does not cover groups that its reader does not
//! follow.

mod group;
mod table;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;

use parking_lot::Mutex;

use self::group::{GroupCoverage, Progress, Start};
use self::table::GroupTable;
use super::{Barrier, Position};
use crate::topology::model::changes::Following;
use crate::topology::model::follow::{Consistency, OnBehind};
use crate::topology::view::View;
use gcache_sql::dependencies::revalidation::Checkpoint;
use gcache_types::ids::{Epoch, GroupId, Millis, Partition, as_millis};

/// The number of periodic send times retained, which covers 17 minutes. A later response is ignored.
const MAX_SEND_TIMES: usize = 4096;

/// `max_staleness` is shortened by one part in this many, for clock rates that are off by up to 1% and for rounding.
const CLOCK_MARGIN: u64 = 32;

/// A node's record of barriers. Check it before the lookup that relies on it.
#[derive(Debug)]
pub struct Coverage {
    /// The highest epoch of an accepted barrier. Stored before the barrier is recorded, and loaded after it is read.
    epoch: AtomicU64,
    next_request: AtomicU64,
    groups: GroupTable<GroupCoverage>,
    /// Also serializes the writers of `groups`.
    history: Mutex<History>,
}

#[derive(Debug, Default)]
struct History {
    /// The periodic requests and their send times, in ascending order.
    send_times: VecDeque<(u64, Millis)>,
    /// The term of the last accepted barrier, and the highest position of that term.
    highest: Option<(u64, Position)>,
}

/// The epoch and reader term that the node has applied.
#[derive(Clone, Copy, Debug)]
pub struct Applied {
    /// The epoch of the view that reads use.
    pub epoch: Epoch,
    /// The reader's term in that view.
    pub term: u64,
}

/// The result of [`Coverage::record`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BarrierOutcome {
    /// The barrier was accepted and recorded.
    Counted,
    /// The barrier was discarded, because it is from a replaced reader or matches no known request.
    Void,
    /// The barrier's epoch is not applied yet. Retry once it is.
    Early,
}

/// The group, partition and freshness settings of a followed key in one view. The lookup must use the same view.
#[derive(Clone, Copy, Debug)]
pub struct KeyScope {
    epoch: Epoch,
    group: GroupId,
    start: Start,
    partition: Partition,
    /// `max_staleness` less the clock margin.
    staleness_limit_ms: u64,
    pub(super) on_behind: OnBehind,
    pub(super) consistency: Consistency,
}

impl KeyScope {
    /// The scope of a key in `view`; `None` if its group has no `follow`.
    #[must_use]
    #[inline]
    pub fn of(view: &View, group: GroupId, partition: Partition) -> Option<Self> {
        let following = view.following(group)?;
        Some(Self::new(view.epoch(), group, following, partition))
    }

    /// The scope of a key in the view of `epoch`, which has `following` for the group.
    #[must_use]
    #[inline]
    pub fn new(epoch: Epoch, group: GroupId, following: &Following, partition: Partition) -> Self {
        let max_staleness_ms = as_millis(following.follow.max_staleness);
        Self {
            epoch,
            group,
            start: following
                .started
                .as_ref()
                .map_or_else(Start::default, |it| Start {
                    id: it.id,
                    term: it.term,
                }),
            partition,
            staleness_limit_ms: max_staleness_ms - max_staleness_ms / CLOCK_MARGIN,
            on_behind: following.follow.on_behind,
            consistency: following.follow.consistency,
        }
    }
}

impl Coverage {
    /// Creates an empty record. `first_request` must be random and below 2^62, so that a restarted node does not accept
    /// a response to a request of its previous process.
    #[must_use]
    pub fn new(first_request: u64) -> Self {
        Self {
            epoch: AtomicU64::new(0),
            next_request: AtomicU64::new(first_request),
            groups: GroupTable::default(),
            history: Mutex::default(),
        }
    }

    /// Allocates a request number. The request must be sent after this call, and no earlier than `now`.
    pub fn request(&self, now: Millis, is_periodic: bool) -> u64 {
        if !is_periodic {
            return self.next_request.fetch_add(1, SeqCst);
        }
        let send_times = &mut self.history.lock().send_times;
        let request = self.next_request.fetch_add(1, SeqCst);
        if send_times.len() == MAX_SEND_TIMES {
            send_times.pop_front();
        }
        send_times.push_back((request, now));
        request
    }

    /// The number of the next request. Requests from this number on are sent after this call.
    #[must_use]
    pub fn next_request(&self) -> u64 {
        self.next_request.load(SeqCst)
    }

    /// Records a barrier, if it is valid for the `applied` epoch and term.
    pub fn record(&self, barrier: &Barrier, applied: Applied) -> BarrierOutcome {
        if barrier.term < applied.term || barrier.request >= self.next_request() {
            return BarrierOutcome::Void;
        }
        if barrier.epoch > applied.epoch {
            return BarrierOutcome::Early;
        }
        let mut history = self.history.lock();
        let sent_at = history.sent_at(barrier.request);
        if barrier.is_periodic && sent_at.is_none() {
            return BarrierOutcome::Void;
        }
        let progress = Progress {
            term: barrier.term,
            request: barrier.request,
            position: barrier.position,
            sent_at: sent_at.filter(|_| barrier.is_periodic),
        };
        self.epoch.fetch_max(barrier.epoch.0, SeqCst);
        for covered in barrier.groups.iter() {
            let group = self.groups.get_or_default(covered.group);
            group.record(covered.start, progress, &barrier.pending);
        }
        let is_included = |(term, highest): (u64, Position)| {
            term == barrier.term && highest.includes(barrier.position)
        };
        if !history.highest.is_some_and(is_included) {
            history.highest = Some((barrier.term, barrier.position));
        }
        BarrierOutcome::Counted
    }

    /// Discards all barriers when the node switches to a recovered cluster, whose epochs and terms may be lower. No
    /// barrier of the former cluster may be recorded afterwards.
    pub fn clear(&self) {
        let mut history = self.history.lock();
        self.groups.values().for_each(GroupCoverage::clear);
        self.epoch.store(0, SeqCst);
        *history = History::default();
    }

    /// The highest position that the latest reader has covered. A WAL that ends below it has been rewound.
    #[must_use]
    pub fn highest(&self) -> Option<Position> {
        self.history.lock().highest.map(|(_, position)| position)
    }

    /// The highest epoch of an accepted barrier. Nothing is covered for a scope from an older view, whose generations
    /// may predate a reset.
    #[must_use]
    #[inline]
    pub fn epoch(&self) -> Epoch {
        Epoch(self.epoch.load(SeqCst))
    }

    /// Whether the key reflects every commit older than `max_staleness`. Takes no lock if all partitions do.
    #[must_use]
    #[inline]
    pub fn is_current(&self, scope: &KeyScope, now: Millis) -> bool {
        self.is_group_current(scope, now) || self.is_partition_current(scope, now)
    }

    #[cold]
    fn is_partition_current(&self, scope: &KeyScope, now: Millis) -> bool {
        self.current_until(scope).is_some_and(|until| now <= until)
    }

    /// Whether every key of the scope's group is [current](Self::is_current).
    #[must_use]
    #[inline]
    pub fn is_group_current(&self, scope: &KeyScope, now: Millis) -> bool {
        let age_ms = self.age(scope, now);
        age_ms.is_some_and(|age_ms| age_ms <= scope.staleness_limit_ms)
    }

    /// The maximum staleness of the scope's group across all partitions, in milliseconds; `None` if unknown.
    #[must_use]
    #[inline]
    pub fn age(&self, scope: &KeyScope, now: Millis) -> Option<u64> {
        let time = self.read(scope, |group| group.complete_time(scope.start))?;
        Some(now.since(time))
    }

    /// The last moment at which the key is current if no further barrier arrives. A near-cache lease must end by then.
    #[must_use]
    pub fn current_until(&self, scope: &KeyScope) -> Option<Millis> {
        let time = self.periodic(scope)?.sent_at?;
        Some(time.plus(scope.staleness_limit_ms))
    }

    /// The earliest [`current_until`](Self::current_until) of the scope's group across `partitions`. The scope's own
    /// partition is ignored. Returns `None` if any of `partitions` is not covered.
    #[must_use]
    pub fn all_current_until(
        &self,
        scope: &KeyScope,
        partitions: impl Iterator<Item = Partition>,
    ) -> Option<Millis> {
        let time = self.read(scope, |group| group.common_time(scope.start, partitions))?;
        Some(time.plus(scope.staleness_limit_ms))
    }

    /// Whether the key reflects every commit up to `token`.
    #[must_use]
    pub fn covers(&self, scope: &KeyScope, token: Position) -> bool {
        self.any(scope, |progress| progress.position.includes(token))
    }

    /// The highest position that [`covers`](Self::covers) every key of the scope's group.
    pub fn complete_position(&self, scope: &KeyScope) -> Option<Position> {
        self.read(scope, |group| {
            let positions = group.complete(scope.start).map(|it| it.position);
            positions.max_by_key(|it| it.lsn)
        })
    }

    /// Whether the key reflects the row changes of every commit that returned before `request` was allocated.
    #[must_use]
    pub fn covers_request(&self, scope: &KeyScope, request: u64) -> bool {
        self.any(scope, |progress| progress.request >= request)
    }

    /// Like [`covers_request`](Self::covers_request), for DDL too.
    #[must_use]
    pub fn covers_periodic(&self, scope: &KeyScope, request: u64) -> bool {
        let progress = self.periodic(scope);
        progress.is_some_and(|progress| progress.request >= request)
    }

    /// A position up to which all of the group's commits are visible, from a barrier for `request` or a later one.
    pub fn checkpoint(&self, scope: &KeyScope, request: u64) -> Option<Checkpoint> {
        let progress = self.read(scope, |group| {
            group.complete(scope.start).max_by_key(|it| it.request)
        })?;
        (progress.request >= request).then_some(Checkpoint {
            term: progress.term,
            lsn: progress.position.lsn.0,
        })
    }

    fn periodic(&self, scope: &KeyScope) -> Option<Progress> {
        self.read(scope, |group| {
            let [periodic, _] = group.latest(scope.start, scope.partition);
            periodic
        })
    }

    fn any(&self, scope: &KeyScope, predicate: impl Fn(&Progress) -> bool) -> bool {
        let found = self.read(scope, |group| {
            let latest = group.latest(scope.start, scope.partition);
            latest.into_iter().flatten().find(predicate)
        });
        found.is_some()
    }

    #[inline]
    fn read<T>(
        &self,
        scope: &KeyScope,
        read: impl FnOnce(&GroupCoverage) -> Option<T>,
    ) -> Option<T> {
        let value = read(self.groups.get(scope.group)?)?;
        (self.epoch() <= scope.epoch).then_some(value)
    }
}

impl History {
    fn sent_at(&self, request: u64) -> Option<Millis> {
        let index = self.send_times.binary_search_by_key(&request, |(n, _)| *n);
        index.ok().map(|index| self.send_times[index].1)
    }
}
