//! How a read of a followed group is served. Pure.

use super::{After, Coverage, KeyScope};
use crate::topology::model::follow::{Consistency, OnBehind};
use gcache_types::ids::Millis;

/// A read of a followed group.
#[derive(Clone, Copy, Debug)]
pub struct Read {
    /// The request's `Gcache-After` header.
    pub after: Option<After>,
    /// Whether this node owns the key, and has therefore applied all acknowledged invalidations.
    pub is_owner: bool,
}

/// How a read is served.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadPlan {
    /// Use an ordinary lookup.
    Current {
        /// Whether an entry from before a gap in the stream is served, marked `behind`. Otherwise it is a miss.
        serves_retained: bool,
    },
    /// Use an ordinary lookup, and mark the response `behind`. Entries from before a gap are served too.
    Behind,
    /// Wait for a barrier, for at most `changes.wait`, then call `Coverage::plan_after_barrier`.
    AwaitBarrier,
    /// Query the primary. The query must start after the read arrived.
    Primary,
}

const WITHOUT_RETAINED: ReadPlan = ReadPlan::Current {
    serves_retained: false,
};

impl Coverage {
    /// The fast path of [`plan`](Self::plan), for a read without `Gcache-After`. Returns `serves_retained` if the group
    /// is current and not strict, and `None` otherwise.
    #[must_use]
    #[inline(always)]
    pub(crate) fn plan_plain(&self, scope: &KeyScope, now: Millis) -> Option<bool> {
        let is_plain =
            scope.consistency == Consistency::Bounded && self.is_group_current(scope, now);
        is_plain.then_some(scope.on_behind == OnBehind::Serve)
    }

    /// Decides how to serve a read, at a time `now` after its arrival.
    #[must_use]
    #[inline(always)]
    pub fn plan(&self, scope: &KeyScope, read: Read, now: Millis) -> ReadPlan {
        if read.after.is_none()
            && let Some(serves_retained) = self.plan_plain(scope, now)
        {
            return ReadPlan::Current { serves_retained };
        }
        self.plan_for_partition(scope, read, now)
    }

    #[inline(never)]
    fn plan_for_partition(&self, scope: &KeyScope, read: Read, now: Millis) -> ReadPlan {
        let is_current = self.is_current(scope, now);
        let after = match scope.consistency {
            Consistency::Strict => Some(After::Now),
            Consistency::Bounded => read.after,
        };
        match (after, scope.on_behind) {
            (None, on_behind) if is_current => ReadPlan::Current {
                serves_retained: on_behind == OnBehind::Serve,
            },
            (None, OnBehind::Serve) => ReadPlan::Behind,
            (None, OnBehind::Origin) => ReadPlan::Primary,
            // Positions and immediate barriers do not cover DDL, so the key must also be within `max_staleness`.
            (Some(_), _) if !is_current || !read.is_owner => ReadPlan::Primary,
            (Some(After::Position(token)), _) if self.covers(scope, token) => WITHOUT_RETAINED,
            (Some(_), _) => ReadPlan::AwaitBarrier,
        }
    }

    /// Decides how to serve a read that has waited for a barrier. `request` is [`next_request`](Self::next_request) at
    /// a time after the read arrived, and `scope` is from the newest view.
    #[must_use]
    pub(crate) fn plan_after_barrier(
        &self,
        scope: &KeyScope,
        request: u64,
        is_owner: bool,
        now: Millis,
    ) -> ReadPlan {
        if is_owner && self.covers_request(scope, request) && self.is_current(scope, now) {
            WITHOUT_RETAINED
        } else {
            ReadPlan::Primary
        }
    }
}
