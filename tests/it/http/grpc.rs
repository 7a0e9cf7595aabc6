//! What a node offers to any gRPC client: lookups, health and reflection.

use gcache_rpc::proto::cache_client::CacheClient;
use gcache_rpc::proto::{Call, GetReply, GetRequest, PipelineRequest, Via};
use tokio_stream::StreamExt;
use tonic::{Code, Request, Status};
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;
use tonic_reflection::pb::v1::ServerReflectionRequest;
use tonic_reflection::pb::v1::server_reflection_client::ServerReflectionClient;
use tonic_reflection::pb::v1::server_reflection_request::MessageRequest;
use tonic_reflection::pb::v1::server_reflection_response::MessageResponse;

use crate::harness::grpc::connect;
use crate::harness::layout::Layout;
use crate::testkit::builder::Builder;
use crate::testkit::http::get;
use crate::testkit::processes::Processes;
use crate::testkit::wait::in_time;

/// The request with which a frontend opens a pipeline.
fn from_frontend<T>(messages: T) -> Request<T> {
    let mut request = Request::new(messages);
    let headers = request.metadata_mut();
    headers.insert("gcache-marks-behind-reads", "true".parse().unwrap());
    request
}

async fn look_up(
    cluster: &Processes,
    node: usize,
    group: &str,
    key: &[u8],
) -> Result<GetReply, Status> {
    let request = GetRequest {
        group: group.into(),
        key: key.to_vec().into(),
    };
    let mut client = CacheClient::new(connect(cluster, node).await);
    client.get(request).await.map(tonic::Response::into_inner)
}

pub(super) async fn only_its_owner_answers_a_look_up_and_the_others_say_by_which_epoch(
    cluster: &Processes,
) {
    let layout = Layout::current(cluster).await;
    let owner = layout.owner("unary", "Tom");
    for node in 0..3 {
        let answer = look_up(cluster, node, "unary", b"Tom").await;
        if node == owner {
            let reply = answer.unwrap();
            assert_eq!(
                (&reply.value[..], reply.via()),
                (&b"630"[..], Via::Miss),
                "{reply:?}"
            );
            assert!(reply.stored, "{reply:?}");
        } else {
            let refusal = answer.unwrap_err();
            assert_eq!(refusal.code(), Code::FailedPrecondition, "{refusal:?}");
            assert_eq!(
                refusal.metadata().get("gcache-epoch").unwrap(),
                &layout.epoch().to_string(),
                "{refusal:?}"
            );
        }
    }
    let hit = look_up(cluster, owner, "unary", b"Tom").await.unwrap();
    assert_eq!(hit.via(), Via::Hit, "{hit:?}");
}

pub(super) async fn a_look_up_that_cannot_have_a_value_says_why(cluster: &Processes) {
    let long = [b'k'; 513];
    for (group, key, code) in [
        ("scores", &b"nobody"[..], Code::NotFound),
        ("unknown", b"Tom", Code::NotFound),
        ("scores", &long, Code::InvalidArgument),
        ("scores", b"", Code::InvalidArgument),
    ] {
        let refusal = look_up(cluster, 0, group, key).await.unwrap_err();
        assert_eq!(
            refusal.code(),
            code,
            "{group} {} bytes: {refusal:?}",
            key.len()
        );
    }
}

pub(super) async fn a_node_tells_its_health_and_its_services(cluster: &Processes) {
    let channel = connect(cluster, 0).await;
    for service in ["", "gcache.v1.Cache"] {
        let request = HealthCheckRequest {
            service: service.into(),
        };
        let health = HealthClient::new(channel.clone())
            .check(request)
            .await
            .unwrap();
        assert_eq!(
            health.into_inner().status(),
            ServingStatus::Serving,
            "{service:?}"
        );
    }
    let request = ServerReflectionRequest {
        host: String::new(),
        message_request: Some(MessageRequest::ListServices(String::new())),
    };
    let mut client = ServerReflectionClient::new(channel);
    let asked = client
        .server_reflection_info(tokio_stream::once(request))
        .await
        .unwrap();
    let reply = asked.into_inner().message().await.unwrap().unwrap();
    let Some(MessageResponse::ListServicesResponse(list)) = reply.message_response else {
        panic!("no list of services: {reply:?}");
    };
    let names: Vec<_> = list
        .service
        .iter()
        .map(|service| service.name.as_str())
        .collect();
    for service in ["gcache.v1.Cache", "grpc.health.v1.Health"] {
        assert!(names.contains(&service), "{service} in {names:?}");
    }
}

