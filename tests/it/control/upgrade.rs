//! A rolling upgrade: no command is committed that an older node does not understand, and no older node joins once one
//! is. Until an operator finalizes the upgrade, every node can roll back to the oldest release.

use std::path::{Path, PathBuf};
use std::time::Duration;

use gcache::topology::commands::COMMAND_VERSION;
use nix::sys::signal::Signal::SIGTERM;
use tokio::time::Instant;

use crate::harness::fronted::server;
use crate::harness::versions::{Versions, rows};
use crate::testkit::builder::Builder;
use crate::testkit::process::{GCACHE, OLDEST_RELEASE, PREVIOUS_RELEASE, release_executable};
use crate::testkit::processes::Processes;
use crate::testkit::rows::group;
use crate::testkit::wait::until;

/// How long the two releases run side by side.
const MIXED: Duration = Duration::from_secs(60);

/// Makes a node report that it supports no command of a later version.
const OLD: (&str, &str) = ("GCACHE_SIMULATED_VERSION", "1");

#[tokio::test]
async fn commands_that_need_a_newer_version_wait_until_all_nodes_have_it() {
    let mut grown = Builder::new(3).build();
    grown.env = vec![OLD];
    grown.run_all();
    grown.front();
    grown.complete(3).await;
    grown.write("old.toml", &group("scores", "ttl = '60s'"));
    grown.write(
        "new.toml",
        &group("scores", "ttl = '60s'\non_isolated = 'refuse'"),
    );
    grown.json(&["group", "apply", "old.toml"]).await;
    grown.ready(0).await;
    let longer = ["settings", "set", "lease=5s", "down_after=8s", "--dry-run"];
    let refused = grown.operate(&longer).await;
    let names = |node| format!("{node} supports only up to 1: upgrade all nodes first");
    let expected = ["n1", "n2", "n3"].map(names);
    let is_named = expected.iter().any(|text| refused.stderr.contains(text));
    assert!(is_named, "{refused:?}");

    for node in 0..3 {
        for action in ["plan", "apply"] {
            let refused = grown.operate(&["group", action, "new.toml"]).await;
            assert_eq!(refused.code, Some(1), "{}", refused.stderr);
            assert!(
                refused.stderr.contains("upgrade all nodes first"),
                "{refused:?}"
            );
        }
        grown.stop(node).await;
        let answer = grown.get(0, "/v1/scores/Tom").await;
        answer.assert_value("630");
        grown.env = Vec::new();
        grown.run(node);
        grown.complete(3).await;
    }
    until("all nodes report the newer version", async || {
        let told = grown.json(&["cluster", "members"]).await;
        let members = told["members"].as_array().cloned().unwrap_or_default();
        let is_new = |member: &serde_json::Value| member["command_version"] == COMMAND_VERSION;
        if members.iter().all(is_new) {
            Ok(())
        } else {
            Err(told)
        }
    })
    .await;
    let applied = grown.json(&["group", "apply", "new.toml"]).await;
    assert_eq!(applied["revision"], 2);
    let shown = grown.json(&["group", "show", "scores"]).await;
    assert_eq!(shown["on_isolated"], "refuse");
    // Commands newer than the oldest release are refused until the operator finalizes the upgrade.
    let early = ["settings", "set", "lease=5s", "down_after=8s"];
    for args in [&early[..], &[&early[..], &["--dry-run"]].concat()] {
        let refused = grown.operate(args).await;
        assert_eq!(refused.code, Some(1), "{}", refused.stderr);
        let reason = "run gcache cluster finalize first";
        assert!(refused.stderr.contains(reason), "{}", refused.stderr);
    }

    // A downgrade is no longer possible: the leader refuses it.
    if grown.leader().await == 2 {
        grown.json(&["cluster", "transfer", "n1"]).await;
    }
    grown.stop(2).await;
    grown.env = vec![OLD];
    grown.run(2);
    until("the leader logs the refusal", async || {
        let others = grown.nodes[..2].iter().flatten();
        let logs: String = others.map(|node| node.stderr()).collect();
        if logs.contains("supports command versions up to 1, but version 2 is in use") {
            Ok(())
        } else {
            Err(logs)
        }
    })
    .await;
    grown.get(0, "/v1/scores/Tom").await.assert_value("630");
}

