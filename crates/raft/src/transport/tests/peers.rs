//! Tests with peers that are down, restart, change address, stall or are removed.

use super::relay::{Mode, Relay};
use super::*;

/// Returns an address without a listener.
fn unused_address() -> SocketAddr {
    let listener = listen((LOOPBACK, 0).into(), "Raft", BACKLOG).unwrap();
    listener.local_addr().unwrap()
}

/// Sends messages until one arrives.
async fn send_until_delivered(from: &Node, to: &mut Node) {
    until("a message", || {
        from.send(Lane::Append, to.id.0, "a");
        to.received.try_recv().is_ok()
    })
    .await;
}

#[tokio::test]
async fn a_peer_that_is_down_is_reported_and_reconnected_when_it_returns() {
    let (mut node_1, address) = (Node::start(1), unused_address());
    node_1.set_peers(&[(2, address)]);
    node_1.send(Lane::Heartbeat, 2, "a");
    assert_eq!(node_1.next_report().await, Report::Unreachable(NodeId(2)));
    assert_eq!(node_1.dropped("heartbeat", "unreachable"), 1);

    let mut node_2 = Node::start_at(2, address);
    send_until_delivered(&node_1, &mut node_2).await;
    node_2.stop().await;
    drop(node_2);
    let started_at = tokio::time::Instant::now();
    until("another report", || node_1.reports.try_recv().is_ok()).await;

    let mut node_2 = Node::start_at(2, address);
    send_until_delivered(&node_1, &mut node_2).await;
    assert!(started_at.elapsed() < TIMEOUT);
}

#[tokio::test]
async fn a_message_to_an_unknown_address_is_reported() {
    let mut node_1 = Node::start(1);
    node_1.send(Lane::Heartbeat, 7, "a");
    assert_eq!(node_1.next_report().await, Report::Unreachable(NodeId(7)));
    assert_eq!(node_1.dropped("heartbeat", "no-address"), 1);
}

#[tokio::test]
async fn a_peer_is_reconnected_at_its_new_address() {
    let (node_1, mut node_2) = pair();
    node_1.send(Lane::Append, 2, "here");
    assert_eq!(node_2.next_text().await, "here");

    let mut moved_node = Node::start(2);
    node_1.set_peers(&[(2, moved_node.address)]);
    send_until_delivered(&node_1, &mut moved_node).await;
    assert!(
        node_2.received.try_recv().is_err(),
        "the old address is no longer used"
    );
}

#[tokio::test]
async fn a_restarted_peer_announces_its_new_address_by_itself() {
    let mut node_1 = Node::start(1);
    node_1.set_peers(&[(2, unused_address())]);
    let mut node_2 = Node::start(2);
    node_2.set_peers(&[(1, node_1.address)]);
    let restarted = Envelope {
        incarnation: Incarnation(2),
        ..envelope(2, 1, "back")
    };
    node_2.transport.send(Lane::Heartbeat, restarted);
    assert_eq!(node_1.next_text().await, "back");
    send_until_delivered(&node_1, &mut node_2).await;
}

#[tokio::test]
async fn an_address_from_another_cluster_is_ignored() {
    let (mut node_1, mut node_2) = pair();
    let mut foreign_node = Node::start(2);
    foreign_node.set_peers(&[(1, node_1.address)]);
    let foreign = Envelope {
        cluster: ClusterId(0xbad),
        incarnation: Incarnation(9),
        ..envelope(2, 1, "foreign")
    };
    foreign_node.transport.send(Lane::Heartbeat, foreign);
    assert_eq!(node_1.next_text().await, "foreign");
    node_1.send(Lane::Append, 2, "to two");
    assert_eq!(node_2.next_text().await, "to two");
    assert!(foreign_node.received.try_recv().is_err());
}

#[tokio::test]
async fn sending_stops_to_a_node_missing_from_the_state() {
    let (mut node_1, mut node_2) = pair();
    send_until_delivered(&node_1, &mut node_2).await;
    node_1.set_peers(&[]);
    node_1.send(Lane::Append, 2, "a");
    until("a report", || {
        node_1.reports.try_recv() == Ok(Report::Unreachable(NodeId(2)))
    })
    .await;
    assert_eq!(node_1.dropped("append", "no-address"), 1);
    let open = r#"gcache_raft_connected_peers{lane="append"}"#;
    until("the stream closes", || node_1.count(open) == 0).await;
}

