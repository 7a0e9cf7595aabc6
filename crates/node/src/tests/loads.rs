//! Loader tests: batching, queueing and origin failures.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::Instant;

use super::{Behavior, TestNode, call, status, test_node, test_node_with};
use gcache_rpc::proto::{Call, Op, Role, Status, Via};

#[tokio::test]
async fn concurrent_misses_are_batched_into_one_call() {
    let node = test_node_with(1, 0, |settings| settings.max_concurrent_loads = 1);
    let keys: Vec<String> = (0..100).map(|i| format!("key-{i}")).collect();
    let all = async {
        let first = node.get("first");
        let rest = async {
            node.origin.called.notified().await;
            let rest = join_all(keys.iter().map(|key| node.get(key)));
            node.origin.permits.add_permits(2);
            rest.await
        };
        tokio::join!(first, rest).1
    };
    assert!(all.await.iter().all(|item| status(item) == Status::Ok));
    let sizes: Vec<_> = node.origin.calls.lock().iter().map(Vec::len).collect();
    assert_eq!(sizes, [1, 100]);
}

#[tokio::test]
async fn an_origin_that_panics_or_miscounts_fails_only_its_callers() {
    let node = test_node_with(1, 10, |settings| settings.max_concurrent_loads = 1);
    for behavior in [Behavior::Panics, Behavior::OmitsRow] {
        *node.origin.behavior.lock() = behavior;
        assert_eq!(status(&node.get("Tom").await), Status::Internal);
    }
    *node.origin.behavior.lock() = Behavior::Healthy;
    assert_eq!(status(&node.get("Tom").await), Status::Ok);
    assert_eq!(node.cache.stats().flights, 0);
}

#[tokio::test(start_paused = true)]
async fn a_hanging_origin_times_out_and_causes_a_brief_backoff() {
    let node = test_node(1, 0);
    assert_eq!(status(&node.get("Tom").await), Status::OriginTimeout);
    assert_eq!(status(&node.get("Tom").await), Status::OriginTimeout);
    assert_eq!(
        node.origin.calls.lock().len(),
        1,
        "the error is cached for error_ttl"
    );
    tokio::time::sleep(Duration::from_millis(600)).await;
    node.origin.permits.add_permits(1);
    assert_eq!(status(&node.get("Tom").await), Status::Ok);
}

#[tokio::test]
async fn a_failed_call_fails_every_key_in_it_with_its_reason() {
    let node = test_node(1, 10);
    *node.origin.behavior.lock() = Behavior::Unavailable;
    let item = node.get("Tom").await;
    assert_eq!(
        (status(&item), item.answer.message.as_str()),
        (Status::OriginUnavailable, "down")
    );
}

#[tokio::test]
async fn a_full_queue_rejects_new_loads_and_serves_queued_ones() {
    let node = test_node_with(1, 0, |settings| {
        settings.max_concurrent_loads = 1;
        settings.miss_queue = 2;
    });
    let refused = AtomicUsize::new(0);
    let get = |key| {
        let (node, refused) = (&node, &refused);
        async move {
            let item = node.get(key).await;
            refused.fetch_add(
                usize::from(status(&item) == Status::Overloaded),
                Ordering::Relaxed,
            );
        }
    };
    let busy = async {
        node.origin.called.notified().await;
        let rest = async { tokio::join!(get("b"), get("c"), get("d"), get("e")) };
        node.origin.permits.add_permits(2);
        rest.await
    };
    tokio::join!(get("a"), busy);
    assert_eq!(refused.load(Ordering::Relaxed), 2);
    assert_eq!(node.origin.calls.lock().concat(), ["a", "b", "c"]);
}

