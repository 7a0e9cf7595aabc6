//! `frontend.max_unread` bounds the memory of multi-gets without refusing more than it must.

use std::net::SocketAddr;

use futures_util::future::join_all;
use serde_json::json;

use crate::harness::fronted::{GATE, query, server};
use crate::harness::metrics;
use crate::testkit::builder::Builder;
use crate::testkit::http::{Answer, ask_raw, get, request};
use crate::testkit::postgres::Postgres;
use crate::testkit::proc;
use crate::testkit::processes::Processes;
use crate::testkit::wait::until;

const MAX_UNREAD: u64 = 16 << 20;

/// The values of one request and their encoding together exceed [`MAX_UNREAD`].
const KEYS: usize = 150;
const VALUE_BYTES: usize = 60_000;
const REQUESTS: usize = 12;

/// Keys from here on wait for `gate()`.
const FIRST_SLOW_KEY: usize = 1_000;

async fn multi_get(server: SocketAddr, group: &str, keys: impl Iterator<Item = usize>) -> Answer {
    let body = json!({ "keys": keys.collect::<Vec<_>>() }).to_string();
    let path = format!("/v1/{group}");
    ask_raw(server, &request("POST", &path, &[], body.as_bytes())).await
}

/// Returns whether the response has a value for each of so many keys.
fn is_complete(response: &Answer, keys: usize) -> bool {
    response.status == 200 && {
        let json = response.json();
        let results = json["results"].as_array().expect("a list of results");
        results.len() == keys && results.iter().all(|result| result["status"] == 200)
    }
}

/// Sends many requests at once, each for many cached values and one slow key.
async fn overload(grown: &Processes, postgres: &Postgres, frontend: usize) {
    let (server, admin) = (grown.http(frontend), grown.frontend_admin(frontend));
    let metric = async |name| metrics::sum(admin, name, &[]).await;
    for first in (0..KEYS).step_by(10) {
        until("the values are cached", async || {
            let response = multi_get(server, "medium", first..first + 10).await;
            is_complete(&response, 10).then_some(()).ok_or(response)
        })
        .await;
    }
    let process = grown.frontends[frontend].id();
    let before = proc::resident_bytes(process).expect("the frontend runs");
    let received_before = metric("gcache_pipeline_received_bytes_total").await;
    postgres.sql("insert into closed default values");
    let keys = || (0..KEYS).chain([FIRST_SLOW_KEY + frontend]);
    let requests = join_all((0..REQUESTS).map(|_| multi_get(server, "medium", keys())));
    let meanwhile = async {
        until("each request is refused or waits for one key", async || {
            let refused = metric("gcache_frontend_refused_calls_total").await;
            let waiting = metric("gcache_frontend_waiting_keys").await;
            let is_steady = waiting > 0.0 && refused + waiting == REQUESTS as f64;
            is_steady.then_some(()).ok_or((refused, waiting))
        })
        .await;
        let reserved = metric("gcache_frontend_unread_bytes").await;
        assert!(reserved > MAX_UNREAD as f64, "{reserved} bytes reserved");
        assert_eq!(get(server, "/v1/medium/1").await.body.len(), VALUE_BYTES);
        let small = multi_get(server, "medium", 0..2).await;
        assert!(is_complete(&small, 2), "{small:?}");
        postgres.sql("delete from closed");
    };
    let (responses, ()) = tokio::join!(requests, meanwhile);
    let peak = proc::peak_bytes(process).expect("the frontend runs");
    let growth = peak.saturating_sub(before);
    assert!(growth <= 2 * MAX_UNREAD, "RSS grew by {} MiB", growth >> 20);
    let received = metric("gcache_pipeline_received_bytes_total").await - received_before;
    assert!(
        received < (3 * KEYS * VALUE_BYTES) as f64,
        "refused requests fetched too many values: {received} bytes in all"
    );
    let (complete, refused): (Vec<_>, Vec<_>) = responses
        .iter()
        .partition(|response| response.status == 200);
    assert_eq!(complete.len(), 1);
    assert!(is_complete(complete[0], KEYS + 1), "{complete:?}");
    for response in refused {
        response.assert_problem(503, "overloaded", &["frontend.max_unread"]);
    }
    until("all memory is released", async || {
        let reserved = metric("gcache_frontend_unread_bytes").await;
        (reserved == 0.0).then_some(()).ok_or(reserved)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn multi_gets_stay_within_max_unread_and_one_of_them_completes() {
    let (_folder, postgres) = server(GATE, &[], None);
    let mut grown = Builder::new(1).build();
    grown.origin = postgres.url().into();
    grown.set = vec![
        format!("frontend.max_unread={}MiB", MAX_UNREAD >> 20),
        "frontend.deadline=50s".into(),
        "origin.timeout=50s".into(),
        "pipeline.ping_timeout=10s".into(),
        "process.workers=1".into(),
    ];
    grown.run(0);
    grown.front();
    // The limit also holds at a frontend that is configured with a near cache.
    grown.set_frontends = vec!["hot.max_age=100ms".into()];
    grown.front();
    grown.complete(1).await;
    let medium = format!(
        "SELECT k, repeat('x', {VALUE_BYTES}) || CASE WHEN k >= {FIRST_SLOW_KEY} THEN gate() ELSE '' END \
         FROM unnest($1) AS k"
    );
    let large = "SELECT k, repeat('x', 500000) FROM unnest($1) AS k";
    let groups = query("medium", "integer", &medium) + &query("large", "integer", large);
    grown.apply(&groups).await;
    for frontend in 0..2 {
        overload(&grown, &postgres, frontend).await;
    }
    let alone = multi_get(grown.http(0), "large", 0..20).await;
    assert!(is_complete(&alone, 20), "{alone:?}");
}
