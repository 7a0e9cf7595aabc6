//! How operators remove lost members and recover a lost cluster.

use std::net::Ipv4Addr;
use std::os::unix::fs::PermissionsExt;
use std::time::Duration;

use gcache_rpc::control::enter;
use gcache_rpc::control_proto::EnterRequest;
use gcache_rpc::control_proto::enter_reply::Outcome;
use gcache_rpc::pipeline::Target;
use gcache_runtime::net::DEFAULT_CLUSTER;
use serde_json::{Value, json};

use crate::harness::control::Absent;
use crate::testkit::builder::Builder;
use crate::testkit::process::Ended;
use crate::testkit::processes::Processes;
use crate::testkit::rows::group;
use crate::testkit::wait::until;

/// A cluster of three nodes and this many frontends that serves the group scores.
async fn serving(frontends: usize) -> Processes {
    let grown = Builder::new(3).frontends(frontends).start().await;
    apply(&grown).await;
    grown
}

async fn apply(grown: &Processes) {
    grown.apply(&group("scores", "ttl = '60s'")).await;
}

/// Runs a command that needs no seeds, and returns its JSON output.
async fn offline(grown: &Processes, args: &[&str]) -> Value {
    let ended = grown.operate(args).await;
    assert_eq!(ended.code, Some(0), "{}", ended.stderr);
    serde_json::from_str(&ended.stdout).expect("the output is JSON")
}

fn assert_refused(ended: &Ended, code: i32, words: &[&str]) {
    assert_eq!(ended.code, Some(code), "{ended:?}");
    assert_eq!(ended.stdout, "", "{ended:?}");
    for word in words {
        assert!(ended.stderr.contains(word), "{word:?} in {}", ended.stderr);
    }
}

#[tokio::test]
async fn every_member_is_reported_in_full() {
    let grown = Builder::new(3).start().await;
    let told = grown.json(&["cluster", "members"]).await;
    assert_eq!(told["tombstones"], json!([]));
    let members = told["members"].as_array().expect("members");
    assert_eq!(members.len(), 3);
    for (n, member) in members.iter().enumerate() {
        assert_eq!(member["id"], json!(n + 1));
        assert_eq!(member["status"], "up");
        assert_eq!(member["role"], "voter");
        assert_eq!(member["zone"], "default");
        assert_eq!(member["raft_port"], 7000);
        assert_eq!(member["incarnation"], 1);
        assert_eq!(member["replaced_by"], Value::Null);
        assert!(member["weight"].as_u64() > Some(0) && member["host"].is_string());
    }
    let table = grown.operate(&["cluster", "members"]).await.stdout;
    assert!(table.starts_with("ID"), "{table}");
    assert_eq!(table.lines().count(), 4, "{table}");
}

#[tokio::test]
async fn a_leader_a_live_member_or_an_unknown_member_is_not_removed() {
    let grown = Builder::new(3).start().await;
    let leader = format!("n{}", grown.leader().await + 1);
    let other = match leader.as_str() {
        "n1" => "n2",
        _ => "n1",
    };
    let ended = grown.operate(&["cluster", "remove", &leader]).await;
    assert_refused(&ended, 1, &["is the leader: run gcache cluster transfer"]);
    let ended = grown.operate(&["cluster", "remove", other]).await;
    assert_refused(&ended, 1, &["is alive: stop it first"]);
    let ended = grown.operate(&["cluster", "remove", "n9"]).await;
    assert_refused(&ended, 1, &["member \"n9\" not found", " (1), ", " (3)"]);
    grown.complete(3).await;
}

#[tokio::test]
async fn a_snapshot_is_written_once_and_reports_its_contents() {
    let mut grown = serving(0).await;
    let told = grown.json(&["cluster", "snapshot", "state"]).await;
    assert_eq!(told["groups"], json!(["scores"]));
    assert_eq!(told["members"], json!(["n1", "n2", "n3"]));
    assert_eq!(told["confirmed"], true);
    let file = grown.folder().join("state");
    let metadata = std::fs::metadata(&file).unwrap();
    assert_eq!(metadata.permissions().mode() & 0o777, 0o600);
    assert_eq!(told["bytes"], json!(metadata.len()));
    let ended = grown.operate(&["cluster", "snapshot", "state"]).await;
    assert_refused(&ended, 1, &["state already exists"]);
    for node in [0, 1] {
        grown.kill(&[node]);
    }
    // Each command waits for a leader until its deadline.
    let (snapshot, removal) = tokio::join!(
        grown.operate(&["cluster", "snapshot", "other"]),
        grown.operate(&["cluster", "remove", "n1"]),
    );
    assert_refused(&snapshot, 1, &["no quorum"]);
    assert_refused(&removal, 1, &["no quorum", "gcache cluster recover"]);
    assert!(!grown.folder().join("other").exists());
    let any = grown.json(&["cluster", "snapshot", "other", "--any"]).await;
    assert_eq!(any["confirmed"], false);
    assert_eq!(any["epoch"], told["epoch"]);
    let text = grown
        .operate(&["cluster", "snapshot", "third", "--any"])
        .await;
    assert!(text.stdout.contains("groups      scores"), "{text:?}");
}

