//! An isolated frontend receives no revocation, so only the expiry of its lease protects an invalidation.

use futures_util::future::select;

use super::fixture::{Fixture, HOLDER, Held, LONG_TIMEOUTS, near_group, settings};
use crate::testkit::builder::Builder;
use crate::testkit::wait::until;

#[derive(Clone, Copy, Debug)]
enum Invalidation {
    Delete,
    /// The second one finds the keys already revoked. The check follows whichever is acknowledged first.
    TwoDeletes,
    Reset,
    /// The new process does not know the lease.
    DeleteAfterRestart,
}

#[tokio::test]
async fn a_partitioned_frontend_stops_serving_before_an_invalidation_is_acknowledged() {
    let mut cluster = Builder::apart(1, 2).build();
    cluster.set_nodes = settings(&LONG_TIMEOUTS);
    let mut f = Fixture::with_nodes(cluster).await;
    // The holder does not notice the partition, and its reads from the node fail quickly.
    f.cluster.set_frontends = settings(&["pipeline.ping_timeout=1m", "frontend.deadline=200ms"]);
    f.cluster.front();
    f.cluster.set_frontends = settings(&LONG_TIMEOUTS);
    f.cluster.front();
    f.apply(&near_group("rows")).await;
    for invalidation in [
        Invalidation::Delete,
        Invalidation::TwoDeletes,
        Invalidation::Reset,
        Invalidation::DeleteAfterRestart,
    ] {
        let held = partition(&f).await;
        let (keys, writer) = (&held.changed, f.writer());
        match invalidation {
            Invalidation::Delete => keys.delete(writer).await,
            Invalidation::TwoDeletes => {
                select(Box::pin(keys.delete(writer)), Box::pin(keys.delete(writer))).await;
            }
            Invalidation::Reset => drop(f.cluster.json(&["group", "reset", "rows"]).await),
            Invalidation::DeleteAfterRestart => {
                f.cluster.kill(&[0]);
                f.cluster.run(0);
                keys.delete(writer).await;
            }
        }
        let read = keys.assert_not_old(f.holder()).await;
        assert!(read.is_err(), "{invalidation:?}: the node is reachable");
        f.cluster.network().heal();
        f.assert_invalidated(&held).await;
    }
}

/// Isolates the holder while it has a lease.
async fn partition(f: &Fixture) -> Held {
    let network = f.cluster.network();
    until("the partitioned frontend serves locally", async || {
        network.heal();
        let held = f.hold("rows").await;
        network.cut(&[network.frontend(HOLDER)], &f.cluster.hosts);
        let read = held.changed.read_local(f.holder(), "old").await;
        read.map(|()| held)
    })
    .await
}
