//! Lookups and deletes: role checks, response sources and caching of results.

use std::time::Duration;

use super::{MAX_VALUE_BYTES, call, key_where, status, test_node, view};
use gcache_rpc::proto::{Call, Op, Role, Status, Via};

#[tokio::test]
async fn a_miss_is_loaded_and_then_a_hit() {
    let node = test_node(1, 10);
    let miss = node.get("Tom").await;
    assert_eq!(
        (status(&miss), miss.answer.via(), miss.answer.stored),
        (Status::Ok, Via::Miss, true)
    );
    assert_eq!(miss.value.unwrap().value(), b"Tom");
    assert_eq!(node.get("Tom").await.answer.via(), Via::Hit);
    assert_eq!(status(&node.get("absent").await), Status::Absent);
    assert_eq!(
        node.get("absent").await.answer.via(),
        Via::Hit,
        "\"no such key\" is cached too"
    );
    assert_eq!(node.origin.calls.lock().len(), 2);
}

#[tokio::test]
async fn each_role_is_served_only_by_the_member_that_has_it() {
    use gcache_core::topology::Role as ViewRole;
    let node = test_node(3, 100);
    let view = node.path.view();
    let keys =
        [ViewRole::Owner, ViewRole::Standby, ViewRole::Neither].map(|role| key_where(&view, role));
    let mut table = Vec::new();
    for role in [Role::Owner, Role::Standby, Role::LastResort] {
        for key in &keys {
            table.push(status(&node.request(call(Op::Get, role), key).await));
        }
    }
    use Status::{NotOwner, Ok};
    assert_eq!(
        table,
        [Ok, NotOwner, NotOwner, Ok, Ok, NotOwner, Ok, Ok, Ok]
    );
    for op in [Op::Delete, Op::Expire] {
        let refused = node.request(call(op, Role::Standby), &keys[1]).await;
        assert_eq!(
            status(&refused),
            NotOwner,
            "only the owner executes a delete"
        );
    }
}

#[tokio::test]
async fn a_last_resort_caches_nothing() {
    let node = test_node(3, 100);
    let key = key_where(&node.path.view(), gcache_core::topology::Role::Neither);
    for _ in 0..2 {
        let item = node.request(call(Op::Get, Role::LastResort), &key).await;
        assert_eq!((item.answer.via(), item.answer.stored), (Via::Miss, false));
    }
    assert_eq!(node.cache.stats().entries, 0);
}

#[tokio::test(start_paused = true)]
async fn a_call_with_a_newer_epoch_waits_for_it_and_is_rejected_on_timeout() {
    let node = test_node(1, 10);
    let newer = Call {
        epoch: 2,
        ..call(Op::Get, Role::Owner)
    };
    let item = node.request(newer, "Tom").await;
    assert_eq!((status(&item), item.answer.epoch), (Status::NotOwner, 1));
    let (item, ()) = tokio::join!(node.request(newer, "Tom"), async {
        tokio::time::sleep(Duration::from_millis(100)).await;
        node.views.send_replace(view(1, 2));
    });
    assert_eq!(status(&item), Status::Ok);
}

#[tokio::test]
async fn a_value_loaded_in_an_earlier_tenure_is_returned_but_not_cached() {
    let node = test_node(1, 0);
    let (item, ()) = tokio::join!(node.get("Tom"), async {
        node.origin.called.notified().await;
        node.views.send_replace(view(1, 2));
        node.origin.permits.add_permits(1);
    });
    assert_eq!((status(&item), item.answer.stored), (Status::Ok, false));
    assert_eq!(node.cache.stats().entries, 0);
}

#[tokio::test]
async fn a_delete_during_a_load_prevents_caching_its_result() {
    let node = test_node(1, 0);
    let (item, ()) = tokio::join!(node.get("Tom"), async {
        node.origin.called.notified().await;
        assert_eq!(
            status(&node.request(call(Op::Delete, Role::Owner), "Tom").await),
            Status::Ok
        );
        node.origin.permits.add_permits(2);
    });
    assert_eq!((status(&item), item.answer.stored), (Status::Ok, false));
    assert_eq!(node.get("Tom").await.answer.via(), Via::Miss);
}

#[tokio::test(start_paused = true)]
async fn a_load_fills_the_cache_after_its_caller_cancels() {
    let node = test_node(1, 0);
    let short_deadline = Call {
        deadline_ms: 50,
        ..call(Op::Get, Role::Owner)
    };
    assert_eq!(
        status(&node.request(short_deadline, "Tom").await),
        Status::Deadline
    );
    node.origin.permits.add_permits(1);
    // Joins the load if it is still in flight.
    assert_eq!(status(&node.get("Tom").await), Status::Ok);
    assert_eq!(node.get("Tom").await.answer.via(), Via::Hit);
    assert_eq!(node.origin.calls.lock().len(), 1);
}

#[tokio::test]
async fn an_unknown_group_or_a_key_that_is_not_valid_is_refused() {
    let node = test_node(1, 0);
    let other_group = Call {
        group: 7,
        ..call(Op::Get, Role::Owner)
    };
    assert_eq!(
        status(&node.request(other_group, "Tom").await),
        Status::NoSuchGroup
    );
    assert_eq!(status(&node.get(&"k".repeat(513)).await), Status::BadKey);
}

#[tokio::test]
async fn a_value_larger_than_a_message_is_reported_and_not_sent() {
    let node = test_node(1, 10);
    let (fits, large) = ("k".repeat(MAX_VALUE_BYTES), "k".repeat(MAX_VALUE_BYTES + 1));
    assert_eq!(status(&node.get(&fits).await), Status::Ok);
    let item = node.get(&large).await;
    assert_eq!(
        (status(&item), item.value.is_none()),
        (Status::TooLarge, true)
    );
}
