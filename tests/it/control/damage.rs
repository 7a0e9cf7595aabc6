//! Raft logs that are lost, corrupt, in use or from another cluster are never used or repaired, and do not affect other
//! nodes.

use std::path::{Path, PathBuf};

use crate::harness::control::{Absent, assert_kept, copy_dir, logs};
use crate::testkit::builder::Builder;
use crate::testkit::processes::Processes;

/// The node whose data is damaged.
const VICTIM: usize = 1;

/// Asserts that the others continue without the victim, which is no longer a member and reports why: its previous
/// membership still holds its name.
async fn assert_left_out(controlled: &mut Processes, old: u64, absent: &mut Absent) {
    controlled
        .raft_tells(VICTIM, "no cluster joined yet: rejected by")
        .await;
    controlled
        .raft_tells(VICTIM, "the name \"n2\" is in use")
        .await;
    let status = controlled
        .status(VICTIM)
        .await
        .expect("its service responds");
    assert_ne!(status.node, old, "the old id is never reused: {status:#?}");
    assert_eq!(status.node, 0, "{status:#?}");
    controlled.logs(VICTIM, "not admitted to the cluster").await;
    controlled.assert_unready(VICTIM).await;
    controlled.leader_among(&[0, 2]).await;
    controlled.commit_at(&[0, 2], absent).await;
}

#[tokio::test]
async fn a_node_without_its_directory_does_not_get_its_id_back() {
    let mut controlled = Builder::new(3).start_control_plane().await;
    let mut absent = Absent::default();
    controlled.commit(&mut absent).await;
    let old = controlled.status(VICTIM).await.unwrap().node;
    controlled.kill(&[VICTIM]);
    std::fs::remove_dir_all(controlled.own_directory(VICTIM)).unwrap();
    controlled.run(VICTIM);
    assert_left_out(&mut controlled, old, &mut absent).await;
}

/// The largest file of the Raft log whose name has this suffix.
fn file(controlled: &Processes, ending: &str) -> PathBuf {
    let files = std::fs::read_dir(controlled.own_directory(VICTIM).join("log"))
        .expect("the test's folder is readable");
    let paths = files.filter_map(|file| Some(file.ok()?.path()));
    let ours = paths.filter(|path| path.extension().is_some_and(|found| found == ending));
    ours.max_by_key(|path| path.metadata().map_or(0, |file| file.len()))
        .expect("RocksDB has written one")
}

fn flip(path: &Path, at: impl FnOnce(usize) -> usize) {
    let mut bytes = std::fs::read(path).expect("the test's folder is readable");
    let at = at(bytes.len());
    bytes[at] ^= 0x10;
    std::fs::write(path, bytes).expect("the test's folder is writable");
}

/// The reason recorded beside the quarantined Raft log.
fn reason(controlled: &Processes) -> String {
    let aside = controlled.data[VICTIM].join("nodes/n2~1");
    assert!(aside.join("log").is_dir(), "the log is kept");
    std::fs::read_to_string(aside.join("SET-ASIDE")).expect("a reason is recorded")
}

#[tokio::test]
async fn a_flipped_bit_in_the_write_ahead_log_quarantines_the_directory() {
    let mut controlled = Builder::new(3).start_control_plane().await;
    let mut absent = Absent::default();
    controlled.commit(&mut absent).await;
    let old = controlled.status(VICTIM).await.unwrap().node;
    controlled.kill(&[VICTIM]);
    flip(&file(&controlled, "log"), |length| length / 2);
    controlled.run(VICTIM);
    controlled.logs(VICTIM, "quarantined a raft log").await;
    assert!(reason(&controlled).contains("corrupt"));
    assert_left_out(&mut controlled, old, &mut absent).await;
}

#[tokio::test]
async fn a_flipped_bit_in_a_table_quarantines_the_directory() {
    let mut controlled = Builder::new(3).start_control_plane().await;
    let mut absent = Absent::default();
    controlled.commit(&mut absent).await;
    let old = controlled.status(VICTIM).await.unwrap().node;
    // A start flushes the previous run's write-ahead log into a table.
    controlled.kill(&[VICTIM]);
    controlled.run(VICTIM);
    controlled.settled().await;
    controlled.kill(&[VICTIM]);
    flip(&file(&controlled, "sst"), |_| 20);
    controlled.run(VICTIM);
    controlled.logs(VICTIM, "quarantined a raft log").await;
    assert!(reason(&controlled).contains("corrupt"));
    assert_left_out(&mut controlled, old, &mut absent).await;
}

#[tokio::test]
async fn the_log_of_another_cluster_is_quarantined() {
    let mut stranger = Builder::new(1).start_control_plane().await;
    let theirs = stranger.settled().await.remove(0);
    stranger.kill(&[0]);
    let mut controlled = Builder::new(3).start_control_plane().await;
    let mut absent = Absent::default();
    let ours = controlled.settled().await.remove(VICTIM);
    assert_ne!(ours.cluster, theirs.cluster);
    controlled.kill(&[VICTIM]);
    std::fs::remove_dir_all(controlled.own_directory(VICTIM)).unwrap();
    copy_dir(
        &stranger.own_directory(0),
        &controlled.own_directory(VICTIM),
    );
    controlled.run(VICTIM);
    controlled.logs(VICTIM, "quarantined a raft log").await;
    let reason = reason(&controlled);
    assert!(
        reason.contains("the Raft log belongs to cluster"),
        "{reason}"
    );
    assert_left_out(&mut controlled, ours.node, &mut absent).await;
}

#[tokio::test]
async fn a_second_process_on_one_directory_waits_for_the_first() {
    let mut controlled = Builder::new(3).start_control_plane().await;
    let before = controlled.settled().await;
    let second = controlled.beside(VICTIM);
    logs(&second, "raft log is locked by another process").await;
    let mut absent = Absent::default();
    controlled.commit(&mut absent).await;
    let after = controlled.settled().await;
    assert_eq!(after[VICTIM].node, before[VICTIM].node);
    assert_kept(&after, &absent);
    controlled.kill(&[VICTIM]);
    logs(&second, "running as a cluster member").await;
    drop(second);
    controlled.run(VICTIM);
    let again = controlled.settled().await;
    assert_eq!(again[VICTIM].node, before[VICTIM].node);
    assert_kept(&again, &absent);
}
