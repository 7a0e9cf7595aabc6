//! Clients that request more than they read do not exhaust the memory or connection slots of others.

use std::time::Duration;

use serde_json::json;

use crate::harness::metrics;
use crate::testkit::builder::Builder;
use crate::testkit::http::{Connection, ask_raw, get, request};
use crate::testkit::proc;
use crate::testkit::processes::Processes;
use crate::testkit::rows::{ROWS, value};
use crate::testkit::wait::{in_time, until};

const BIG: &str = "/v1/scores/big";
const BIG_BYTES: usize = 1 << 19;
const MEBIBYTE: u64 = 1 << 20;

/// Waits until the frontend has no client left.
async fn no_client_is_left(cluster: &Processes) {
    until("the client is closed", async || {
        let open = metrics::sum(
            cluster.frontend_admin(0),
            "gcache_frontend_connections",
            &[],
        )
        .await;
        if open == 0.0 { Ok(()) } else { Err(open) }
    })
    .await;
}

#[tokio::test]
async fn a_client_that_pipelines_without_reading_is_closed_and_uses_no_memory() {
    let cluster = Builder::new(1)
        .frontends(1)
        .set(&["frontend.write_timeout=1s"])
        .more_rows(&format!(
            "{{\"k\":\"big\",\"v\":\"{}\"}}\n",
            "x".repeat(BIG_BYTES)
        ))
        .serve()
        .await;
    assert_eq!(get(cluster.http(0), BIG).await.text().len(), BIG_BYTES);
    let mut greedy = Connection::open(cluster.http(0)).await.unwrap();
    // The full responses would total a gigabyte.
    let asked = request("GET", BIG, &[], b"").repeat(2 * 1024);
    // The frontend may close before it has read all of it.
    let _whole_or_not = tokio::time::timeout(Duration::from_secs(1), greedy.send(&asked)).await;
    no_client_is_left(&cluster).await;
    let peak = proc::peak_bytes(cluster.frontends[0].id()).expect("the process is running");
    assert!(peak < 200 * MEBIBYTE, "it used {} MiB", peak / MEBIBYTE);
    assert_eq!(get(cluster.http(0), "/v1/scores/Tom").await.text(), "630");
}

pub(super) async fn the_values_of_one_answer_to_many_keys_are_bounded_together(
    cluster: &Processes,
) {
    const BOUND: usize = 1024;
    let keys: Vec<_> = (0..ROWS).map(|row| format!("key-{row}")).collect();
    let body = json!({ "keys": keys }).to_string();
    let answer = ask_raw(
        cluster.http(0),
        &request("POST", "/v1/scores", &[], body.as_bytes()),
    )
    .await
    .json();
    let (mut bytes, mut too_large) = (0, 0);
    for (row, result) in answer["results"].as_array().unwrap().iter().enumerate() {
        if result["status"] == 200 {
            assert_eq!(result["value"], value(row));
            bytes += value(row).len();
        } else {
            assert_eq!(
                result["problem"]["type"],
                "urn:gcache:problem:values-too-large"
            );
            too_large += 1;
        }
    }
    assert!((BOUND - 10..=BOUND).contains(&bytes), "{bytes} bytes");
    assert!(too_large > ROWS / 2, "{too_large} did not fit");
}

pub(super) async fn a_grpc_connection_that_does_not_begin_loses_its_place(cluster: &Processes) {
    let mut silent = Connection::open(cluster.grpc(0)).await.unwrap();
    let mut begun = Connection::open(cluster.grpc(0)).await.unwrap();
    begun.send(b"PRI * HTTP/2.0").await.unwrap();
    // Both a close and a reset are acceptable.
    let closed = async { tokio::join!(silent.rest(), begun.rest()) };
    let _closed_either_way = in_time("both are closed", closed).await;
}
