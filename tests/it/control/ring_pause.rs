//! A paused ring: live members keep their partitions, dead ones are failed over, and resuming rebalances the ring.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::Value;

use crate::harness::load::Load;
use crate::harness::metrics::sum;
use crate::testkit::address::ADMIN;
use crate::testkit::builder::Builder;
use crate::testkit::processes::Processes;
use crate::testkit::rows::group;
use crate::testkit::wait::{until, until_eq};

/// The timeout of one request to a node.
const PATIENCE: Duration = Duration::from_secs(5);

/// Three nodes and a frontend that serve `scores`, with the ring paused.
async fn paused() -> Processes {
    let grown = Builder::new(3).frontends(1).start().await;
    grown.apply(&group("scores", "ttl = '60s'")).await;
    owns(&grown, &[("n1", 1366), ("n2", 1365), ("n3", 1365)]).await;
    let told = grown.json(&["ring", "pause"]).await;
    assert_eq!(
        (&told["paused"], &told["was_so"]),
        (&true.into(), &false.into())
    );
    grown
}

/// The status and partition count of every member, by name.
async fn members(grown: &Processes) -> BTreeMap<String, (String, u64)> {
    let ring = grown.json(&["ring", "show"]).await;
    let members = ring["members"].as_array().cloned().unwrap_or_default();
    let of = |member: &Value| {
        let text = |field: &str| member[field].as_str().unwrap_or_default().to_owned();
        let owned = member["partitions"].as_u64().unwrap_or_default();
        (text("name"), (text("status"), owned))
    };
    members.iter().map(of).collect()
}

/// Waits until these members are up and own this many partitions, give or take one: any member may get the remainder.
async fn owns(grown: &Processes, wanted: &[(&str, u64)]) {
    until(&format!("{wanted:?} are owned"), async || {
        let members = members(grown).await;
        let is_so = wanted.iter().all(|(name, share)| {
            let member = members.get(*name);
            member.is_some_and(|(status, owned)| status == "up" && owned.abs_diff(*share) <= 1)
        });
        if is_so { Ok(()) } else { Err(members) }
    })
    .await;
}

/// Waits until a member has this status, and owns nothing.
async fn is_without(grown: &Processes, name: &str, status: &str) {
    until(
        &format!("{name} is {status} and owns nothing"),
        async || {
            let members = members(grown).await;
            let found = members.get(name).cloned().unwrap_or_default();
            let is_so = found == (status.to_owned(), 0);
            if is_so { Ok(()) } else { Err(members) }
        },
    )
    .await;
}

#[tokio::test]
async fn a_paused_ring_gives_new_nodes_nothing_fails_over_dead_ones_and_rebalances_on_resume() {
    let mut grown = paused().await;
    let again = grown.operate(&["ring", "pause"]).await;
    assert_eq!(again.code, Some(0), "{}", again.stderr);
    assert!(again.stdout.starts_with("already paused"), "{again:?}");
    let fourth = grown.another();
    grown.run(fourth);
    is_without(&grown, "n4", "up").await;

    let before = members(&grown).await;
    let load = Load::start(&[grown.http(0)]);
    grown.kill(&[1]);
    is_without(&grown, "n2", "down").await;
    load.go_on_for(1_000).await;
    load.stop().await.assert_none_failed();
    // Its standbys are among the members that existed when it was assigned its partitions.
    let after = members(&grown).await;
    assert_eq!(after["n4"], ("up".into(), 0), "{after:?}");
    for name in ["n1", "n3"] {
        assert!(after[name].1 > before[name].1, "{before:?} {after:?}");
    }
    assert_eq!(after["n1"].1 + after["n3"].1, 4_096, "{after:?}");

    let removed = grown.operate(&["cluster", "remove", "n2"]).await;
    assert_eq!(removed.code, Some(1), "{removed:?}");
    assert!(removed.stderr.contains("gcache ring resume"), "{removed:?}");
    // After its restart it owns nothing, like the fourth node.
    grown.run(1);
    is_without(&grown, "n2", "up").await;
    for args in [&["ring", "show"][..], &["ring", "plan", "--leave", "n1"]] {
        let shown = grown.operate(args).await;
        assert!(shown.stdout.contains("paused: no rebalancing"), "{shown:?}");
        assert_eq!(grown.json(args).await["paused"], true);
    }
    assert_eq!(grown.json(&["cluster", "status"]).await["paused"], true);
    for host in &grown.hosts {
        let paused = || sum((*host, ADMIN).into(), "gcache_node_ring_paused_info", &[]);
        until_eq(&format!("the pause gauge of {host}"), 1.0, paused).await;
    }

    assert_eq!(members(&grown).await["n4"].1, 0);
    let resumed = grown.operate(&["ring", "resume"]).await;
    assert!(resumed.stdout.starts_with("resumed"), "{resumed:?}");
    let quarter = ["n1", "n2", "n3", "n4"].map(|name| (name, 1_024));
    owns(&grown, &quarter).await;
    let again = grown.json(&["ring", "resume"]).await;
    assert_eq!(
        (&again["paused"], &again["was_so"]),
        (&false.into(), &true.into())
    );
}

#[tokio::test]
async fn a_stopped_node_exits_without_handover_and_a_pause_survives_a_full_restart() {
    let mut grown = paused().await;
    let load = Load::start(&[grown.http(0)]);
    let ended = grown.stop(1).await;
    let told = "the ring is paused: skipping partition moves";
    assert!(ended.stderr.contains(told), "{}", ended.stderr);
    is_without(&grown, "n2", "down").await;
    load.go_on_for(1_000).await;
    load.stop().await.assert_none_failed();
    for node in [0, 2] {
        grown.kill(&[node]);
    }
    for node in 0..3 {
        grown.run(node);
    }
    // There is no state to show until a leader is elected.
    until("a leader is elected", async || {
        grown.agreed(PATIENCE).await.map(|_| ())
    })
    .await;
    is_without(&grown, "n2", "up").await;
    assert_eq!(grown.json(&["ring", "show"]).await["paused"], true);
    grown.json(&["ring", "resume"]).await;
    owns(&grown, &[("n1", 1366), ("n2", 1365), ("n3", 1365)]).await;
}
