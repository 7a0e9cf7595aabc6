//! Failover: tracks the members that a read has tried, and selects the next.

use std::sync::Arc;

use tokio::time::Instant;

use super::{Candidate, Router};
use crate::nodes::Routing;
use crate::route::RouteError;
use gcache_core::topology::view::MemberIndex;
use gcache_rpc::proto::Role;
use gcache_types::hash::KeyHash;
use gcache_types::ids::Epoch;

/// The maximum number of last-resort members that one read tries.
const LAST_RESORTS_MAX: usize = 4;

/// The attempts of one read. Member indexes are those of `routing`.
pub(super) struct Failover {
    pub(super) routing: Arc<Routing>,
    pub(super) tried: Vec<Candidate>,
    /// Members that became unreachable or have an outdated view.
    lost: Vec<MemberIndex>,
    has_refreshed: bool,
    was_rejected: bool,
}

impl Failover {
    pub(super) fn new(routing: Arc<Routing>) -> Self {
        Self {
            routing,
            tried: Vec::new(),
            lost: Vec::new(),
            has_refreshed: false,
            was_rejected: false,
        }
    }

    /// Returns the next member to try for a key, if there is one.
    #[inline]
    pub(super) fn next(&self, hash: KeyHash) -> Option<Candidate> {
        next(&self.routing, hash, &self.tried, &self.lost)
    }

    /// Records that a member became unreachable. If it has only lost its partitions, starts over with the newer view.
    pub(super) fn mark_lost(&mut self, router: &Router, candidate: Candidate) {
        if self.routing.reachable(candidate.0).is_some()
            && let current = router.routing()
            && current.view.epoch() > self.routing.view.epoch()
            && current.view.cluster() == self.routing.view.cluster()
        {
            *self = Self::new(current);
            return;
        }
        self.tried.push(candidate);
        self.lost.push(candidate.0);
    }

    /// Records that a member at `epoch` rejected its role. The first time that the epoch is newer than the routing's, waits
    /// briefly for that view and starts over with it.
    pub(super) async fn reject(
        &mut self,
        router: &Router,
        candidate: Candidate,
        epoch: Epoch,
        deadline: Instant,
    ) {
        self.tried.push(candidate);
        self.was_rejected = true;
        let current_epoch = self.routing.view.epoch();
        if epoch < current_epoch {
            // A member rejects any call with a newer epoch than its own.
            self.lost.push(candidate.0);
        }
        if epoch > current_epoch && !std::mem::replace(&mut self.has_refreshed, true) {
            router.metrics.refreshes.increment(1);
            self.routing = router.refresh(&self.routing, epoch, deadline).await;
            // Members have other indexes in another view.
            self.tried.clear();
            self.lost.clear();
        }
    }

    /// The error of a read that has no member left to try.
    pub(super) fn failure(&self) -> RouteError {
        if self.was_rejected {
            RouteError::Unsettled
        } else {
            RouteError::Unreachable
        }
    }
}

/// Selects the first reachable, untried candidate: owner, standby, then last resort. A member that rejected another
/// role can still be the last resort, unless it is in `lost`.
fn next(
    routing: &Routing,
    hash: KeyHash,
    tried: &[Candidate],
    lost: &[MemberIndex],
) -> Option<Candidate> {
    let route = routing.view.route(hash);
    let is_reachable = |member: MemberIndex| routing.reachable(member).is_some();
    let is_untried = |member: MemberIndex| {
        is_reachable(member) && !tried.iter().any(|(other, _)| *other == member)
    };
    if let Some(owner) = route.owner.filter(|member| is_untried(*member)) {
        return Some((owner, Role::Owner));
    }
    if cfg!(feature = "naive") {
        return None;
    }
    if let Some(standby) = route.standby.filter(|member| is_untried(*member)) {
        return Some((standby, Role::Standby));
    }
    let is_last = |(_, role): &&Candidate| *role == Role::LastResort;
    let has_responded = |(member, _): &Candidate| !lost.contains(member);
    let mut last = tried.iter().filter(is_last);
    if last.clone().count() >= LAST_RESORTS_MAX || last.any(has_responded) {
        return None;
    }
    let index = |id| routing.view.index_of(id);
    let may_be_last = |member| is_reachable(member) && !lost.contains(&member);
    let last = routing
        .view
        .last_resort(hash, |id| index(id).is_some_and(may_be_last))?;
    Some((index(last.id)?, Role::LastResort))
}
