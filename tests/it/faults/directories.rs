//! Wiped, copied and full data directories in a serving cluster. No read fails, no acknowledged change is lost, and no
//! node acts under another's identity.

use gcache_core::topology::commands::{COMMAND_VERSION, Command, Joiner};
use gcache_rpc::control::enter;
use gcache_rpc::control_proto::EnterRequest;
use gcache_rpc::control_proto::enter_reply::Outcome;
use gcache_rpc::pipeline::Target;
use gcache_runtime::net::DEFAULT_CLUSTER;
use serde_json::json;

use crate::harness::control::{Absent, copy_dir};
use crate::harness::load::Load;
use crate::testkit::builder::Builder;
use crate::testkit::disk::Disk;
use crate::testkit::process::Process;
use crate::testkit::processes::Processes;
use crate::testkit::rows::group;
use crate::testkit::wait::{PATIENCE, until};

/// A separate data directory for each node.
const OWN: [&str; 3] = ["one", "two", "three"];

/// The node whose directory is damaged. It is not the bootstrap node.
const VICTIM: usize = 1;

/// Three nodes with a directory each, and a frontend, which serve `scores`.
async fn serving(data: [&str; 3]) -> Processes {
    let mut grown = Builder::new(3).build();
    for (node, data) in data.into_iter().enumerate() {
        let more: &[&str] = if node == 0 { &["--bootstrap"] } else { &[] };
        grown.run_in(data, node, more);
    }
    grown.front();
    grown.complete(3).await;
    grown.apply(&group("scores", "ttl = '60s'")).await;
    grown.ready(0).await;
    grown
}

