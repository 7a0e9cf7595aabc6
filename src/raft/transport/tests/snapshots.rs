//! Tests that each snapshot arrives intact or fails, with exactly one report.

use super::*;

const MIB: usize = 1 << 20;

fn sent(to: u64, is_delivered: bool) -> Report {
    Report::SnapshotSent {
        to: NodeId(to),
        is_delivered,
    }
}

#[tokio::test]
async fn a_large_snapshot_arrives_whole_and_is_reported() {
    let (mut one, mut two) = pair();
    let snapshot = envelope(1, 2, pattern(5 * MIB + 17));
    one.transport.send(Lane::Snapshot, snapshot.clone());
    assert_eq!(two.next().await, snapshot);
    assert_eq!(one.next_report().await, sent(2, true));
    let bytes = r#"gcache_raft_sent_bytes_total{lane="snapshot"}"#;
    assert_eq!(one.count(bytes), snapshot.message.len() as u64);
}

#[tokio::test]
async fn an_interrupted_snapshot_is_reported_as_failed() {
    let (mut one, mut two) = pair();
    let (proxy, _made) = Proxy::to(two.address, MIB).await;
    one.set_peers(&[(2, proxy.address)]);
    one.send(Lane::Snapshot, 2, pattern(5 * MIB));
    assert_eq!(one.next_report().await, sent(2, false));
    assert_eq!(one.dropped("snapshot", "interrupted"), 1);
    until("the interruption is counted", || {
        two.dropped("snapshot", "interrupted") == 1
    })
    .await;
    assert!(two.received.try_recv().is_err(), "no partial delivery");
    // The failed transfer does not block the next one, which bypasses the proxy.
    one.set_peers(&[(2, two.address)]);
    one.send(Lane::Snapshot, 2, pattern(MIB));
    assert_eq!(two.next().await.message, pattern(MIB));
    assert_eq!(one.next_report().await, sent(2, true));
}

#[tokio::test]
async fn a_snapshot_that_cannot_be_sent_is_reported_as_failed() {
    let (mut one, _two) = pair();
    one.send(Lane::Snapshot, 7, "no address");
    assert_eq!(one.next_report().await, sent(7, false));
    one.send(Lane::Snapshot, 2, pattern(MAX_SNAPSHOT_BYTES + 1));
    assert_eq!(one.next_report().await, sent(2, false));
    one.set_peers(&[(3, (LOOPBACK, 1).into())]);
    one.send(Lane::Snapshot, 3, "no listener");
    assert_eq!(one.next_report().await, sent(3, false));
    for reason in ["no-address", "too-large", "unreachable"] {
        assert_eq!(one.dropped("snapshot", reason), 1, "{reason}");
    }
}

#[tokio::test]
async fn a_snapshot_that_raft_does_not_take_is_reported_as_failed() {
    let (mut one, two) = pair();
    two.is_full.store(true, Ordering::SeqCst);
    one.send(Lane::Snapshot, 2, pattern(MIB));
    assert_eq!(one.next_report().await, sent(2, false));
    assert_eq!(one.dropped("snapshot", "inbox-full"), 1);
    assert_eq!(two.dropped("snapshot", "inbox-full"), 1);
}

#[tokio::test]
async fn every_snapshot_to_a_stalled_peer_has_one_outcome() {
    let (mut one, two) = pair();
    let (proxy, mut made) = Proxy::to(two.address, usize::MAX).await;
    proxy.is_stalled.store(true, Ordering::SeqCst);
    one.set_peers(&[(2, proxy.address)]);
    one.send(Lane::Snapshot, 2, pattern(MIB));
    with_timeout("the transfer starts", made.recv()).await;
    one.send(Lane::Snapshot, 2, "waits");
    one.send(Lane::Snapshot, 2, "one too many");
    assert_eq!(one.next_report().await, sent(2, false));
    assert_eq!(one.dropped("snapshot", "queue-full"), 1);
    // Removing the peer fails the two remaining snapshots.
    one.set_peers(&[]);
    assert_eq!(one.next_report().await, sent(2, false));
    assert_eq!(one.next_report().await, sent(2, false));
    one.stop().await;
    assert!(one.reports.try_recv().is_err(), "none is reported twice");
}

#[tokio::test]
async fn a_stalled_snapshot_does_not_delay_messages() {
    let (one, mut two) = pair();
    let (proxy, mut made) = Proxy::to(two.address, usize::MAX).await;
    one.set_peers(&[(2, proxy.address)]);
    for lane in [Lane::Heartbeat, Lane::Append] {
        one.send(lane, 2, "before");
        assert_eq!(two.next_text().await, "before");
        with_timeout("a lane connection", made.recv()).await;
    }
    proxy.blackholes_new.store(true, Ordering::SeqCst);
    one.send(Lane::Snapshot, 2, pattern(MAX_SNAPSHOT_BYTES));
    with_timeout("a snapshot connection", made.recv()).await;
    for lane in [Lane::Heartbeat, Lane::Append] {
        one.send(lane, 2, "meanwhile");
        assert_eq!(two.next_text().await, "meanwhile");
    }
}
