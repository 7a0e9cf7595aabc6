//! Per-key near-cache loans and their recall.

use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;

use super::{GROUP, TestNode, call, node_with_max_age, status, view};
use crate::hash::KeyHash;
use crate::ids::{Epoch, Millis};
use crate::node::request::near_cache::Borrower;
use crate::node::request::read::{Dispatch, mark_lent};
use crate::rpc::pipeline::outbox::{
    BatchLimits, Outbox, OutboxStream, QueuePolicy, SendMetrics, outbox,
};
use crate::rpc::pipeline::unsent::Unsent;
use crate::rpc::proto::{Call, Op, PipelineReply, Role, Status, Via};
use crate::trace::Span;

const MAX_AGE: Duration = Duration::from_millis(500);

/// A node that has cached `Tom`.
async fn with_tom() -> TestNode {
    let node = node_with_max_age(MAX_AGE, (1, 10), |_| ());
    node.get("Tom").await;
    node
}

/// A mock frontend and the messages sent to it.
fn frontend() -> (Borrower, OutboxStream<PipelineReply>) {
    let limits = BatchLimits {
        items: 10,
        bytes: 1 << 20,
    };
    let accounting = QueuePolicy::Count {
        unsent: Unsent::new(1 << 20),
        in_parts: false,
    };
    let (outbox, sending): (Outbox<PipelineReply>, _) =
        outbox(limits, SendMetrics::unseen(), accounting);
    (Borrower::new(outbox), sending)
}

/// Reads `Tom` with a loan request. Returns the granted term in milliseconds.
fn borrow(node: &TestNode, frontend: &Borrower) -> u32 {
    let call = Call {
        borrow_ms: 10_000,
        ..call(Op::Get, Role::Owner)
    };
    let (key, view) = (Bytes::from_static(b"Tom"), node.path.view());
    let term_ms = node.path.grant_loan(&call, &key, &view, frontend);
    match node.path.begin(call, key, &view, Span::default()) {
        Dispatch::Now(mut item) => {
            mark_lent(&mut item, term_ms);
            item.answer.lent_ms
        }
        Dispatch::Deferred(_) => 0,
    }
}

#[tokio::test(start_paused = true)]
async fn a_delete_waits_until_the_frontend_confirms_the_recall() {
    let node = with_tom().await;
    let (borrower, mut sent) = frontend();
    assert_eq!(borrow(&node, &borrower), 500);
    let started_at = node.clock.now();
    let delete = node.request(call(Op::Delete, Role::Owner), "Tom");
    let confirm = async {
        let message = sent.next().await.expect("the stream is open");
        let hash = KeyHash::of(GROUP, b"Tom");
        assert_eq!((message.recall, message.recalled), (1, hash.0));
        tokio::time::sleep(Duration::from_millis(100)).await;
        borrower.confirm_recalls(message.recall);
    };
    let (deleted, ()) = tokio::join!(delete, confirm);
    assert_eq!(status(&deleted), Status::Ok);
    let elapsed = node.clock.now().since(started_at);
    assert!((100..110).contains(&elapsed), "{elapsed} ms");
}

#[tokio::test(start_paused = true)]
async fn a_delete_waits_for_an_unresponsive_frontend_only_until_the_loan_expires() {
    let node = with_tom().await;
    let (borrower, _sent) = frontend();
    borrow(&node, &borrower);
    // The second delete also waits, because the frontend has not applied the first recall.
    let started_at = node.clock.now();
    let delete = || node.request(call(Op::Delete, Role::Owner), "Tom");
    let deleted = tokio::join!(delete(), delete());
    assert_eq!(
        (status(&deleted.0), status(&deleted.1)),
        (Status::Ok, Status::Ok)
    );
    let elapsed = node.clock.now().since(started_at);
    assert!((500..530).contains(&elapsed), "{elapsed} ms");
    // A key without a loan is deleted immediately.
    let started_at = node.clock.now();
    node.request(call(Op::Delete, Role::Owner), "Ada").await;
    assert_eq!(node.clock.now(), started_at);
}

#[tokio::test(start_paused = true)]
async fn an_entry_reimported_while_a_delete_waits_for_a_frontend_is_dropped_too() {
    let node = with_tom().await;
    let (borrower, _sent) = frontend();
    borrow(&node, &borrower);
    let older = node.get("Tom").await.value.expect("the key has a value");
    // Other members may still act for the key and transfer their entry.
    node.node_lease.set(Millis(u64::MAX), Epoch(0));
    let delete = node.request(call(Op::Delete, Role::Owner), "Tom");
    let reimport = async {
        tokio::time::sleep(Duration::from_millis(100)).await;
        assert!(node.cache.put(&older));
        node.node_lease.set(Millis(u64::MAX), Epoch(1));
    };
    let (deleted, ()) = tokio::join!(delete, reimport);
    assert_eq!(status(&deleted), Status::Ok);
    assert_eq!(node.get("Tom").await.answer.via(), Via::Miss);
}

#[tokio::test(start_paused = true)]
async fn a_new_view_recalls_the_loans_and_waits_for_nothing_else() {
    let node = with_tom().await;
    let (borrower, mut sent) = frontend();
    borrow(&node, &borrower);
    let started_at = node.clock.now();
    let confirm = async {
        let message = sent.next().await.expect("the stream is open");
        borrower.confirm_recalls(message.recall);
    };
    tokio::join!(
        node.near_cache
            .apply_view(Epoch(2), crate::near_cache::Recall::All),
        confirm
    );
    assert_eq!(node.clock.now(), started_at);
}

#[tokio::test(start_paused = true)]
async fn loans_require_the_authority_to_acknowledge_deletes() {
    let node = with_tom().await;
    let (borrower, _sent) = frontend();
    let now = node.clock.now();
    // Lease expiry, settled epoch and expected loan term.
    for (until, settled, lent_ms) in [
        (now.plus(600), 1, 300),
        (now, 1, 0),
        (now.plus(10_000), 0, 0),
        (now.plus(10_000), 1, 500),
    ] {
        node.node_lease.set(until, Epoch(settled));
        assert_eq!(borrow(&node, &borrower), lent_ms, "{until:?} {settled}");
    }
    // A call that was validated against an outdated view.
    let (key, before) = (Bytes::from_static(b"Tom"), node.path.view());
    node.views.send_replace(view(1, 2));
    let call = Call {
        borrow_ms: 500,
        ..call(Op::Get, Role::Owner)
    };
    assert_eq!(node.path.grant_loan(&call, &key, &before, &borrower), 0);
}