#[tokio::test]
async fn a_peer_that_accepts_but_never_responds_is_unreachable() {
    // The kernel completes the TCP handshake, but no server responds.
    let silent = listen((LOOPBACK, 0).into(), "Raft", BACKLOG).unwrap();
    let mut node_1 = Node::start(1);
    node_1.set_peers(&[(2, silent.local_addr().unwrap())]);
    node_1.send(Lane::Append, 2, "a");
    assert_eq!(node_1.next_report().await, Report::Unreachable(NodeId(2)));
    assert_eq!(node_1.dropped("append", "unreachable"), 1);
}

#[tokio::test]
async fn pings_detect_an_unresponsive_peer() {
    let (mut node_1, mut node_2) = pair();
    let relay = Relay::with_mode(LOOPBACK, node_2.address, Mode::Plain);
    node_1.set_peers(&[(2, relay.address())]);
    send_until_delivered(&node_1, &mut node_2).await;
    while node_1.reports.try_recv().is_ok() {}
    relay.silence_new(true);
    relay.silence();
    // No messages are sent, so only a keepalive ping can detect the stall.
    assert_eq!(node_1.next_report().await, Report::Unreachable(NodeId(2)));
    relay.silence_new(false);
    send_until_delivered(&node_1, &mut node_2).await;
}

#[tokio::test]
async fn reports_of_rapid_losses_are_coalesced() {
    let mut node_1 = Node::start(1);
    node_1.set_peers(&[(2, unused_address())]);
    let started_at = tokio::time::Instant::now();
    let mut sent = 0;
    until("losses", || {
        for _ in 0..100 {
            node_1.send(Lane::Append, 2, "a");
        }
        sent += 100;
        node_1.dropped("append", "unreachable") >= 1000
    })
    .await;
    let mut reports = 0;
    while node_1.reports.try_recv().is_ok() {
        reports += 1;
    }
    let max_reports = started_at.elapsed().as_millis() / REPORT_INTERVAL.as_millis() + 1;
    assert!(
        reports >= 1 && reports <= max_reports,
        "{reports} reports of {sent} losses"
    );
}

#[tokio::test]
async fn connections_use_the_nodes_own_source_address() {
    let listener = TcpListener::bind((LOOPBACK, 0)).await.unwrap();
    let address = Address::from(listener.local_addr().unwrap());
    let source_ip = Ipv4Addr::new(127, 0, 0, 9);
    let caller = source_ip.into();
    let (_, accepted) = tokio::join!(
        timeout(
            Duration::from_millis(100),
            connect::connect(&address, &caller)
        ),
        listener.accept(),
    );
    assert_eq!(accepted.unwrap().1.ip(), source_ip);
}

#[tokio::test]
async fn shutdown_ends_all_tasks() {
    let (node_1, mut node_2) = pair();
    let silent = listen((LOOPBACK, 0).into(), "Raft", BACKLOG).unwrap();
    node_1.set_peers(&[
        (2, node_2.address),
        (3, silent.local_addr().unwrap()),
        (4, unused_address()),
    ]);
    node_2.set_peers(&[(1, node_1.address)]);
    send_until_delivered(&node_1, &mut node_2).await;
    for (to, lane) in [(3, Lane::Append), (3, Lane::Snapshot), (4, Lane::Heartbeat)] {
        node_1.send(lane, to, "a");
    }
    // An idle inbound connection must not block shutdown either.
    let _idle = TcpStream::connect(node_1.address).await.unwrap();
    with_timeout("all tasks stop", node_1.stop()).await;
    with_timeout("all tasks stop", node_2.stop()).await;
    node_1.set_peers(&[(2, node_2.address)]);
    assert!(
        node_1.transport.shared.peers.read().is_empty(),
        "no peer starts after shutdown"
    );
}
