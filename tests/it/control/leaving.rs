//! Stopped nodes hand over their partitions before they exit, and leave the cluster permanently if configured to.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use nix::sys::signal::Signal::SIGTERM;
use serde_json::{Value, json};

use crate::testkit::builder::Builder;
use crate::testkit::process::Process;
use crate::testkit::processes::Processes;
use crate::testkit::rows::group;
use crate::testkit::wait::until;

async fn members(grown: &Processes) -> Vec<Value> {
    let told = grown.json(&["cluster", "members"]).await;
    told["members"].as_array().cloned().unwrap_or_default()
}

#[tokio::test]
async fn a_stopped_node_hands_over_all_partitions_and_regains_its_share_on_restart() {
    let mut grown = Builder::new(3).frontends(1).start().await;
    grown.apply(&group("scores", "ttl = '60s'")).await;
    for node in [1, 0] {
        let ended = grown.stop(node).await;
        assert!(ended.stderr.contains("left the ring"), "{}", ended.stderr);
        let ring = grown.json(&["ring", "show"]).await;
        let shares = ring["members"].as_array().cloned().unwrap_or_default();
        let own = shares
            .iter()
            .find(|member| member["name"] == json!(format!("n{}", node + 1)));
        assert_eq!(own.map(|own| &own["partitions"]), Some(&json!(0)), "{ring}");
        for key in 0..64 {
            let answer = grown.get(0, &format!("/v1/scores/key-{key}")).await;
            assert_eq!(answer.status, 200, "{answer:?}");
        }
        grown.run(node);
        grown.complete(3).await;
    }
}

/// How long a node of an idle cluster may take to exit after SIGTERM.
const ENDS_WITHIN: Duration = Duration::from_secs(45);

#[tokio::test]
async fn nodes_of_an_idle_cluster_exit_promptly_when_stopped_alone_or_together() {
    let mut grown = Builder::new(3).start().await;
    for node in [0, 1, 2] {
        let stopped = tokio::time::timeout(ENDS_WITHIN, grown.stop(node)).await;
        let stopped = stopped.unwrap_or_else(|_| panic!("node {node} has not exited"));
        assert!(stopped.stderr.contains("left the ring"), "{stopped:?}");
        grown.run(node);
        grown.complete(3).await;
    }
    let all: Vec<_> = grown.nodes.iter_mut().filter_map(Option::take).collect();
    all.iter().for_each(|node| node.signal(SIGTERM));
    let ended = futures_util::future::join_all(all.into_iter().map(Process::ended));
    let ended = tokio::time::timeout(ENDS_WITHIN, ended).await;
    for ended in ended.expect("all nodes exit") {
        assert_eq!(ended.code, Some(0), "{}", ended.stderr);
    }
}

/// The number of operators that reset a group repeatedly.
const RESETTERS: usize = 3;

#[tokio::test]
async fn a_node_leaves_however_often_the_topology_changes_meanwhile() {
    let mut grown = Builder::new(3).frontends(1).start().await;
    grown.apply(&group("scores", "ttl = '60s'")).await;
    let is_over = Arc::new(AtomicBool::new(false));
    // Each reset creates an epoch and waits for it to propagate. With several operators, one is always in flight.
    let resets = (0..RESETTERS).map(|_| {
        let (operator, is_over) = (grown.operator(), Arc::clone(&is_over));
        tokio::task::spawn_blocking(move || {
            while !is_over.load(Ordering::Relaxed) {
                operator
                    .run(&["group", "reset", "scores"])
                    .expect("the executable was built");
            }
        })
    });
    let resets: Vec<_> = resets.collect();
    for node in [1, 2] {
        let stopped = tokio::time::timeout(ENDS_WITHIN, grown.stop(node)).await;
        let stopped = stopped.unwrap_or_else(|_| panic!("node {node} has not exited"));
        assert!(stopped.stderr.contains("left the ring"), "{stopped:?}");
        grown.run(node);
        grown.complete(3).await;
    }
    is_over.store(true, Ordering::Relaxed);
    for resets in resets {
        resets.await.expect("resets do not panic");
    }
}

#[tokio::test]
async fn a_single_node_stops_without_waiting() {
    let mut grown = Builder::new(1).start().await;
    grown.stop(0).await;
}

#[tokio::test]
async fn a_node_that_leaves_permanently_is_removed_and_another_becomes_a_voter() {
    let mut grown = Builder::new(4).build();
    for node in 0..4 {
        grown.run_in("data", node, &["--set", "node.leave_on_term=true"]);
    }
    grown.complete(4).await;
    // This output labels the leader as leader, not as voter.
    let told = grown.json(&["cluster", "status"]).await;
    let told = told["members"].as_array().cloned().unwrap_or_default();
    let follower = told.iter().find(|member| member["role"] == "voter");
    let name = follower.expect("two voters are followers")["name"].clone();
    let number: usize = name.as_str().expect("a name")[1..]
        .parse()
        .expect("nodes are numbered from n1");
    grown.stop(number - 1).await;
    until(
        &format!("{name} is removed and there are three voters"),
        async || {
            let members = members(&grown).await;
            let voters = members.iter().filter(|member| member["role"] == "voter");
            if members.len() == 3 && voters.count() == 3 {
                Ok(())
            } else {
                Err(members)
            }
        },
    )
    .await;
    let told = grown.json(&["cluster", "members"]).await;
    assert_eq!(told["tombstones"][0]["name"], name);
    // Its directory is now obsolete, so it joins as a new member with the same name.
    grown.run_in("data", number - 1, &[]);
    grown.complete(4).await;
}
