//! The stream between the reader and the nodes under mTLS.

use crate::harness::followed::{Options, followed_table, is_hit, logical_server, origin_url};
use crate::harness::grown::Grown;
use crate::harness::metrics;
use crate::testkit::wait::until;

#[tokio::test]
async fn changes_arrive_across_a_certificate_renewal_and_a_frontend_may_not_read_the_status() {
    let (_folder, postgres) = logical_server(&Options {
        sql: "create table t (k int primary key, v text); insert into t values (1, 'old')",
        ..Options::default()
    });
    let mut cluster = Grown::new(1);
    let made = cluster.operate(&["certs", "new", "certs"]).await;
    assert_eq!(made.code, Some(0), "{}", made.stderr);
    cluster.origin = origin_url(&[&postgres]);
    // The checker would hide a lost invalidation.
    cluster.set = vec!["changes.checks_per_second=0".into()];
    cluster.set_nodes = vec![
        "tls.bundle=certs/node.pem".into(),
        "tls.lifetime=10s".into(),
    ];
    cluster.set_frontends = vec!["tls.bundle=certs/frontend.pem".into()];
    cluster.bundle = Some("certs/operator.pem");
    cluster.run(0);
    cluster.front();
    cluster.complete(1).await;
    cluster.ready(0).await;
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
