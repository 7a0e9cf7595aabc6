//! A request has one deadline; a load outlives the requests that wait for it.

use std::time::Duration;

use nix::sys::signal::Signal;
use tokio::time::Instant;

use crate::testkit::builder::Builder;
use crate::testkit::http::{Connection, get};
use crate::testkit::processes::Processes;
use crate::testkit::wait::{in_time, until};

const TOM: &str = "/v1/scores/Tom";

#[tokio::test]
async fn a_request_whose_deadline_passes_is_504_and_its_load_fills_the_cache() {
    let set = ["frontend.deadline=100ms", "origin.memory_latency=500ms"];
    let cluster = Builder::new(1).frontends(2).set(&set).serve().await;
    let answer = get(cluster.http(0), TOM).await;
    answer.assert_problem(504, "deadline", &[]);
    until("the load fills the cache", async || {
        let answer = get(cluster.http(1), TOM).await;
        if answer.status == 200 && answer.cache_status().contains("hit") {
            Ok(())
        } else {
            Err(answer)
        }
    })
    .await;
    assert_eq!(cluster.loaded_keys().await, 1.0);
}

/// The requests of a connection share one timer, which is still armed for an earlier request.
#[tokio::test]
async fn each_request_of_a_connection_gets_its_whole_deadline_from_a_frozen_node() {
    const DEADLINE: Duration = Duration::from_millis(200);
    let cluster = Builder::new(1)
        .frontends(1)
        .set(&["frontend.deadline=200ms", "pipeline.ping_timeout=1m"])
        .serve()
        .await;
    let mut connection = Connection::open(cluster.http(0)).await.unwrap();
    let mut status = async || {
        let began = Instant::now();
        let answer = in_time("a response", connection.ask("GET", TOM))
            .await
            .unwrap();
        (answer.status, began.elapsed())
    };
    for _ in 0..2 {
        in_time("the node serves", async {
            while status().await.0 != 200 {}
        })
        .await;
        cluster.process(0).signal(Signal::SIGSTOP);
        let first = in_time("the node is frozen", async {
            loop {
                let response = status().await;
                if response.0 != 200 {
                    break response;
                }
            }
        });
        for (status, took) in [first.await, status().await] {
            assert_eq!(status, 504);
            assert!(took >= DEADLINE, "{took:?}");
        }
        cluster.process(0).signal(Signal::SIGCONT);
    }
}

pub(super) async fn a_load_goes_on_when_all_its_callers_have_left(cluster: &Processes) {
    for http in cluster.all_http() {
        let mut leaving = Connection::open(http).await.unwrap();
        leaving
            .send(b"GET /v1/scores/Tom HTTP/1.1\r\nhost: localhost\r\n\r\n")
            .await
            .unwrap();
        until("its call has reached the node", async || {
            let calls = cluster.calls_in("scores").await;
            if calls > 0.0 { Ok(()) } else { Err(calls) }
        })
        .await;
    }
    until("the load fills the cache", async || {
        let answer = get(cluster.http(0), TOM).await;
        if answer.cache_status().contains("hit") {
            Ok(())
        } else {
            Err(answer)
        }
    })
    .await;
    assert_eq!(cluster.loaded_in("scores").await, 1.0);
}
