//! The stream between the reader and the nodes under mTLS.

use crate::harness::followed::{Options, followed_table, is_hit, logical_server, origin_url};
use crate::harness::metrics;
use crate::testkit::builder::Builder;
use crate::testkit::wait::until;

#[tokio::test]
async fn changes_arrive_across_a_certificate_renewal_and_a_frontend_may_not_read_the_status() {
    let (_folder, postgres) = logical_server(&Options {
        sql: "create table t (k int primary key, v text); insert into t values (1, 'old')",
        ..Options::default()
    });
    let builder = Builder::new(1)
        .frontends(1)
        .mtls()
        .origin(&origin_url(&[&postgres]))
        // The checker would hide a lost invalidation.
        .set(&["changes.checks_per_second=0"])
        .set_nodes(&["tls.lifetime=10s"]);
    let mut cluster = builder.start().await;
    cluster.apply(&followed_table("t", "t", "k", "v")).await;
    cluster.tells(0, "changes: current").await;

    let cached = async |value: &str| {
        until("the value is cached", async || {
            let answer = cluster.get(0, "/v1/t/1").await;
            let is_cached = is_hit(&answer) && answer.text() == value;
            is_cached.then_some(()).ok_or(answer)
        })
        .await;
    };
    cached("old").await;
    let streams = || {
        let (admin, labels) = (
            cluster.node_admin(0),
            &["method=\"Subscribe\"", "result=\"ok\""],
        );
        metrics::sum(admin, "gcache_grpc_requests_total", labels)
    };
    let before = streams().await;
    until("the stream is replaced", async || {
        let now = streams().await;
        (now > before).then_some(()).ok_or(now)
    })
    .await;
    postgres.sql("update t set v = 'new'");
    cached("new").await;
    let status = cluster.json(&["changes", "status"]).await;
    let resets = status["groups"][0]["resets"].as_array();
    assert_eq!(resets.map(Vec::len), Some(1), "only the start: {status}");

    cluster.bundle = Some("certs/frontend.pem");
    let refused = cluster.operate(&["changes", "status"]).await;
    let output = refused.stdout + &refused.stderr;
    assert!(output.contains("its role is frontend"), "{output}");
}
