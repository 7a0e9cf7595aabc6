//! The stream between the reader and the nodes under mTLS.

use crate::harness::followed::{Options, followed_table, is_hit, logical_server, origin_url};
use crate::harness::metrics;
use crate::testkit::builder::Builder;
use crate::testkit::wait::until;

#[tokio::test]
async fn changes_arrive_across_a_certificate_renewal_and_a_frontend_may_not_read_the_status() {
    let (_folder, postgres) = logical_server(&Options {
        sql: "create table t (k int primary key, v text); \
            insert into t select k, 'old' from generate_series(1, 16) k",
        ..Options::default()
    });
    let builder = Builder::new(3)
        .frontends(1)
        .mtls()
        .origin(&origin_url(&[&postgres]))
        // The checker would hide a lost invalidation.
        .set(&["changes.checks_per_second=0"])
        .set_nodes(&["tls.lifetime=10s"]);
    let mut cluster = builder.start().await;
    cluster.apply(&followed_table("t", "t", "k", "v")).await;
    for node in 0..3 {
        cluster.tells(node, "changes: current").await;
    }

    // Only the nodes other than the reader have a connection, and they own some of these keys.
    let cached = async |value: &str| {
        for key in 1..=16 {
            until("the value is cached", async || {
                let answer = cluster.get(0, &format!("/v1/t/{key}")).await;
                let is_cached = is_hit(&answer) && answer.text() == value;
                is_cached.then_some(()).ok_or(answer)
            })
            .await;
        }
    };
    cached("old").await;
    let streams = async || {
        let labels = &["method=\"Subscribe\"", "result=\"ok\""];
        let of = |node| {
            metrics::sum(
                cluster.node_admin(node),
                "gcache_grpc_requests_total",
                labels,
            )
        };
        of(0).await + of(1).await + of(2).await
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
