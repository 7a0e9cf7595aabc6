//! `gcache changes status`, readiness and the lag metric, from before the first followed group until after the last.

use crate::harness::followed::{Followed, Options, followed_table, logical_server, origin_url};
use crate::harness::fronted::table;
use crate::testkit::http::get;
use crate::testkit::wait::until;

const LAG: &str = "gcache_changes_lag_seconds";

async fn text(followed: &Followed) -> String {
    let ended = followed.cluster.operate(&["changes", "status"]).await;
    assert_eq!(ended.code, Some(0), "{}", ended.stderr);
    ended.stdout
}

#[tokio::test]
async fn status_readiness_and_metrics_show_whether_a_group_is_current_and_why_not() {
    let options = Options {
        nodes: 3,
        sql: "create table t (k int primary key, v text)",
        ..Options::default()
    };
    let (folder, postgres) = logical_server(&options);
    let url = origin_url(&[&postgres]);
    let followed = Followed::without_groups(folder, postgres, &url, &options).await;
    let admin = followed.cluster.node_admin(0);
    assert!(text(&followed).await.contains("No group has `follow`"));
    assert_eq!(followed.status().await["state"], "unused");
    for page in ["/metrics", "/readyz?verbose"] {
        let page = get(admin, page).await.text();
        assert!(!page.contains("gcache_changes") && !page.contains("changes:"));
    }

    let group = followed_table("t", "t", "k", "v") + "max_staleness = '2s'\n";
    followed.apply(&group).await;
    let is_healthy = |status: &serde_json::Value| {
        let group = &status["groups"][0];
        status["spare_ready"] == true && group["behind"] == false && group["state"] == "following"
    };
    let status = followed.until_status("healthy", is_healthy).await;
    assert_eq!(status["state"], "streaming", "{status}");
    assert_ne!(status["reader"], status["spare"]);
    let slot = status["slot"].as_str().expect("the reader has a slot");
    let active = followed.sql("select slot_name from pg_replication_slots");
    assert!(active.contains(slot), "{active}");
    assert!(text(&followed).await.contains(slot));
    until("each node exports the bound of 2 s", async || {
        let bound = followed
            .metric("gcache_changes_max_staleness_seconds", &[])
            .await;
        (bound == 6.0).then_some(()).ok_or(bound)
    })
    .await;

    followed.sql("alter publication gcache drop table t");
    let has_failed = |status: &serde_json::Value| {
        status["groups"][0]["state"] == "failed" && status["groups"][0]["behind"] == true
    };
    followed.until_status("the group fails", has_failed).await;
    let shown = text(&followed).await;
    assert!(shown.contains("Group t:"), "{shown}");
    assert!(shown.to_lowercase().contains("publication"), "{shown}");
    followed.cluster.tells(0, "behind: t").await;
    assert_eq!(get(admin, "/readyz").await.status, 200);
    until("the lag exceeds the bound on all nodes", async || {
        let lag = followed.metric(LAG, &[]).await;
        (lag > 6.0).then_some(()).ok_or(lag)
    })
    .await;

    followed.sql("alter publication gcache add table t");
    followed.current().await;

    followed.apply(&table("t", "t", "k", "v")).await;
    until("the lag and the slots are gone", async || {
        let lag = followed.metric(LAG, &[]).await;
        let slots = followed.sql("select count(*) from pg_replication_slots");
        let is_gone = lag == 0.0 && slots == "0";
        is_gone.then_some(()).ok_or((lag, slots))
    })
    .await;
}
