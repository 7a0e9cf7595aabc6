//! Tests of message delivery: ordering, lane independence, size limits and rejections.

use std::pin::Pin;

use futures_util::Stream;
use tonic::{Request, Response, Status, Streaming};

use super::super::proto::raft_server::{Raft, RaftServer};
use super::*;

#[tokio::test]
async fn messages_arrive_in_order_on_each_lane() {
    let (node_1, mut node_2) = pair();
    for number in 0..50 {
        node_1.send(Lane::Heartbeat, 2, format!("h{number}"));
        node_1.send(Lane::Append, 2, format!("a{number}"));
    }
    let mut all = Vec::new();
    for _ in 0..100 {
        all.push(node_2.next_text().await);
    }
    for lane in ["h", "a"] {
        let lane_messages: Vec<_> = all.iter().filter(|text| text.starts_with(lane)).collect();
        let sent: Vec<_> = (0..50).map(|number| format!("{lane}{number}")).collect();
        assert!(lane_messages.into_iter().eq(&sent), "{all:?}");
    }
    assert_eq!(
        node_2.count(r#"gcache_raft_received_messages_total{lane="append"}"#),
        50
    );
    assert_eq!(
        node_1.count(r#"gcache_raft_sent_messages_total{lane="heartbeat"}"#),
        50
    );
    assert_eq!(
        node_1.count(r#"gcache_raft_connects_total{lane="append"}"#),
        1
    );
    node_1.stop().await;
    node_2.stop().await;
}

#[tokio::test]
async fn an_envelope_arrives_as_it_was_sent() {
    let (node_1, mut node_2) = (Node::start(1), Node::start(2));
    let sent = envelope(1, 2, pattern(MAX_APPEND_BYTES));
    let (transport, address, envelope) = (node_1.transport.clone(), node_2.address, sent.clone());
    // Like the driver, send from a thread without a runtime.
    let driver = std::thread::spawn(move || {
        transport.set_addresses([listing(2, 1, address)]);
        transport.send(Lane::Append, envelope);
    });
    driver.join().unwrap();
    assert_eq!(node_2.next().await, sent);
}

/// A server that forwards heartbeats to the test but never reads appends.
struct StallingServer {
    heartbeats: mpsc::UnboundedSender<Bytes>,
    unread: mpsc::UnboundedSender<Streaming<proto::Envelope>>,
}

type Nacks = Pin<Box<dyn Stream<Item = Result<proto::Nack, Status>> + Send>>;

#[tonic::async_trait]
impl Raft for StallingServer {
    type HeartbeatsStream = Nacks;
    type AppendsStream = Nacks;

    async fn heartbeats(
        &self,
        request: Request<Streaming<proto::Envelope>>,
    ) -> Result<Response<Nacks>, Status> {
        let (mut inbound, heartbeats) = (request.into_inner(), self.heartbeats.clone());
        tokio::spawn(async move {
            while let Ok(Some(envelope)) = inbound.message().await {
                let _ = heartbeats.send(envelope.message);
            }
        });
        Ok(Response::new(Box::pin(futures_util::stream::pending())))
    }

    async fn appends(
        &self,
        request: Request<Streaming<proto::Envelope>>,
    ) -> Result<Response<Nacks>, Status> {
        self.unread.send(request.into_inner()).unwrap();
        Ok(Response::new(Box::pin(futures_util::stream::pending())))
    }

    async fn snapshot(
        &self,
        _: Request<Streaming<proto::SnapshotChunk>>,
    ) -> Result<Response<proto::SnapshotReply>, Status> {
        Err(Status::unavailable("no snapshots here"))
    }
}

#[tokio::test]
async fn a_full_append_queue_does_not_delay_heartbeats() {
    let listener = listen((LOOPBACK, 0).into(), "Raft", BACKLOG).unwrap();
    let address = listener.local_addr().unwrap();
    let (heartbeats, mut heartbeat_rx) = mpsc::unbounded_channel();
    let (unread, mut stalled) = mpsc::unbounded_channel();
    let service = RaftServer::new(StallingServer { heartbeats, unread });
    let serving = tonic::transport::Server::builder()
        .add_service(service)
        .serve_with_incoming(gcache_runtime::net::incoming(
            listener,
            4,
            ::metrics::Gauge::noop(),
        ));
    let server = tokio::spawn(serving);

    let mut node_1 = Node::start(1);
    node_1.set_peers(&[(2, address)]);
    node_1.send(Lane::Append, 2, pattern(MAX_APPEND_BYTES));
    let _unread = with_timeout("a stream", stalled.recv()).await.unwrap();
    // Fill the socket buffers, the flow control windows and the queue.
    until("a full queue", || {
        node_1.send(Lane::Append, 2, pattern(MAX_APPEND_BYTES / 4));
        node_1.dropped("append", "queue-full") > 0
    })
    .await;
    assert_eq!(node_1.next_report().await, Report::Unreachable(NodeId(2)));
    for number in 0..20 {
        node_1.send(Lane::Heartbeat, 2, format!("{number}"));
        let heartbeat = with_timeout("a heartbeat", heartbeat_rx.recv())
            .await
            .unwrap();
        assert_eq!(heartbeat, number.to_string());
        node_1.send(Lane::Append, 2, pattern(MAX_APPEND_BYTES));
    }
    assert_eq!(node_1.dropped("heartbeat", "queue-full"), 0);
    server.abort();
}

#[tokio::test]
async fn an_oversized_message_is_dropped_counted_and_reported() {
    let (mut node_1, mut node_2) = pair();
    node_1.send(Lane::Heartbeat, 2, pattern(MAX_HEARTBEAT_BYTES + 1));
    node_1.send(Lane::Append, 2, pattern(MAX_APPEND_BYTES + 1));
    node_1.send(Lane::Append, 2, "small");
    assert_eq!(node_2.next_text().await, "small");
    assert_eq!(node_1.next_report().await, Report::Unreachable(NodeId(2)));
    assert_eq!(node_1.dropped("heartbeat", "too-large"), 1);
    assert_eq!(node_1.dropped("append", "too-large"), 1);
}

#[tokio::test]
async fn a_full_inbox_drops_messages_but_keeps_the_stream() {
    let (node_1, mut node_2) = pair();
    node_2.is_full.store(true, Ordering::SeqCst);
    node_1.send(Lane::Append, 2, "lost");
    until("a loss", || node_2.dropped("append", "inbox-full") == 1).await;
    node_2.is_full.store(false, Ordering::SeqCst);
    node_1.send(Lane::Append, 2, "taken");
    assert_eq!(node_2.next_text().await, "taken");
    assert_eq!(
        node_1.count(r#"gcache_raft_connects_total{lane="append"}"#),
        1
    );
}

#[tokio::test]
async fn only_the_rejected_sender_receives_the_reason() {
    let (mut node_1, mut node_2) = pair();
    let mut same_id = Node::start(1);
    same_id.set_peers(&[(2, node_2.address)]);
    node_1.send(Lane::Heartbeat, 2, "ours");
    node_2.next().await;
    let foreign = Envelope {
        cluster: ClusterId(0xbad),
        ..envelope(1, 2, "theirs")
    };
    same_id.transport.send(Lane::Append, foreign.clone());
    let sender = Sender::from(&node_2.next().await);
    assert_eq!(sender, Sender::from(&foreign));

    assert!(node_2.transport.refuse(sender, Refusal::WrongCluster));
    let refused = |refusal| Report::Refused {
        by: NodeId(2),
        refusal,
    };
    assert_eq!(same_id.next_report().await, refused(Refusal::WrongCluster));
    // The other sender's first report must be its own rejection.
    let local_sender = Sender::from(&envelope(1, 2, ""));
    assert!(node_2.transport.refuse(local_sender, Refusal::Removed));
    assert_eq!(node_1.next_report().await, refused(Refusal::Removed));
    let received_refusal = r#"gcache_raft_refusals_total{side="heard",reason="removed"}"#;
    assert_eq!(node_1.count(received_refusal), 1);

    let unknown_sender = Sender {
        incarnation: Incarnation(9),
        ..local_sender
    };
    assert!(
        !node_2
            .transport
            .refuse(unknown_sender, Refusal::StaleIncarnation)
    );
}
