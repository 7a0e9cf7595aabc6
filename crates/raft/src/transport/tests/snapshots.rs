//! Tests that each snapshot arrives intact or fails, with exactly one report.

use super::relay::{Mode, Relay};
use super::*;

const MIB: usize = 1 << 20;

fn sent(to: u64, is_delivered: bool) -> Report {
    Report::SnapshotSent {
        to: NodeId(to),
        is_delivered,
    }
}

#[tokio::test]
async fn a_large_snapshot_arrives_intact_and_is_reported() {
    let (mut node_1, mut node_2) = pair();
    let snapshot = envelope(1, 2, pattern(5 * MIB + 17));
    node_1.transport.send(Lane::Snapshot, snapshot.clone());
    assert_eq!(node_2.next().await, snapshot);
    assert_eq!(node_1.next_report().await, sent(2, true));
    let bytes = r#"gcache_raft_sent_bytes_total{lane="snapshot"}"#;
    assert_eq!(node_1.count(bytes), snapshot.message.len() as u64);
}

#[tokio::test]
async fn an_interrupted_snapshot_is_reported_as_failed() {
    let (mut node_1, mut node_2) = pair();
    let relay = Relay::with_mode(LOOPBACK, node_2.address, Mode::CutAfter(MIB as u64));
    node_1.set_peers(&[(2, relay.address())]);
    node_1.send(Lane::Snapshot, 2, pattern(5 * MIB));
    assert_eq!(node_1.next_report().await, sent(2, false));
    assert_eq!(node_1.dropped("snapshot", "interrupted"), 1);
    until("the interruption is counted", || {
        node_2.dropped("snapshot", "interrupted") == 1
    })
    .await;
    assert!(node_2.received.try_recv().is_err(), "no partial delivery");
    // The failed transfer does not block the next one, which bypasses the relay.
    node_1.set_peers(&[(2, node_2.address)]);
    node_1.send(Lane::Snapshot, 2, pattern(MIB));
    assert_eq!(node_2.next().await.message, pattern(MIB));
    assert_eq!(node_1.next_report().await, sent(2, true));
}

#[tokio::test]
async fn a_snapshot_that_cannot_be_sent_is_reported_as_failed() {
    let (mut node_1, _node_2) = pair();
    node_1.send(Lane::Snapshot, 7, "no address");
    assert_eq!(node_1.next_report().await, sent(7, false));
    node_1.send(Lane::Snapshot, 2, pattern(MAX_SNAPSHOT_BYTES + 1));
    assert_eq!(node_1.next_report().await, sent(2, false));
    node_1.set_peers(&[(3, (LOOPBACK, 1).into())]);
    node_1.send(Lane::Snapshot, 3, "no listener");
    assert_eq!(node_1.next_report().await, sent(3, false));
    for reason in ["no-address", "too-large", "unreachable"] {
        assert_eq!(node_1.dropped("snapshot", reason), 1, "{reason}");
    }
}

#[tokio::test]
async fn a_snapshot_that_raft_does_not_accept_is_reported_as_failed() {
    let (mut node_1, node_2) = pair();
    node_2.is_full.store(true, Ordering::SeqCst);
    node_1.send(Lane::Snapshot, 2, pattern(MIB));
    assert_eq!(node_1.next_report().await, sent(2, false));
    assert_eq!(node_1.dropped("snapshot", "inbox-full"), 1);
    assert_eq!(node_2.dropped("snapshot", "inbox-full"), 1);
}

#[tokio::test]
async fn every_snapshot_to_a_stalled_peer_has_one_outcome() {
    let (mut node_1, node_2) = pair();
    let relay = Relay::with_mode(LOOPBACK, node_2.address, Mode::Plain);
    relay.silence_new(true);
    node_1.set_peers(&[(2, relay.address())]);
    node_1.send(Lane::Snapshot, 2, pattern(MIB));
    until("the transfer starts", || relay.accepted() >= 1).await;
    node_1.send(Lane::Snapshot, 2, "waits");
    node_1.send(Lane::Snapshot, 2, "one too many");
    assert_eq!(node_1.next_report().await, sent(2, false));
    assert_eq!(node_1.dropped("snapshot", "queue-full"), 1);
    // Removing the peer fails the two remaining snapshots.
    node_1.set_peers(&[]);
    assert_eq!(node_1.next_report().await, sent(2, false));
    assert_eq!(node_1.next_report().await, sent(2, false));
    node_1.stop().await;
    assert!(node_1.reports.try_recv().is_err(), "none is reported twice");
}

#[tokio::test]
async fn a_stalled_snapshot_does_not_delay_messages() {
    let (node_1, mut node_2) = pair();
    let relay = Relay::with_mode(LOOPBACK, node_2.address, Mode::Plain);
    node_1.set_peers(&[(2, relay.address())]);
    for lane in [Lane::Heartbeat, Lane::Append] {
        node_1.send(lane, 2, "before");
        assert_eq!(node_2.next_text().await, "before");
    }
    until("a connection per lane", || relay.accepted() >= 2).await;
    relay.silence_new(true);
    node_1.send(Lane::Snapshot, 2, pattern(MAX_SNAPSHOT_BYTES));
    until("a snapshot connection", || relay.accepted() >= 3).await;
    for lane in [Lane::Heartbeat, Lane::Append] {
        node_1.send(lane, 2, "meanwhile");
        assert_eq!(node_2.next_text().await, "meanwhile");
    }
}
