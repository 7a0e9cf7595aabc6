//! Entries from before a gap in the change stream: retained and marked, through a partition move and a failover.

use serde_json::Value;

use super::requests::{AFTER, ONLY_IF_CACHED, get_with, multi_get, results};
use crate::harness::followed::{Followed, Options, followed_table, is_behind, is_hit};
use crate::testkit::wait::until;

const KEYS: u32 = 60;

const SQL: &str = "create table t (k int primary key, v text); \
    insert into t select k, 'old' from generate_series(0, 59) k";

#[tokio::test]
async fn a_retained_entry_stays_marked_through_moves_and_copies_until_it_is_reloaded() {
    let groups = [
        followed_table("kept", "t", "k", "v") + "copies = 2\non_behind = 'serve'\n",
        followed_table("origin", "t", "k", "v"),
    ];
    let mut f = Followed::start(Options {
        nodes: 3,
        sql: SQL,
        groups: &groups.concat(),
        set: &["hot.max_age=100ms"],
        ..Options::default()
    })
    .await;
    let doctor = f.cluster.operate(&["doctor"]).await.stdout;
    assert!(doctor.contains("past max_staleness: kept\n"), "{doctor}");
    until("every row is cached", async || {
        multi_get(&f, "kept", KEYS, &[]).await;
        let results = results(&multi_get(&f, "kept", KEYS, &[ONLY_IF_CACHED]).await);
        let is_cached = |result: &Value| result["status"] == 200 && result["detail"].is_null();
        results.iter().all(is_cached).then_some(()).ok_or(results)
    })
    .await;
    f.cached("origin", "0", "old").await;
    miss_an_update(&mut f).await;
    all_are_retained(&f).await;
    f.get("origin", "0").await.assert_value("new");

    let added = f.cluster.another();
    f.cluster.run(added);
    f.cluster.complete(4).await;
    f.current().await;
    all_are_retained(&f).await;

    // A key that has moved, and whose new owner has copied it to its standby.
    let moved = until("a moved entry has a retained copy", async || {
        for key in (2..KEYS).map(|key| key.to_string()) {
            let explained = f.cluster.json(&["ring", "explain", "kept", &key]).await;
            let [owner, standby] = [0, 1].map(|index| &explained["members"][index]);
            if owner["name"] == "n4" && [owner, standby].iter().all(|it| it["stamps"] == "retained")
            {
                return Ok(key);
            }
        }
        Err("none has")
    })
    .await;

    f.get_after("kept", "0", "now").await.assert_value("new");
    f.get_after("kept", "1", &f.token())
        .await
        .assert_value("new");

    f.cluster.kill(&[added]);
    let copy = until("the standby serves its copy", async || {
        let answer = get_with(&f, &format!("kept/{moved}"), &[ONLY_IF_CACHED]).await;
        if answer.status == 200 {
            Ok(answer)
        } else {
            Err(answer)
        }
    })
    .await;
    copy.assert_value("old");
    assert!(is_behind(&copy), "{copy:?}");
    f.get_after("kept", &moved, "now").await.assert_value("new");

    until("plain reads have reloaded every entry", async || {
        let results = results(&multi_get(&f, "kept", KEYS, &[]).await);
        for result in &results {
            assert!(
                result["value"] != "old" || result["detail"] == "behind",
                "{result}"
            );
        }
        let is_current = |result: &Value| result["value"] == "new" && result["detail"] != "behind";
        results.iter().all(is_current).then_some(()).ok_or(results)
    })
    .await;
}

/// Restarts the database, and updates every row before the nodes can connect again.
async fn miss_an_update(f: &mut Followed) {
    let generation = f.generation("kept").await;
    f.sql("alter role cache nologin");
    f.postgres.stop();
    f.postgres.resume();
    f.sql("update t set v = 'new'");
    let unreachable = get_with(f, "kept/0", &[ONLY_IF_CACHED]).await;
    assert!(is_hit(&unreachable), "{unreachable:?}");
    f.sql("alter role cache login");
    until("the group starts again", async || {
        let present = f.generation("kept").await;
        (present > generation).then_some(()).ok_or(present)
    })
    .await;
    f.current().await;
    // A node whose login was refused backs off for up to 5 s. These keys have no rows, and reach every node.
    for key in KEYS..2 * KEYS {
        until("the key's owner can load again", async || {
            let answer = f.get("origin", &key.to_string()).await;
            (answer.status == 404).then_some(()).ok_or(answer)
        })
        .await;
    }
}

/// Checks the entries without reloading them, which `only-if-cached` never does.
async fn all_are_retained(f: &Followed) {
    until("every entry is served and marked", async || {
        let results = results(&multi_get(f, "kept", KEYS, &[ONLY_IF_CACHED]).await);
        for result in results.iter().filter(|result| result["status"] == 200) {
            assert!(
                result["value"] == "old" && result["detail"] == "behind",
                "{result}"
            );
        }
        results
            .iter()
            .all(|result| result["status"] == 200)
            .then_some(())
            .ok_or(results)
    })
    .await;
    // Often enough to make the key hot.
    for _ in 0..32 {
        let answer = get_with(f, "kept/0", &[ONLY_IF_CACHED]).await;
        assert!(answer.status != 200 || is_behind(&answer), "{answer:?}");
    }
    for result in results(&multi_get(f, "kept", KEYS, &[(AFTER, "now"), ONLY_IF_CACHED]).await) {
        assert_eq!(result["status"], 504, "{result}");
    }
}
