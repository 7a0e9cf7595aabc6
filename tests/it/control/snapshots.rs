//! The Raft log is compacted, and a snapshot replaces the removed entries.

use crate::harness::control::{Absent, assert_kept};
use crate::harness::metrics;
use crate::testkit::builder::Builder;
use crate::testkit::processes::Processes;
use crate::testkit::wait::{until, until_in};

/// The maximum length of the log: the snapshot threshold and the retained entries of `SHORT`, plus those appended while
/// a snapshot is taken.
const LONGEST: f64 = 12.0;

const SHORT: [&str; 2] = ["raft.snapshot_entries=5", "raft.kept_entries=2"];

async fn commits(controlled: &Processes, absent: &mut Absent, count: usize) {
    for _ in 0..count {
        controlled.commit(absent).await;
    }
}

#[tokio::test]
async fn the_log_is_compacted_into_snapshots() {
    let mut controlled = Builder::new(3).set(&SHORT).start_control_plane().await;
    let mut absent = Absent::default();
    commits(&controlled, &mut absent, 30).await;
    let said = controlled.settled().await;
    assert_kept(&said, &absent);
    assert!(said[0].commit > 30, "{said:#?}");
    for node in 0..3 {
        let entries = || controlled.node_metric(node, "gcache_raft_log_entries");
        until_in(
            &format!("the log length of n{}", node + 1),
            ..=LONGEST,
            entries,
        )
        .await;
    }

    // A node that was down during the compaction receives a snapshot.
    let leader = controlled.agreed_leader().await;
    let late = (leader + 1) % 3;
    controlled.kill(&[late]);
    commits(&controlled, &mut absent, 30).await;
    let before = snapshots(&controlled, &controlled.running()).await;
    controlled.run(late);
    let said = controlled.settled().await;
    assert_kept(&said, &absent);
    let claim = "a snapshot was delivered";
    until(claim, async || {
        let sent = snapshots(&controlled, &[leader, (leader + 2) % 3]).await;
        if sent > before { Ok(()) } else { Err(sent) }
    })
    .await;

    // All nodes restart from a snapshot.
    controlled.kill(&[0, 1, 2]);
    controlled.run_all();
    let again = controlled.settled().await;
    assert_kept(&again, &absent);
    for (said, again) in said.iter().zip(&again) {
        assert_eq!((said.node, &said.cluster), (again.node, &again.cluster));
        assert!(again.epoch >= said.epoch && again.commit >= said.commit);
    }
    commits(&controlled, &mut absent, 10).await;
}

/// Snapshots that these nodes have delivered.
async fn snapshots(controlled: &Processes, nodes: &[usize]) -> f64 {
    let mut sent = 0.0;
    for &node in nodes {
        let admin = controlled.node_admin(node);
        let lane = [r#"lane="snapshot""#];
        sent += metrics::sum(admin, "gcache_raft_sent_messages_total", &lane).await;
    }
    sent
}

#[tokio::test]
async fn a_fourth_node_that_joins_after_compaction_gets_the_state() {
    let mut controlled = Builder::new(4).set(&SHORT).build();
    for node in 0..3 {
        controlled.run(node);
    }
    controlled.agreed_leader().await;
    let mut absent = Absent::default();
    commits(&controlled, &mut absent, 20).await;
    controlled.run(3);
    let said = controlled.settled().await;
    assert_kept(&said, &absent);
}