#[tokio::test]
async fn a_full_queue_of_one_group_does_not_refuse_another() {
    let node = test_node_with(1, 0, |settings| {
        settings.max_concurrent_loads = 1;
        settings.miss_queue = 8;
    });
    let other_group = Call {
        group: 2,
        ..call(Op::Get, Role::Owner)
    };
    let queued = async {
        node.origin.called.notified().await;
        let slow = join_all(["b", "c", "d", "e", "f", "g", "h", "i"].map(|key| node.get(key)));
        // "x" loads immediately, since its group is below its limit. "y" is queued although "i" was rejected.
        let others = async {
            let others = join_all(["x", "y"].map(|key| node.request(other_group, key)));
            node.origin.permits.add_permits(10);
            others.await
        };
        tokio::join!(slow, others)
    };
    let (_, (slow, others)) = tokio::join!(node.get("a"), queued);
    let refused = slow
        .iter()
        .filter(|item| status(item) == Status::Overloaded)
        .count();
    assert_eq!(refused, 2, "three quarters of the queue are behind \"a\"");
    assert!(
        others.iter().all(|item| status(item) == Status::Ok),
        "{others:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn a_queued_miss_without_waiters_is_not_loaded() {
    let node = test_node_with(1, 0, |settings| settings.max_concurrent_loads = 1);
    let short_deadline = Call {
        deadline_ms: 50,
        ..call(Op::Get, Role::Owner)
    };
    let queued = async {
        node.origin.called.notified().await;
        let long_deadline = async {
            let long_deadline = node.get("awaited");
            tokio::pin!(long_deadline);
            let early = tokio::time::timeout(Duration::from_secs(1), &mut long_deadline).await;
            assert!(early.is_err(), "the miss is queued behind the first load");
            node.origin.permits.add_permits(2);
            long_deadline.await
        };
        tokio::join!(
            node.request(short_deadline, "late"),
            node.request(short_deadline, "awaited"),
            long_deadline
        )
    };
    let (first, (late, abandoned, long_deadline)) = tokio::join!(node.get("first"), queued);
    assert_eq!(
        (status(&late), status(&abandoned)),
        (Status::Deadline, Status::Deadline)
    );
    assert_eq!(
        (status(&first), status(&long_deadline)),
        (Status::Ok, Status::Ok)
    );
    assert_eq!(node.origin.calls.lock().concat(), ["first", "awaited"]);
}

/// A call to a group whose entries are fresh for one second and stale for another.
fn stale_window_call() -> Call {
    Call {
        group: 6,
        ..call(Op::Get, Role::Owner)
    }
}

/// Loads two keys and reads them again when stale. The refresh of "a" hangs, and that of "b" queues behind it.
async fn queue_a_refresh(node: &TestNode) {
    for key in ["a", "b"] {
        assert_eq!(
            status(&node.request(stale_window_call(), key).await),
            Status::Ok
        );
    }
    tokio::time::sleep(Duration::from_millis(1_500)).await;
    for key in ["a", "b"] {
        assert_eq!(
            node.request(stale_window_call(), key).await.answer.via(),
            Via::Stale
        );
        // Prevent batching.
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_queued_refresh_that_callers_wait_for_is_loaded_as_a_miss() {
    let node = test_node_with(1, 2, |settings| {
        settings.miss_queue_timeout = Duration::from_secs(3);
    });
    queue_a_refresh(&node).await;
    tokio::time::sleep(Duration::from_secs(1)).await;
    let read = node.request(stale_window_call(), "b");
    let unblock = async {
        while node.origin.calls.lock().len() < 4 {
            node.origin.called.notified().await;
        }
        node.origin.permits.add_permits(2);
    };
    let (response, ()) = tokio::join!(read, unblock);
    assert_eq!(
        (status(&response), response.answer.via()),
        (Status::Ok, Via::Miss)
    );
    assert_eq!(node.origin.calls.lock().concat(), ["a", "b", "a", "b"]);
}

#[tokio::test(start_paused = true)]
async fn a_refresh_that_queued_too_long_is_dropped_and_restarted_by_the_next_reader() {
    let node = test_node_with(1, 2, |settings| {
        settings.miss_queue_timeout = Duration::from_millis(100);
    });
    queue_a_refresh(&node).await;
    assert_eq!(node.cache.stats().flights, 2);
    tokio::time::sleep(Duration::from_millis(101)).await;
    assert_eq!(node.cache.stats().flights, 1);
    node.origin.permits.add_permits(2);
    assert_eq!(
        node.request(stale_window_call(), "b").await.answer.via(),
        Via::Stale
    );
    tokio::time::sleep(Duration::from_millis(1)).await;
    assert_eq!(
        node.request(stale_window_call(), "b").await.answer.via(),
        Via::Hit
    );
}

#[tokio::test(start_paused = true)]
async fn a_miss_that_queued_too_long_fails_long_before_its_deadline() {
    let node = test_node_with(1, 0, |settings| {
        settings.max_concurrent_loads = 1;
        settings.miss_queue_timeout = Duration::from_millis(100);
    });
    let started_at = Instant::now();
    let queued = async {
        node.origin.called.notified().await;
        let response = node.get("b").await;
        assert_eq!(status(&response), Status::Overloaded);
        assert_eq!(started_at.elapsed().as_millis(), 100, "the clock is paused");
        node.origin.permits.add_permits(1);
    };
    assert_eq!(status(&tokio::join!(node.get("a"), queued).0), Status::Ok);
}
