//! Tests of the calls that wait for a member when it loses its partitions.

use super::*;
use gcache_core::topology::place;
use gcache_rpc::proto::Op;
use gcache_runtime::trace::Span;

/// Publishes a view of epoch 2, in which the first member has `status` and no partitions.
fn drain_first_member(cluster: &Cluster, status: MemberStatus) {
    let (mut members, epoch) = (cluster.view.members().to_vec(), Epoch(2));
    members[0].status = MemberStatus::Down;
    let table = place(&members, None, epoch);
    members[0].status = status;
    let groups = cluster.view.cache_groups().map(|it| CacheGroup::clone(it));
    let id = cluster.view.cluster();
    let view = View::build(id, epoch, members, &table, groups.collect());
    cluster.views.send_replace(Arc::new(view.unwrap()));
}

#[tokio::test]
async fn reads_leave_a_former_owner_but_invalidations_wait_for_it() {
    for status in [MemberStatus::Up, MemberStatus::Down] {
        let cluster = Cluster::start(&[]).await;
        let mut lookups = Lookups::new(&cluster.router);
        let keys = [0, 1].map(|node| cluster.keys_owned_by(node).next().unwrap());
        cluster.read(&mut lookups, (0..).zip(keys.clone()), TIMEOUT);
        let (router, group, key) = (
            cluster.router.clone(),
            Arc::clone(cluster.group(0)),
            keys[0].clone(),
        );
        let delete = tokio::spawn(async move {
            let span = Span::default();
            let context = (Instant::now() + TIMEOUT, &span);
            router.invalidate(Op::Delete, &group, key, context).await
        });
        let first_calls = cluster.received(&mut lookups, 3).await;

        drain_first_member(&cluster, status);

        let retries = cluster.received(&mut lookups, 1).await;
        assert_eq!((&retries[0].key, retries[0].call.epoch), (&keys[0], 2));
        first_calls
            .iter()
            .chain(&retries)
            .for_each(ReceivedCall::serve);
        assert_eq!(
            results(&mut lookups, 2).await,
            [
                served(0, Role::Owner, &keys[0]),
                served(1, Role::Owner, &keys[1])
            ]
        );
        assert_eq!(delete.await.unwrap().unwrap().role, Role::Owner);
    }
}

#[tokio::test]
async fn a_leaving_member_keeps_its_reads() {
    let cluster = Cluster::start(&[]).await;
    let mut lookups = Lookups::new(&cluster.router);
    let key = cluster.keys_owned_by(0).next().unwrap();
    cluster.read(&mut lookups, [(0, key.clone())], TIMEOUT);
    let calls = cluster.received(&mut lookups, 1).await;

    drain_first_member(&cluster, MemberStatus::Leaving);

    // Twice the grace period.
    let retry = timeout(Duration::from_secs(1), cluster.received(&mut lookups, 1));
    assert!(retry.await.is_err(), "the read was sent again");
    calls[0].serve();
    assert_eq!(
        results(&mut lookups, 1).await,
        [served(0, Role::Owner, &key)]
    );
}
