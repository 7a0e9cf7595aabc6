//! Unwritable disks: the node reports the failure, and serves what it can until others take over.

use std::path::PathBuf;

use crate::harness::control::{Absent, assert_kept};
use crate::testkit::builder::Builder;
use crate::testkit::disk::Disk;
use crate::testkit::process::Process;
use crate::testkit::processes::Processes;
use crate::testkit::wait::until;

#[tokio::test]
async fn a_full_disk_stops_raft_and_the_node_exits_once_others_own_its_partitions() {
    const FULL: usize = 2;
    let mut controlled = Builder::new(3).build();
    let at = controlled.folder().join("small");
    let disk = Disk::mount(&at).expect("mounting a disk needs root");
    controlled.data[FULL] = at;
    controlled.run_all();
    let before = controlled.settled().await;
    disk.fill();
    let mut absent = Absent::default();
    let mut sick = controlled.nodes[FULL].take().expect("it was started");
    // It keeps serving until others own its partitions. Commits continue meanwhile.
    until("the unhealthy node stops", async || {
        controlled.commit_at(&[0, 1], &mut absent).await;
        sick.status().ok_or("the process is running")
    })
    .await;
    let ended = sick.ended().await;
    assert_eq!(ended.code, Some(1), "{}", ended.stderr);
    for words in [
        "raft thread failed",
        "No space left on device",
        "stopping after a raft log failure",
    ] {
        assert!(ended.stderr.contains(words), "{words}: {}", ended.stderr);
    }
    controlled.commit_at(&[0, 1], &mut absent).await;

    // Once there is free space, a restart is enough.
    disk.empty();
    controlled.run(FULL);
    let after = controlled.settled().await;
    assert_eq!(after[FULL].node, before[FULL].node);
    assert_kept(&after, &absent);
    controlled.kill(&[0, 1, FULL]);
}

/// No other node can take over, so it keeps serving. It needs no restart, and keeps its cache.
#[tokio::test]
async fn a_single_node_reopens_its_log_once_its_disk_has_space() {
    let mut controlled = Builder::new(1).build();
    let at = controlled.folder().join("small");
    let disk = Disk::mount(&at).expect("mounting a disk needs root");
    controlled.data[0] = at;
    controlled.run_all();
    let before = controlled.settled().await;
    disk.fill();
    let mut absent = Absent::default();
    let log = |controlled: &Processes| controlled.nodes[0].as_ref().map(Process::stderr);
    until("its log fails", async || {
        // Only a write detects the full disk.
        let refused = controlled.enter(0, &[], absent.command(1)).await;
        let log = log(&controlled).expect("the process is running");
        if log.contains("control plane ended") {
            Ok(())
        } else {
            Err((refused, log))
        }
    })
    .await;
    controlled.assert_serving(0).await;
    disk.empty();
    controlled.commit_at(&[0], &mut absent).await;
    let after = controlled.settled().await;
    assert_eq!(after[0].node, before[0].node);
    assert!(after[0].incarnation > before[0].incarnation);
    controlled.logs(0, "reopening the raft log").await;
    assert_kept(&after, &absent);
    controlled.kill(&[0]);
}

/// Runs a single node whose data directory is `data`.
async fn alone(data: impl FnOnce(&Processes) -> PathBuf, words: &[&str]) {
    let mut controlled = Builder::new(1).build();
    controlled.data[0] = data(&controlled);
    controlled.run(0);
    // It cannot join any cluster, so it exits to alert the operator.
    let process = controlled.nodes[0].take().expect("it was started");
    let ended = process.ended().await;
    assert_eq!(ended.code, Some(1), "{}", ended.stderr);
    for words in words.iter().chain(&["control plane ended"]) {
        let told = &ended.stderr;
        assert!(told.contains(words), "{words:?} is missing in {told}");
    }
}

#[tokio::test]
async fn a_data_directory_that_is_a_file_is_reported_as_not_a_directory() {
    let at = |controlled: &Processes| controlled.folder().join("rows.jsonl");
    alone(at, &["failed to create", "rows.jsonl", "File exists"]).await;
}

#[tokio::test]
async fn a_data_directory_that_cannot_be_written_is_named() {
    // Not even root can create a directory there.
    alone(
        |_| "/proc/gcache".into(),
        &["failed to create /proc/gcache"],
    )
    .await;
}

#[tokio::test]
async fn a_damaged_latch_is_named_and_not_replaced() {
    for name in ["CLUSTER", "ROOT"] {
        let garbage = |controlled: &Processes| {
            let data = controlled.folder().join("damaged");
            std::fs::create_dir_all(&data).unwrap();
            std::fs::write(data.join(name), b"\xff\x00 no id").unwrap();
            data
        };
        alone(
            garbage,
            &[&format!("damaged/{name}"), "does not contain a valid id"],
        )
        .await;
    }
}