/// Stops a node gracefully and restarts it with this executable.
async fn start_as(grown: &mut Processes, node: usize, executable: &Path) {
    grown.stop(node).await;
    grown.executable = executable.into();
    grown.run(node);
    grown.complete(3).await;
}

#[tokio::test]
async fn the_oldest_release_and_this_one_roll_forward_and_back_under_load_until_finalized() {
    upgrade_from(OLDEST_RELEASE, 2).await;
}

#[tokio::test]
async fn the_previous_release_and_this_one_roll_forward_and_back_under_load_until_finalized() {
    upgrade_from(PREVIOUS_RELEASE, 7).await;
}

/// Upgrades from the release at `commit`, which knows commands up to `version`, rolls back, upgrades and finalizes.
async fn upgrade_from(commit: &str, version: u32) {
    let up_to = format!("up to {version}");
    let (old, new) = (release_executable(commit), PathBuf::from(*GCACHE));
    let (_folder, postgres) = server(&rows(), &[], None);
    let mut grown = Builder::new(3).build();
    grown.origin = postgres.url().to_owned();
    grown.executable.clone_from(&old);
    grown.run_all();
    grown.front();
    grown.executable.clone_from(&new);
    grown.front();
    grown.complete(3).await;
    let versions = Versions::over(&grown, &postgres).await;
    versions.go_on_for(2).await;
    grown.write(
        "strict.toml",
        &group("strict", "ttl = '60s'\non_oversize = 'refuse'"),
    );
    let unknown = grown.operate(&["group", "apply", "strict.toml"]).await;
    assert_eq!(unknown.code, Some(1), "{unknown:?}");
    let remedy = format!("{up_to}: upgrade all nodes first");
    assert!(unknown.stderr.contains(&remedy), "{unknown:?}");

    for node in [0, 1] {
        start_as(&mut grown, node, &new).await;
    }
    let refused = grown.operate(&["cluster", "finalize"]).await;
    assert_eq!(refused.code, Some(1), "{}", refused.stderr);
    assert!(
        refused.stderr.contains(&format!("n3 supports {up_to}")),
        "{}",
        refused.stderr
    );
    let since = Instant::now();
    while since.elapsed() < MIXED {
        versions.go_on_for(1).await;
    }
    for node in [1, 0] {
        start_as(&mut grown, node, &old).await;
    }
    versions.go_on_for(2).await;
    for node in 0..3 {
        start_as(&mut grown, node, &new).await;
    }
    until("all nodes report the newer version", async || {
        let planned = grown.operate(&["cluster", "finalize", "--dry-run"]).await;
        if planned.stdout.contains(&format!(
            "every member supports cluster version {COMMAND_VERSION}"
        )) {
            Ok(())
        } else {
            Err(planned)
        }
    })
    .await;
    for action in ["plan", "apply"] {
        let early = grown.operate(&["group", action, "strict.toml"]).await;
        assert!(
            early.stderr.contains("gcache cluster finalize"),
            "{early:?}"
        );
    }
    let finalized = grown.json(&["cluster", "finalize"]).await;
    assert_eq!(finalized["version"], COMMAND_VERSION);
    assert_eq!(finalized["was_so"], false);
    let again = grown.json(&["cluster", "finalize"]).await;
    assert_eq!(again["was_so"], true);
    versions.go_on_for(2).await;
    versions.assert_kept().await;
    grown.json(&["group", "apply", "strict.toml"]).await;
    let strict = grown.json(&["group", "show", "strict"]).await;
    assert_eq!(strict["on_oversize"], "refuse");

    // A downgrade is no longer possible, and attempting one loses nothing.
    grown.stop(2).await;
    grown.executable = old;
    grown.run(2);
    let refused = grown.nodes[2].take().expect("it was started");
    until("the older executable is refused", async || {
        let log = refused.stderr();
        let in_use = format!("version {COMMAND_VERSION} is in use");
        let words = [&*in_use, &up_to, "control plane ended"];
        if words.into_iter().all(|words| log.contains(words)) {
            Ok(())
        } else {
            Err(log)
        }
    })
    .await;
    // It received a log entry, not a snapshot, so it keeps serving without a control plane until it is stopped.
    refused.signal(SIGTERM);
    let _ended = refused.ended().await;
    grown.executable = new;
    grown.run(2);
    grown.complete(3).await;
}
