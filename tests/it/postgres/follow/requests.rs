//! Requests that the tests of consistent reads share.

use gcache_rpc::proto::cache_client::CacheClient;
use gcache_rpc::proto::{GetReply, GetRequest};
use gcache_runtime::net::Connection;
use serde_json::{Value, json};
use tonic::{Code, Request, Response, Status};

use crate::harness::followed::Followed;
use crate::harness::grpc::connect;
use crate::testkit::http::{Answer, ask_raw, request};
use crate::testkit::wait::until;

pub(super) const AFTER: &str = "gcache-after";

pub(super) const ONLY_IF_CACHED: (&str, &str) = ("cache-control", "only-if-cached");

/// Sends a GET for `GROUP/KEY` with these headers.
pub(super) async fn get_with(f: &Followed, path: &str, headers: &[(&str, &str)]) -> Answer {
    let request = request("GET", &format!("/v1/{path}"), headers, b"");
    ask_raw(f.cluster.http(0), &request).await
}

/// Sends a multi-get for the keys from 0 to `count - 1`.
pub(super) async fn multi_get(
    f: &Followed,
    group: &str,
    count: u32,
    headers: &[(&str, &str)],
) -> Answer {
    let body = json!({ "keys": (0..count).collect::<Vec<_>>() }).to_string();
    let request = request("POST", &format!("/v1/{group}"), headers, body.as_bytes());
    ask_raw(f.cluster.http(0), &request).await
}

/// The results of a multi-get.
pub(super) fn results(answer: &Answer) -> Vec<Value> {
    let results = answer.json()["results"].as_array().cloned();
    results.unwrap_or_else(|| panic!("no results in {answer:?}"))
}

/// Reads a key until the near cache serves it.
pub(super) async fn make_hot(f: &Followed, group: &str, key: &str) {
    until("the near cache serves the key", async || {
        for _ in 0..32 {
            if f.get(group, key)
                .await
                .cache_status()
                .ends_with("detail=hot")
            {
                return Ok(());
            }
        }
        Err(f.get(group, key).await)
    })
    .await;
}

pub(super) async fn grpc(f: &Followed, node: usize) -> CacheClient<Connection> {
    CacheClient::new(connect(&f.cluster, node).await)
}

/// Calls the unary `Get` of the key's owner.
pub(super) async fn unary_get(
    f: &Followed,
    group: &str,
    key: &str,
    after: Option<&str>,
) -> Result<Response<GetReply>, Status> {
    until("a node owns the key", async || {
        for node in f.cluster.running() {
            let mut request = Request::new(GetRequest {
                group: group.into(),
                key: key.to_owned().into(),
            });
            if let Some(after) = after {
                let value = after.parse().expect("it is ASCII");
                request.metadata_mut().insert(AFTER, value);
            }
            match grpc(f, node).await.get(request).await {
                Err(status) if status.code() == Code::FailedPrecondition => {}
                result => return Ok(result),
            }
        }
        Err("every node refuses it")
    })
    .await
}