async fn says(process: &Process, words: &str) {
    until(
        &format!("{} reports {words:?}", process.name()),
        async || {
            let log = process.stderr();
            if log.contains(words) {
                Ok(())
            } else {
                Err(log)
            }
        },
    )
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_whose_directory_is_wiped_rejoins_as_a_new_member_and_fails_no_read() {
    let mut grown = serving(OWN).await;
    let load = Load::start(&[grown.http(0)]);
    load.go_on_for(500).await;
    let old = grown.members_named("n2").await.remove(0);
    grown.kill(&[VICTIM]);
    std::fs::remove_dir_all(grown.folder().join(OWN[VICTIM])).unwrap();
    grown.run_in(OWN[VICTIM], VICTIM, &[]);
    // Its name is free as soon as its previous member is down.
    let new = until("the node is a new member", async || {
        let named = grown.members_named("n2").await;
        let new = named
            .iter()
            .find(|member| member["id"] != old["id"] && member["status"] == "up");
        new.cloned().ok_or(named)
    })
    .await;
    assert!(new["id"].as_u64() > old["id"].as_u64(), "{new}");
    assert_eq!(new["incarnation"], 1, "{new}");
    load.go_on_for(500).await;
    load.stop().await.assert_none_failed();
    let listed = grown.json(&["group", "list"]).await;
    assert_eq!(listed["groups"][0]["name"], "scores");
}

/// Starts the victim, and waits until the cluster has recorded this incarnation.
async fn goes_on(grown: &mut Processes, incarnation: u64) {
    grown.run_in(OWN[VICTIM], VICTIM, &[]);
    // Until it has a lease, the down timeout of the killed process can still end.
    grown.tells(VICTIM, "[+] lease: valid").await;
    until("the incarnation is recorded", async || {
        let member = grown.members_named("n2").await.remove(0);
        if member["incarnation"] == incarnation && member["status"] == "up" {
            Ok(())
        } else {
            Err(member)
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_older_copy_of_a_directory_is_refused_elsewhere_and_affects_no_other_node() {
    let mut grown = serving(OWN).await;
    grown.kill(&[VICTIM]);
    copy_dir(
        &grown.folder().join(OWN[VICTIM]),
        &grown.folder().join("copy"),
    );
    // The member restarts twice, so that the copy's next incarnation is an older one.
    goes_on(&mut grown, 2).await;
    grown.kill(&[VICTIM]);
    goes_on(&mut grown, 3).await;
    let before = grown.members_named("n2").await;
    let load = Load::start(&[grown.http(0)]);
    load.go_on_for(500).await;
    let original = grown.nodes[VICTIM].take();
    let elsewhere = grown.place.moved(VICTIM);
    let host = std::mem::replace(&mut grown.hosts[VICTIM], elsewhere);
    grown.run_in("copy", VICTIM, &[]);
    let copied = std::mem::replace(&mut grown.nodes[VICTIM], original);
    grown.hosts[VICTIM] = host;
    let copied = copied.expect("it was started");
    says(&copied, "is an outdated copy: ").await;
    load.go_on_for(2_000).await;
    grown.json(&["group", "reset", "scores"]).await;
    load.stop().await.assert_none_failed();
    assert_eq!(grown.members_named("n2").await, before);
    grown.complete(3).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_disk_fails_no_read_and_loses_no_acknowledged_change() {
    const SMALL: &str = "small";
    // Not in the cluster's folder, which is removed first when a test ends.
    let place = tempfile::tempdir().unwrap();
    let at = place.path().join(SMALL);
    let Some(disk) = Disk::mount(&at) else {
        panic!("this test needs root to mount a disk");
    };
    let small = at.to_string_lossy();
    let mut grown = serving(["one", &small, "three"]).await;
    // Resets go to the leader, which must not be the one whose disk is full.
    if grown.leader().await == VICTIM {
        grown.json(&["cluster", "transfer", "n1"]).await;
    }
    let load = Load::start(&[grown.http(0)]);
    load.go_on_for(500).await;
    disk.fill();
    let mut resets = 0;
    until("its Raft stops", async || {
        grown.json(&["group", "reset", "scores"]).await;
        resets += 1;
        let log = grown.process(VICTIM).stderr();
        if log.contains("control plane ended") {
            Ok(())
        } else {
            Err(log)
        }
    })
    .await;
    grown.tells(VICTIM, "No space left on device").await;
    // It serves until others own its partitions, and then exits.
    until("the node is failed over", async || {
        let named = grown.members_named("n2").await;
        if named[0]["status"] == "down" {
            Ok(())
        } else {
            Err(named)
        }
    })
    .await;
    load.go_on_for(500).await;
    disk.empty();
    grown.kill(&[VICTIM]);
    grown.run_in(&small, VICTIM, &[]);
    grown.complete(3).await;
    load.stop().await.assert_none_failed();
    let generation = u32::try_from(resets + 1).expect("the number of resets is small");
    grown.applies(VICTIM, "scores", generation).await;
    grown.kill(&[VICTIM]);
    drop(disk);
}

#[tokio::test]
async fn a_member_of_a_newer_version_joins_and_the_others_continue() {
    let grown = serving(OWN).await;
    let command = Command::decode(&Absent::default().next()).unwrap();
    let Command::Join(joiner) = command else {
        panic!("expected a join first: {command:?}");
    };
    let newer = Command::Join(Joiner {
        version: COMMAND_VERSION + 1,
        ..joiner
    });
    until("the newer member joins", async || {
        for host in &grown.hosts {
            let target = Target {
                host: host.to_string(),
                port: crate::testkit::address::GRPC,
                from: std::net::Ipv4Addr::UNSPECIFIED.into(),
            };
            let request = EnterRequest {
                cluster: Vec::new().into(),
                command: newer.encode(),
                cluster_name: DEFAULT_CLUSTER.to_owned(),
                votes_last: false,
            };
            let answer = enter(&target, request, PATIENCE).await;
            if let Some(Outcome::Entered(_)) = answer.map_err(|error| error.to_string())?.outcome {
                return Ok(());
            }
        }
        Err("there is no leader".to_owned())
    })
    .await;
    let joined = grown.members_named("absent").await.remove(0);
    assert_eq!(joined["command_version"], json!(COMMAND_VERSION + 1));
    // New proposals are still limited to commands that the older members can apply.
    let reset = grown.json(&["group", "reset", "scores"]).await;
    assert_eq!(reset["group"], "scores");
    for node in 0..grown.hosts.len() {
        grown.applies(node, "scores", 2).await;
    }
}

#[tokio::test]
async fn swapped_directories_are_refused_with_the_reason_and_affect_no_other_node() {
    let mut grown = serving(["one", "one", "one"]).await;
    grown.complete(3).await;
    let nodes = grown.folder().join("one/nodes");
    let swap = || {
        std::fs::rename(nodes.join("n2"), nodes.join("n0")).unwrap();
        std::fs::rename(nodes.join("n3"), nodes.join("n2")).unwrap();
        std::fs::rename(nodes.join("n0"), nodes.join("n3")).unwrap();
    };
    for node in [1, 2] {
        grown.kill(&[node]);
    }
    swap();
    for node in [1, 2] {
        grown.run_in("one", node, &[]);
    }
    for (node, own) in [(1, "n2"), (2, "n3")] {
        let refused = grown.nodes[node].take().expect("it was started");
        let ended = refused.ended().await;
        assert_eq!(ended.code, Some(1), "{}", ended.stderr);
        let told = format!("not to \"{own}\": move the directories back");
        assert!(ended.stderr.contains(&told), "{told} in {}", ended.stderr);
    }
    swap();
    for node in [1, 2] {
        grown.run_in("one", node, &[]);
    }
    grown.complete(3).await;
    grown.json(&["group", "reset", "scores"]).await;
    for node in 0..3 {
        grown.applies(node, "scores", 2).await;
    }
}