pub(super) async fn a_malformed_message_ends_its_own_pipeline_and_no_other(cluster: &Processes) {
    let call = Call {
        id: 1,
        group: 1,
        key_bytes: 100,
        ..Call::default()
    };
    let malformed = PipelineRequest {
        calls: vec![call],
        keys: (&b"short"[..]).into(),
        ..PipelineRequest::default()
    };
    let mut client = CacheClient::new(connect(cluster, 0).await);
    // The caller's end stays open: only the node can end the stream.
    let requests = tokio_stream::once(malformed).chain(tokio_stream::pending());
    let mut replies = client
        .pipeline(from_frontend(requests))
        .await
        .unwrap()
        .into_inner();
    let end = in_time("the node ends the stream", replies.message()).await;
    assert!(matches!(end, Ok(None) | Err(_)), "{end:?}");
    let answer = get(cluster.http(0), "/v1/scores/Tom").await;
    assert_eq!(answer.text(), "630", "{answer:?}");
}

#[tokio::test]
async fn the_pipeline_of_an_older_frontend_is_refused() {
    let cluster = Builder::new(1).serve().await;
    let mut client = CacheClient::new(connect(&cluster, 0).await);
    let opening = client.pipeline(tokio_stream::pending::<PipelineRequest>());
    let refusal = in_time("the node responds", opening).await.unwrap_err();
    assert_eq!(refusal.code(), Code::FailedPrecondition, "{refusal}");
    assert!(refusal.message().contains("older than release d935b66a"));
}

#[tokio::test]
async fn a_node_sends_a_heartbeat_before_its_misses_are_loaded() {
    let cluster = Builder::new(1)
        .set(&["origin.memory_hang_ratio=1.0"])
        .serve()
        .await;
    let call = Call {
        group: 1,
        key_bytes: 3,
        ..Call::default()
    };
    let request = PipelineRequest {
        calls: vec![call],
        keys: (&b"Tom"[..]).into(),
        ..PipelineRequest::default()
    };
    let mut client = CacheClient::new(connect(&cluster, 0).await);
    let requests = tokio_stream::once(request).chain(tokio_stream::pending());
    let mut replies = client
        .pipeline(from_frontend(requests))
        .await
        .unwrap()
        .into_inner();
    let first = in_time("the node sends a heartbeat", replies.message()).await;
    let first = first.unwrap().unwrap();
    assert_eq!((first.pong, first.answers.len()), (0, 0), "{first:?}");
}

pub(super) async fn a_ping_is_answered_ahead_of_the_calls_it_came_with(cluster: &Processes) {
    let call = Call {
        id: 7,
        group: 1,
        key_bytes: 5,
        ..Call::default()
    };
    let request = PipelineRequest {
        ping: 42,
        calls: vec![call],
        keys: (&b"key-1"[..]).into(),
        ..PipelineRequest::default()
    };
    let mut client = CacheClient::new(connect(cluster, 0).await);
    let requests = tokio_stream::once(request).chain(tokio_stream::pending());
    let mut replies = client
        .pipeline(from_frontend(requests))
        .await
        .unwrap()
        .into_inner();
    let first = in_time("the ping gets a response", replies.message())
        .await
        .unwrap()
        .unwrap();
    assert_eq!((first.pong, first.answers.len()), (42, 0), "{first:?}");
    let mut second = first;
    // Messages without responses are heartbeats.
    while second.answers.is_empty() {
        let next = in_time("the call completes", replies.message()).await;
        second = next.unwrap().unwrap();
    }
    assert_eq!(
        (second.answers[0].id, &second.values[..]),
        (7, &b"value-1"[..]),
        "{second:?}"
    );
}