#[tokio::test]
async fn a_lost_cluster_is_recovered_and_frontends_follow() {
    let mut grown = serving(1).await;
    grown.until_serving(0).await;
    let before = grown.json(&["cluster", "status"]).await;
    let dry = ["cluster", "recover", "--data-dir", "data", "--dry-run"];
    let ended = grown.operate(&dry).await;
    assert_refused(
        &ended,
        1,
        &["is running and its Raft log", "stop all nodes"],
    );
    for node in 0..3 {
        grown.kill(&[node]);
    }
    let ended = grown.operate(&dry).await;
    assert_eq!(ended.code, Some(0), "{}", ended.stderr);
    assert!(ended.stdout.contains("no changes made"), "{}", ended.stdout);
    let intact =
        "all 3 Raft logs of the voters n1, n2, n3 are intact and in place: start the nodes instead";
    assert!(ended.stdout.contains(intact), "{}", ended.stdout);
    let recover = ["cluster", "recover", "--data-dir", "data", "--json"];
    let ended = grown.operate(&recover).await;
    assert_refused(&ended, 1, &[intact, "--force"]);
    let told = offline(&grown, &[&recover[..], &["--force"]].concat()).await;
    assert_eq!(told["is_recovered"], true);
    let again = offline(&grown, &recover).await;
    for same in ["cluster_id", "founder", "founder_id", "epoch"] {
        assert_eq!(again[same], told[same], "{again}");
    }
    assert_eq!(told["continues"]["cluster_id"], before["cluster_id"]);
    assert_eq!(told["continues"]["groups"], json!(["scores"]));
    assert_eq!(told["founder_id"], 4);
    for node in 0..3 {
        grown.run(node);
    }
    let after = grown.completed(3).await;
    assert_eq!(after["cluster_id"], told["cluster_id"]);
    let listed = grown.json(&["group", "list"]).await;
    assert_eq!(listed["groups"][0]["name"], "scores");
    assert_eq!(listed["groups"][0]["generation"], 2);
    // The frontend was never restarted.
    until("the frontend follows", async || {
        let readiness = grown.readiness(0).await?;
        let log = grown.frontends[0].stderr();
        let cluster = told["cluster_id"].as_str().unwrap_or_default();
        if readiness.status == 200 && log.contains(cluster) {
            Ok(())
        } else {
            Err(readiness.text())
        }
    })
    .await;
    grown.until_serving(0).await;
    let aside = std::fs::read_dir(grown.folder().join("data/nodes")).unwrap();
    let aside = aside.filter(|entry| {
        let name = entry.as_ref().unwrap().file_name();
        name.to_string_lossy().ends_with("~1")
    });
    assert_eq!(aside.count(), 3);
    let tombstones = grown.json(&["cluster", "members"]).await["tombstones"].clone();
    assert_eq!(tombstones.as_array().map(Vec::len), Some(3));
}

#[tokio::test]
async fn a_cluster_is_recovered_from_a_file_on_an_empty_directory() {
    let mut grown = serving(0).await;
    grown.json(&["cluster", "snapshot", "state"]).await;
    for node in 0..3 {
        grown.kill(&[node]);
    }
    std::fs::remove_dir_all(grown.folder().join("data")).unwrap();
    let recover = ["cluster", "recover", "--data-dir", "data", "--json"];
    let ended = grown.operate(&recover).await;
    assert_refused(&ended, 2, &["data is not a data directory"]);
    let from = [&recover[..], &["--from", "state"]].concat();
    let ended = grown.operate(&from).await;
    assert_refused(&ended, 2, &["specify --id with one of n1, n2, n3"]);
    assert!(!grown.folder().join("data").exists());
    let told = offline(&grown, &[&from[..], &["--id", "n2"]].concat()).await;
    assert_eq!(told["founder"], "n2");
    for node in 0..3 {
        grown.run(node);
    }
    grown.complete(3).await;
    let listed = grown.json(&["group", "list"]).await;
    assert_eq!(listed["groups"][0]["name"], "scores");

    let mut damaged = std::fs::read(grown.folder().join("state")).unwrap();
    damaged[40] ^= 1;
    std::fs::write(grown.folder().join("damaged"), damaged).unwrap();
    let from = [&recover[..], &["--from", "damaged"]].concat();
    assert_refused(&grown.operate(&from).await, 1, &["checksum mismatch"]);
    let from = [&recover[..], &["--from", "groups.toml"]].concat();
    assert_refused(
        &grown.operate(&from).await,
        1,
        &["not a gcache snapshot file"],
    );
}

