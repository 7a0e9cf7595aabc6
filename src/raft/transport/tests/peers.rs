//! Tests with peers that are down, restart, change address, stall or are removed.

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
async fn a_peer_that_is_down_is_reported_and_found_when_it_is_back() {
    let (mut one, address) = (Node::start(1), unused_address());
    one.set_peers(&[(2, address)]);
    one.send(Lane::Heartbeat, 2, "a");
    assert_eq!(one.next_report().await, Report::Unreachable(NodeId(2)));
    assert_eq!(one.dropped("heartbeat", "unreachable"), 1);

    let mut two = Node::start_at(2, address);
    send_until_delivered(&one, &mut two).await;
    two.stop().await;
    drop(two);
    let began = tokio::time::Instant::now();
    until("another report", || one.reports.try_recv().is_ok()).await;

    let mut two = Node::start_at(2, address);
    send_until_delivered(&one, &mut two).await;
    assert!(began.elapsed() < TIMEOUT);
}

#[tokio::test]
async fn a_message_to_an_unknown_address_is_reported() {
    let mut one = Node::start(1);
    one.send(Lane::Heartbeat, 7, "a");
    assert_eq!(one.next_report().await, Report::Unreachable(NodeId(7)));
    assert_eq!(one.dropped("heartbeat", "no-address"), 1);
}

#[tokio::test]
async fn a_peer_that_moved_is_connected_to_anew() {
    let (one, mut two) = pair();
    one.send(Lane::Append, 2, "here");
    assert_eq!(two.next_text().await, "here");

    let mut elsewhere = Node::start(2);
    one.set_peers(&[(2, elsewhere.address)]);
    send_until_delivered(&one, &mut elsewhere).await;
    assert!(
        two.received.try_recv().is_err(),
        "the old address is no longer used"
    );
}

#[tokio::test]
async fn a_restarted_peer_announces_its_new_address_by_itself() {
    let mut one = Node::start(1);
    one.set_peers(&[(2, unused_address())]);
    let mut two = Node::start(2);
    two.set_peers(&[(1, one.address)]);
    let restarted = Envelope {
        incarnation: Incarnation(2),
        ..envelope(2, 1, "back")
    };
    two.transport.send(Lane::Heartbeat, restarted);
    assert_eq!(one.next_text().await, "back");
    send_until_delivered(&one, &mut two).await;
}

#[tokio::test]
async fn an_address_from_another_cluster_is_not_believed() {
    let (mut one, mut two) = pair();
    let mut foreign_node = Node::start(2);
    foreign_node.set_peers(&[(1, one.address)]);
    let foreign = Envelope {
        cluster: ClusterId(0xbad),
        incarnation: Incarnation(9),
        ..envelope(2, 1, "foreign")
    };
    foreign_node.transport.send(Lane::Heartbeat, foreign);
    assert_eq!(one.next_text().await, "foreign");
    one.send(Lane::Append, 2, "to two");
    assert_eq!(two.next_text().await, "to two");
    assert!(foreign_node.received.try_recv().is_err());
}

#[tokio::test]
async fn a_node_that_the_state_lacks_is_sent_nothing_more() {
    let (mut one, mut two) = pair();
    send_until_delivered(&one, &mut two).await;
    one.set_peers(&[]);
    one.send(Lane::Append, 2, "a");
    until("a report", || {
        one.reports.try_recv() == Ok(Report::Unreachable(NodeId(2)))
    })
    .await;
    assert_eq!(one.dropped("append", "no-address"), 1);
    let open = r#"gcache_raft_connected_peers{lane="append"}"#;
    until("the stream closes", || one.count(open) == 0).await;
}

#[tokio::test]
async fn a_peer_that_accepts_and_says_nothing_is_unreachable() {
    // The kernel completes the TCP handshake, but no server responds.
    let silent = listen((LOOPBACK, 0).into(), "Raft", BACKLOG).unwrap();
    let mut one = Node::start(1);
    one.set_peers(&[(2, silent.local_addr().unwrap())]);
    one.send(Lane::Append, 2, "a");
    assert_eq!(one.next_report().await, Report::Unreachable(NodeId(2)));
    assert_eq!(one.dropped("append", "unreachable"), 1);
}

#[tokio::test]
async fn a_peer_that_falls_silent_is_noticed_by_its_pings() {
    let (mut one, mut two) = pair();
    let (proxy, _made) = Proxy::to(two.address, usize::MAX).await;
    one.set_peers(&[(2, proxy.address)]);
    send_until_delivered(&one, &mut two).await;
    while one.reports.try_recv().is_ok() {}
    proxy.is_stalled.store(true, Ordering::SeqCst);
    // No messages are sent, so only a keepalive ping can detect the stall.
    assert_eq!(one.next_report().await, Report::Unreachable(NodeId(2)));
    proxy.is_stalled.store(false, Ordering::SeqCst);
    send_until_delivered(&one, &mut two).await;
}

#[tokio::test]
async fn losses_in_quick_succession_are_few_reports() {
    let mut one = Node::start(1);
    one.set_peers(&[(2, unused_address())]);
    let began = tokio::time::Instant::now();
    let mut sent = 0;
    until("losses", || {
        for _ in 0..100 {
            one.send(Lane::Append, 2, "a");
        }
        sent += 100;
        one.dropped("append", "unreachable") >= 1000
    })
    .await;
    let mut reports = 0;
    while one.reports.try_recv().is_ok() {
        reports += 1;
    }
    let max_reports = began.elapsed().as_millis() / REPORT_INTERVAL.as_millis() + 1;
    assert!(
        reports >= 1 && reports <= max_reports,
        "{reports} reports of {sent} losses"
    );
}

#[tokio::test]
async fn connections_leave_from_the_nodes_own_address() {
    let listener = TcpListener::bind((LOOPBACK, 0)).await.unwrap();
    let address = Address::from(listener.local_addr().unwrap());
    let own = Ipv4Addr::new(127, 0, 0, 9);
    let caller = own.into();
    let (_, accepted) = tokio::join!(
        timeout(
            Duration::from_millis(100),
            connect::connect(&address, &caller)
        ),
        listener.accept(),
    );
    assert_eq!(accepted.unwrap().1.ip(), own);
}

#[tokio::test]
async fn shutdown_ends_all_tasks() {
    let (one, mut two) = pair();
    let silent = listen((LOOPBACK, 0).into(), "Raft", BACKLOG).unwrap();
    one.set_peers(&[
        (2, two.address),
        (3, silent.local_addr().unwrap()),
        (4, unused_address()),
    ]);
    two.set_peers(&[(1, one.address)]);
    send_until_delivered(&one, &mut two).await;
    for (to, lane) in [(3, Lane::Append), (3, Lane::Snapshot), (4, Lane::Heartbeat)] {
        one.send(lane, to, "a");
    }
    // An idle inbound connection must not block shutdown either.
    let _idle = TcpStream::connect(one.address).await.unwrap();
    with_timeout("all tasks stop", one.stop()).await;
    with_timeout("all tasks stop", two.stop()).await;
    one.set_peers(&[(2, two.address)]);
    assert!(
        one.transport.shared.peers.read().is_empty(),
        "no peer starts after shutdown"
    );
}
