//! Fails over the reads that still wait for a member that has lost all its partitions.
//!
//! A member that is starved of CPU responds to pings, so its backlog of reads would otherwise wait until their deadline.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use super::{Routing, Routings};
use gcache_core::topology::model::member::MemberStatus;
use gcache_core::topology::view::View;
use gcache_runtime::shutdown::Shutdown;
use gcache_types::ids::NodeId;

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

    /// Takes a new view.
    pub(super) fn update(&mut self, view: &View, routings: &Routings, shutdown: &Shutdown) {
        let previous = std::mem::replace(self, Self::of(view));
        for &former in previous.0.difference(&self.0) {
            let (routings, stop) = (routings.clone(), shutdown.clone());
            shutdown.spawn(async move {
                tokio::select! {
                    () = sleep(GRACE) => {}
                    () = stop.begun() => return,
                }
                for receiver in routings.all() {
                    let routing = Arc::clone(&receiver.borrow());
                    abandon_reads(&routing, former);
                }
            });
        }
    }
}

/// A leaving member keeps its reads, because it is healthy and the new owners would repeat its loads.
fn abandon_reads(routing: &Routing, former: NodeId) {
    let Owners(owners) = Owners::of(&routing.view);
    if let Some(member) = routing.view.index_of(former)
        && routing.view.at(member).status != MemberStatus::Leaving
        && !owners.contains(&former)
        && routing
            .reachable_members()
            .any(|it| owners.contains(&it.id))
    {
        routing.pipelines[member.get()].abandon_reads();
    }
}
