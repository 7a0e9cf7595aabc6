//! The everyday questions: is it healthy, why is this key stale, and what does the cache save?

use serde_json::Value;

use super::{SQL, diagnosed, healthy};
use crate::harness::followed::{Followed, Options, WAIVE_GUARD, followed_table};
use crate::harness::fronted::table;
use crate::testkit::builder::Builder;
use crate::testkit::wait::until;

async fn explain(followed: &Followed, group: &str, key: &str) -> Value {
    followed
        .cluster
        .json(&["ring", "explain", group, key])
        .await
}

#[tokio::test]
async fn a_stale_key_is_explained_and_a_dropped_publication_is_reported() {
    let groups = followed_table("t", "t", "k", "v")
        + &table("plain", "t", "k", "v").replace("'60s'", "'1h'");
    let followed = Followed::start(Options {
        sql: SQL,
        groups: &groups,
        ..Options::default()
    })
    .await;
    healthy(&followed.cluster).await;
    assert_eq!(
        explain(&followed, "t", "1").await["database"],
        "not compared"
    );
    for group in ["t", "plain"] {
        followed.cached(group, "1", "app").await;
        assert_eq!(explain(&followed, group, "1").await["database"], "matches");
    }
    followed.sql("update t set v = 'new' where k = 1");
    followed.cached("t", "1", "new").await;
    let stale = explain(&followed, "plain", "1").await;
    assert_eq!([&stale["database"], &stale["follow"]], ["differs", "off"]);
    assert!(stale["diagnosis"].as_str().unwrap().contains("no `follow`"));
    followed.get("plain", "1").await.assert_value("app");

    for _ in 0..20 {
        followed.get("t", "1").await.assert_value("new");
    }
    let totals = &followed.cluster.json(&["top", "--every", "1s"]).await["totals"];
    let group = &totals["groups"][0];
    assert_eq!(
        [&group["name"], &group["invalidated"]],
        [&Value::from("t"), &1.0.into()]
    );
    assert!(
        group["saved_ratio"].as_f64().unwrap() > 0.5 && totals["probes"].as_f64().unwrap() > 0.0,
        "{totals}"
    );

    followed.sql("drop publication gcache");
    diagnosed(&followed.cluster, "n1", "follow", "publication").await;
    until("the group is not reported as current", async || {
        let explained = explain(&followed, "t", "1").await;
        (explained["follow"] != "current")
            .then_some(())
            .ok_or(explained)
    })
    .await;
    followed.sql(&format!(
        "create publication gcache for table t; {WAIVE_GUARD}"
    ));
    healthy(&followed.cluster).await;
}

#[tokio::test]
async fn the_problems_of_the_cluster_as_a_whole_are_reported() {
    let mut cluster = Builder::new(3).frontends(1).start().await;
    healthy(&cluster).await;
    let missing = cluster.operate(&["doctor", "--frontends", "2"]).await;
    let expected = "cluster [frontends]\n  cause:  1 of 2 frontends are running\n  remedy: start";
    assert!(
        missing.code == Some(1) && missing.stdout.starts_with(expected),
        "{missing:?}"
    );

    cluster.must(&["ring", "pause"]).await;
    diagnosed(&cluster, "", "rebalancing", "paused").await;
    assert_eq!(
        cluster.must(&["doctor", "--ignore", "rebalancing"]).await,
        ""
    );
    assert_eq!(
        cluster
            .operate(&["doctor", "--ignore", "rebalance"])
            .await
            .code,
        Some(2)
    );
    cluster.must(&["ring", "resume"]).await;

    let frontend = gethostname::gethostname().to_string_lossy().into_owned();
    cluster.frontends[0].kill();
    diagnosed(
        &cluster,
        &frontend,
        "admin",
        "the frontend does not respond",
    )
    .await;
    cluster.front();
    healthy(&cluster).await;
    cluster.kill(&[1, 2]);
    diagnosed(&cluster, "", "quorum", "n1, n2, n3").await;
    diagnosed(&cluster, "n2", "admin", "").await;
    cluster.kill(&[0]);
    diagnosed(&cluster, "", "cluster", "no node responds").await;
}
