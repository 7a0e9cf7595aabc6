//! Fails over the reads that still wait for a member that has lost all its partitions.
//!
//! A member that is starved of CPU responds to pings, so its backlog of reads would otherwise wait until their deadline.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use super::Routing;
use crate::ids::NodeId;
use crate::shutdown::Shutdown;
use crate::topology::model::member::MemberStatus;
use crate::topology::view::View;

/// The time in which a healthy member completes most of its reads.
const GRACE: Duration = Duration::from_millis(500);

/// The members that own a partition.
pub(super) struct Owners(BTreeSet<NodeId>);

impl Owners {
    pub(super) fn of(view: &View) -> Self {
        let mut owners = BTreeSet::new();
        owners.extend(
            view.routes()
                .filter_map(|route| Some(view.at(route.owner?).id)),
        );
        Self(owners)
    }

    /// Takes a new view, and each core's routing for it.
    pub(super) fn update(&mut self, view: &View, routings: &[Arc<Routing>], shutdown: &Shutdown) {
        let previous = std::mem::replace(self, Self::of(view));
        let former = previous.0.difference(&self.0);
        for member in former.filter_map(|id| view.index_of(*id)) {
            // It completes its loads, which the new owners would have to repeat.
            if view.at(member).status == MemberStatus::Leaving {
                continue;
            }
            let (routings, owners, stop) = (routings.to_vec(), self.0.clone(), shutdown.clone());
            shutdown.spawn(async move {
                tokio::select! {
                    () = sleep(GRACE) => {}
                    () = stop.begun() => return,
                }
                for routing in routings {
                    // A slow response is better than none.
                    if routing
                        .reachable_members()
                        .any(|it| owners.contains(&it.id))
                    {
                        routing.pipelines[member.get()].abandon_reads();
                    }
                }
            });
        }
    }
}
