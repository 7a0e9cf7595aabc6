//! Tests that invalid input on the Raft port is rejected without affecting other peers.

use futures_util::stream;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tonic::Code;
use tonic::transport::Channel;

use super::super::proto::raft_client::RaftClient;
use super::super::wire::{chunks, encode};
use super::*;
use gcache_runtime::net::{Caller, Connection};

/// Connects a client that does not enforce the transport's limits.
async fn client(node: &Node) -> RaftClient<Connection> {
    let endpoint = Channel::from_shared(format!("http://{}", node.address)).unwrap();
    let channel = endpoint.connect().await.unwrap();
    RaftClient::new(Caller::from(std::net::Ipv4Addr::LOCALHOST).over(channel))
}

/// Sends appends on a new stream, and returns its final error code, if any.
async fn appends(node: &Node, envelopes: Vec<proto::Envelope>) -> Option<Code> {
    let stream = client(node).await.appends(stream::iter(envelopes)).await;
    let mut responses = match stream {
        Ok(responses) => responses.into_inner(),
        Err(status) => return Some(status.code()),
    };
    match with_timeout("the stream ends", responses.message()).await {
        Ok(None) => None,
        Ok(Some(nack)) => panic!("{nack:?}"),
        Err(status) => Some(status.code()),
    }
}

#[tokio::test]
async fn garbage_on_the_port_is_harmless() {
    let (node_1, mut node_2) = pair();
    node_1.send(Lane::Append, 2, "before");
    assert_eq!(node_2.next_text().await, "before");
    for garbage in [
        b"GET / HTTP/1.1\r\nHost: a\r\n\r\n".to_vec(),
        vec![0xff; 100_000],
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\nnonsense that is no frame".to_vec(),
    ] {
        let mut stream = TcpStream::connect(node_2.address).await.unwrap();
        // The server may close the connection before the write completes.
        let _ = stream.write_all(&garbage).await;
        let mut rest = Vec::new();
        let _ = with_timeout("the server closes", stream.read_to_end(&mut rest)).await;
    }
    let _silent = TcpStream::connect(node_2.address).await.unwrap();
    node_1.send(Lane::Append, 2, "after");
    assert_eq!(node_2.next_text().await, "after");
    assert_eq!(
        node_1.count(r#"gcache_raft_connects_total{lane="append"}"#),
        1
    );
}

#[tokio::test]
async fn an_invalid_envelope_ends_its_stream() {
    let mut node_2 = Node::start(2);
    let valid = || encode(envelope(1, 2, "sound"), None);
    let no_cluster = proto::Envelope {
        cluster: Bytes::from_static(b"abc"),
        ..valid()
    };
    let other_sender = proto::Envelope { from: 3, ..valid() };
    let other_addressee = proto::Envelope { to: 3, ..valid() };
    for invalid in [no_cluster, other_sender, other_addressee] {
        let code = appends(&node_2, vec![valid(), invalid]).await;
        assert_eq!(code, Some(Code::InvalidArgument));
        assert_eq!(node_2.next_text().await, "sound", "earlier messages arrive");
    }
    assert_eq!(node_2.dropped("append", "malformed"), 3);
    assert_eq!(appends(&node_2, vec![valid()]).await, None);
    until("all streams are unregistered", || {
        !node_2
            .transport
            .refuse(Sender::from(&envelope(1, 2, "")), Refusal::Removed)
    })
    .await;
}

#[tokio::test]
async fn an_oversized_envelope_is_rejected_and_counted() {
    let (node_1, mut node_2) = pair();
    let huge = encode(envelope(1, 2, pattern(MAX_WIRE_BYTES)), None);
    assert_eq!(appends(&node_2, vec![huge]).await, Some(Code::OutOfRange));
    assert_eq!(node_2.dropped("append", "too-large"), 1);
    node_1.send(Lane::Append, 2, "small");
    assert_eq!(node_2.next_text().await, "small");
}

#[tokio::test]
async fn an_inconsistent_snapshot_is_rejected() {
    let mut node_2 = Node::start(2);
    let snapshot = || chunks(envelope(1, 2, pattern(3 * SNAPSHOT_CHUNK_BYTES)));
    let mut oversized: Vec<_> = snapshot().collect();
    oversized[0].total_bytes = MAX_SNAPSHOT_BYTES as u64 + 1;
    let short = snapshot().take(2).collect();
    let headless = snapshot().skip(1).collect();
    for (invalid, code) in [
        (oversized, Code::OutOfRange),
        (short, Code::DataLoss),
        (headless, Code::InvalidArgument),
        (Vec::new(), Code::InvalidArgument),
    ] {
        let result = client(&node_2).await.snapshot(stream::iter(invalid)).await;
        assert_eq!(result.unwrap_err().code(), code);
    }
    assert!(node_2.received.try_recv().is_err());
    let endless = chunks(envelope(1, 2, pattern(SNAPSHOT_CHUNK_BYTES))).cycle_data();
    let result = client(&node_2).await.snapshot(stream::iter(endless)).await;
    assert_eq!(result.unwrap_err().code(), Code::OutOfRange);
}

/// Extends a snapshot with an endless sequence of chunks.
trait CycleData {
    fn cycle_data(self) -> impl Iterator<Item = proto::SnapshotChunk> + Send + 'static;
}

impl<I: Iterator<Item = proto::SnapshotChunk> + Send + 'static> CycleData for I {
    fn cycle_data(self) -> impl Iterator<Item = proto::SnapshotChunk> + Send + 'static {
        self.chain(std::iter::repeat_with(|| proto::SnapshotChunk {
            data: pattern(SNAPSHOT_CHUNK_BYTES),
            ..Default::default()
        }))
    }
}

#[tokio::test]
async fn concurrent_incoming_snapshots_are_limited() {
    let node_2 = Node::start(2);
    let stalled = || stream::pending::<proto::SnapshotChunk>();
    let mut open = Vec::new();
    let mut rejection = None;
    while rejection.is_none() {
        let mut client = client(&node_2).await;
        let mut call = Box::pin(async move { client.snapshot(stalled()).await });
        // An accepted call stays open.
        match timeout(Duration::from_millis(200), &mut call).await {
            Ok(response) => rejection = Some(response.unwrap_err().code()),
            Err(_) => open.push(call),
        }
        assert!(open.len() < 20, "no limit was enforced");
    }
    assert_eq!(rejection, Some(Code::ResourceExhausted));
}
