//! Multi-key requests beyond `frontend.max_waiting_per_group` wait for capacity.

use futures_util::future::join_all;
use serde_json::{Value, json};

use super::fixture::Fixture;
use crate::testkit::http::{ask_raw, get, request};
use crate::testkit::resp::{Reply, encode_all};

const KEYS: usize = 300;

fn command(name: &str) -> String {
    (1..=KEYS).fold(name.to_owned(), |text, key| format!("{text} gated:{key}"))
}

async fn post(f: &Fixture, path: &str) -> Vec<Value> {
    let keys: Vec<String> = (1..=KEYS).map(|key| key.to_string()).collect();
    let body = json!({ "keys": keys }).to_string();
    let headers = [("content-type", "application/json")];
    let response = ask_raw(f.http(), &request("POST", path, &headers, body.as_bytes())).await;
    response.json()["results"].as_array().unwrap().clone()
}

#[tokio::test]
async fn a_burst_of_multi_key_requests_waits_for_capacity_until_its_deadline() {
    let mut f = Fixture::postgres(&[]).await;
    f.add_frontend(&["frontend.max_waiting_per_group=64"]).await;
    f.connect().await.call("GET gated:9000").await;
    let blocked = f.block_loads();
    let send = |name: &'static str| {
        let f = &f;
        async move { f.connect().await.call(&command(name)).await }
    };
    let reads = async { tokio::join!(join_all(["MGET"; 8].map(send)), post(&f, "/v1/gated")) };
    let unblock = async {
        f.until_waiting(56).await;
        // The burst leaves capacity for single-key requests.
        assert_eq!(
            f.connect().await.call("GET gated:9000").await,
            Reply::bulk("old")
        );
        get(f.http(), "/v1/gated/9000").await.assert_value("old");
        drop(blocked);
    };
    let ((replies, results), ()) = tokio::join!(reads, unblock);
    assert!(
        replies
            .iter()
            .all(|reply| reply.elements() == vec![Reply::bulk("old"); KEYS])
    );
    assert!(
        results.iter().all(|result| result["status"] == 200),
        "{results:?}"
    );

    let (replies, results) =
        tokio::join!(join_all(["DEL"; 8].map(send)), post(&f, "/v1/gated/delete"));
    assert_eq!(replies, vec![Reply::Integer(300); 8]);
    assert!(
        results.iter().all(|result| result["status"] == 204),
        "{results:?}"
    );
    assert_eq!(
        f.metric("gcache_frontend_refused_calls_total", &[]).await,
        0.0
    );

    f.add_frontend(&["frontend.max_waiting_per_group=4", "resp.deadline=300ms"])
        .await;
    let _blocked = f.block_loads();
    let mut holders = Vec::new();
    for key in 1..=4 {
        let path = format!("/v1/gated/{key}");
        let http = f.http();
        holders.push(tokio::spawn(async move { get(http, &path).await }));
    }
    f.until_waiting(4).await;
    let mut client = f.connect().await;
    client
        .send(&encode_all(&["MGET gated:9000 gated:9001", "GET rows:1"]))
        .await;
    client
        .reply()
        .await
        .assert_error("OVERLOADED overloaded:", "max_waiting_per_group");
    assert!(!client.reply().await.is_error("OVERLOADED"));
    holders.iter().for_each(tokio::task::JoinHandle::abort);
}
