//! Unknown peers at the control plane's ports: each is refused with a reason, and has no effect on the cluster.

use std::net::Ipv4Addr;

use gcache_core::topology::commands::Command;
use gcache_rpc::control_proto::enter_reply::Outcome;
use gcache_runtime::net::Caller;
use gcache_types::ids::NodeId;
use prost::bytes::Bytes;
use tonic::client::Grpc;
use tonic::transport::Channel;
use tonic_prost::ProstCodec;

use crate::harness::control::{Absent, assert_kept};
use crate::testkit::builder::Builder;
use crate::testkit::http::{Connection, request};
use crate::testkit::processes::Processes;
use crate::testkit::wait::{in_time, until};

/// The fields of `gcache.raft.v1.Envelope` that an unknown peer sends.
#[derive(Clone, prost::Message)]
struct Envelope {
    #[prost(bytes = "bytes", tag = "1")]
    cluster: Bytes,
    #[prost(uint64, tag = "2")]
    from: u64,
    #[prost(uint64, tag = "3")]
    incarnation: u64,
    #[prost(uint64, tag = "4")]
    to: u64,
    #[prost(bytes = "bytes", tag = "5")]
    message: Bytes,
}

/// `gcache.raft.v1.Nack`.
#[derive(Clone, prost::Message)]
struct Nack {
    #[prost(int32, tag = "1")]
    reason: i32,
}

/// The methods of the control plane.
const PROTO: &str = include_str!("../../../proto/control.proto");

const WRONG_CLUSTER: i32 = 1;
const UNACCEPTABLE: i32 = 5;

/// Sends one envelope repeatedly, until it is refused or the stream ends.
async fn told(controlled: &Processes, node: usize, envelope: Envelope) -> Result<i32, String> {
    let caller = Caller::from(Ipv4Addr::LOCALHOST);
    told_as(&caller, controlled, node, envelope).await
}

/// As [`told`], from this caller.
async fn told_as(
    caller: &Caller,
    controlled: &Processes,
    node: usize,
    envelope: Envelope,
) -> Result<i32, String> {
    let channel = Channel::from_shared(format!("http://{}", controlled.raft(node)));
    let channel = channel.expect("an address is a URL").connect().await;
    let mut client = Grpc::new(caller.over(channel.expect("the node listens")));
    client.ready().await.expect("the connection is open");
    let codec = ProstCodec::<Envelope, Nack>::default();
    let path = http::uri::PathAndQuery::from_static("/gcache.raft.v1.Raft/Heartbeats");
    let mut ticks = tokio::time::interval(std::time::Duration::from_millis(20));
    let stream = futures_util::stream::poll_fn(move |cx| {
        let envelope = envelope.clone();
        ticks.poll_tick(cx).map(|_| Some(envelope))
    });
    let answers = client
        .streaming(tonic::Request::new(stream), path, codec)
        .await;
    let answers = answers.map_err(|status| status.message().to_owned());
    let mut answers = answers?.into_inner();
    let answer = in_time("an unknown peer gets a response", answers.message()).await;
    match answer {
        Ok(nack) => Ok(nack
            .expect("a reason is sent before the stream ends")
            .reason),
        Err(status) => Err(status.message().to_owned()),
    }
}