#[tokio::test]
async fn nodes_with_separate_directories_follow_a_recovery() {
    let mut grown = Builder::new(3).build();
    let own = ["one", "two", "three"];
    for (node, data) in own.into_iter().enumerate() {
        let more: &[&str] = if node == 0 { &["--bootstrap"] } else { &[] };
        grown.run_in(data, node, more);
    }
    grown.complete(3).await;
    apply(&grown).await;
    for node in 0..3 {
        grown.kill(&[node]);
    }
    let recover = ["cluster", "recover", "--data-dir", "two", "--json"];
    let told = offline(&grown, &recover).await;
    assert_eq!(told["founder"], "n2");
    grown.run_in("two", 1, &[]);
    until("the bootstrap node is the leader", async || {
        let ended = grown.operate(&["cluster", "status", "--json"]).await;
        if ended.stdout.contains("\"quorum\": true") {
            Ok(())
        } else {
            Err(ended)
        }
    })
    .await;
    // Each has a Raft log and a latch of the old cluster, in which two nodes would be a majority.
    grown.run_in("one", 0, &[]);
    grown.run_in("three", 2, &[]);
    let after = grown.completed(3).await;
    assert_eq!(after["cluster_id"], told["cluster_id"]);
    let listed = grown.json(&["group", "list"]).await;
    assert_eq!(listed["groups"][0]["name"], "scores");
}

#[tokio::test]
async fn a_member_that_joined_but_never_started_is_removed_permanently() {
    let grown = Builder::new(3).start().await;
    until("the member joins", async || {
        for seed in grown.seeds().split(',') {
            let target = Target {
                host: seed.to_owned(),
                port: 8001,
                from: Ipv4Addr::UNSPECIFIED.into(),
            };
            let request = EnterRequest {
                cluster: Vec::new().into(),
                command: Absent::default().next().into(),
                cluster_name: DEFAULT_CLUSTER.to_owned(),
                votes_last: false,
            };
            let answer = enter(&target, request, Duration::from_secs(3)).await;
            if let Some(Outcome::Entered(_)) = answer.map_err(|error| error.to_string())?.outcome {
                return Ok(());
            }
        }
        Err("there is no leader".to_owned())
    })
    .await;
    // The request goes to the first node that responds, and the leader executes it.
    let removed = grown.json(&["cluster", "remove", "absent"]).await;
    assert_eq!(removed["id"], 4);
    assert_eq!(removed["was_gone"], false);
    let told = grown.json(&["cluster", "members"]).await;
    assert_eq!(told["members"].as_array().map(Vec::len), Some(3));
    assert_eq!(told["tombstones"][0]["name"], "absent");
    for name in ["absent", "4"] {
        let again = grown.json(&["cluster", "remove", name]).await;
        assert_eq!(again["was_gone"], true);
    }
    let text = grown.operate(&["cluster", "remove", "absent"]).await;
    assert_eq!(text.stdout, "absent was already removed\n", "{text:?}");
}

#[tokio::test]
async fn a_member_that_joined_and_went_down_is_removed() {
    let mut grown = Builder::new(4).start().await;
    let told = grown.json(&["cluster", "members"]).await;
    let members = told["members"].as_array().expect("members");
    let learner = members.iter().find(|member| member["role"] == "learner");
    let name = learner.expect("three of four are voters")["name"].as_str();
    let name = name.expect("members have names").to_owned();
    let node: usize = name[1..].parse().expect("nodes are numbered");
    grown.kill(&[node - 1]);
    until("the member is down", async || {
        match grown.member_named(&name).await["status"].take() {
            down if down == "down" => Ok(()),
            other => Err(other),
        }
    })
    .await;
    let removed = grown.json(&["cluster", "remove", &name]).await;
    assert_eq!(removed["was_gone"], false);
    grown.complete(3).await;
    let again = grown.json(&["cluster", "remove", &name]).await;
    assert_eq!(again["was_gone"], true);
    let told = grown.json(&["cluster", "members"]).await;
    assert_eq!(told["tombstones"][0]["name"], json!(name));
    // The node detects that it is no longer a member, and rejoins.
    grown.run(node - 1);
    grown.complete(4).await;
}