async fn refused(controlled: &Processes, cluster: &[u8], command: &[u8]) -> String {
    match controlled.enter(0, cluster, command.to_vec()).await {
        Ok(Outcome::Refused(why)) | Err(why) => why,
        Ok(other) => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn invalid_or_forbidden_commands_are_refused_with_a_reason() {
    let controlled = Builder::new(3).start_control_plane().await;
    let before = controlled.settled().await;
    let cluster = before[0].cluster.to_vec();
    let join = Absent::default().next();
    let remove = Command::RemoveMember(NodeId(1)).encode();
    let other = [7; 16];
    for (cluster, command, words) in [
        (&cluster[..], &b"\xff\xff\xff\xff"[..], "malformed"),
        (&cluster, b"", "the version is missing"),
        (&cluster, &remove, "must be a join, resume or leave"),
        (&other, &join, "this node belongs to cluster"),
        (b"12345", &join, "16 bytes"),
    ] {
        let why = refused(&controlled, cluster, command).await;
        assert!(why.contains(words), "{why:?} for {cluster:?} {command:?}");
    }
    let oversized = vec![0; 5 << 20];
    let why = refused(&controlled, &cluster, &oversized).await;
    assert!(why.contains("too large"), "{why}");
    let after = controlled.settled().await;
    assert_eq!(before, after, "nothing has changed");
}

#[tokio::test]
async fn every_control_method_checks_its_caller() {
    let controlled = Builder::new(1).start_control_plane().await;
    let channel = Channel::from_shared(format!("http://{}", controlled.grpc(0)));
    let channel = channel.expect("an address is a URL").connect().await;
    let mut client = Grpc::new(channel.expect("the node listens"));
    let methods = PROTO.lines().filter_map(|line| {
        let method = line.trim().strip_prefix("rpc ")?;
        method.split_once('(').map(|(name, _)| name)
    });
    let mut refused = Vec::new();
    for method in methods {
        client.ready().await.expect("the connection is open");
        let path = format!("/gcache.control.v1.Control/{method}");
        let path = path.parse().expect("the path is valid");
        let nothing = tonic::Request::new(());
        let codec = ProstCodec::<(), ()>::default();
        let answer = client.unary(nothing, path, codec).await;
        let why = answer.err().map(|status| status.message().to_owned());
        if why.is_some_and(|why| why.contains("the caller sent no cluster name")) {
            refused.push(method);
        }
    }
    // An older executable calls the other two methods, which report that it is too old.
    let all = "Watch Commit Transfer Renew Settle Reach CheckGroups Followers Remove";
    assert_eq!(refused.join(" "), all);
}

#[tokio::test]
async fn raft_messages_from_non_members_are_refused_with_a_reason() {
    let controlled = Builder::new(3).start_control_plane().await;
    let before = controlled.settled().await;
    let of_another = Envelope {
        cluster: Bytes::from_static(&[7; 16]),
        from: 2,
        incarnation: 1,
        to: before[0].node,
        message: Bytes::from_static(b"\x08\x05"),
    };
    let answer = told(&controlled, 0, of_another.clone()).await;
    assert_eq!(answer, Ok(WRONG_CLUSTER));
    let caller = Caller {
        security: gcache_runtime::security::Security::default(),
        address: Ipv4Addr::LOCALHOST.into(),
        cluster: "west".into(),
    };
    let why = told_as(&caller, &controlled, 0, of_another.clone()).await;
    let why = why.unwrap_err();
    assert!(why.contains("the caller belongs to \"west\""), "{why}");
    let garbage = Envelope {
        cluster: before[0].cluster.clone(),
        from: before[1].node,
        message: Bytes::from_static(b"\xff\xff\xff\xff"),
        ..of_another.clone()
    };
    assert_eq!(told(&controlled, 0, garbage).await, Ok(UNACCEPTABLE));
    let nobody = Envelope {
        cluster: Bytes::from_static(b"short"),
        ..of_another
    };
    let why = told(&controlled, 0, nobody).await.unwrap_err();
    assert!(
        why.contains("a cluster id must be 16 bytes, got 5"),
        "{why}"
    );
    let counted = controlled.node_metric(0, "gcache_raft_refused_messages_total");
    assert!(counted.await >= 2.0);

    // Connections that do not speak HTTP/2 are closed.
    for words in [
        request("GET", "/", &[], b""),
        b"\x00garbage\xff".repeat(100),
    ] {
        let mut stranger = Connection::open(controlled.raft(0)).await.unwrap();
        stranger.send(&words).await.unwrap();
        // Both a close and a reset are acceptable.
        let _rest = in_time("the connection is closed", stranger.rest()).await;
    }

    let mut absent = Absent::default();
    controlled.commit(&mut absent).await;
    let after = until("the leader is unchanged", async || {
        let said = controlled.settled().await;
        if said[0].term == before[0].term {
            Ok(said)
        } else {
            Err(said)
        }
    })
    .await;
    assert_kept(&after, &absent);
}
