//! Tests of offline Raft log replay.

use super::cluster::{Cluster, MemoryDisk, changes, joiner};
use crate::disk::{Column, Disk as _};
use crate::driver::orphan::Orphan;
use crate::driver::{Driver, Settings};
use crate::event::Event;
use crate::log::OpenError;
use gcache_core::topology::commands::Command;
use gcache_core::topology::model::quorum::QuorumRole;
use gcache_types::ids::{Incarnation, NodeId};

fn read(cluster: &Cluster, node: u64) -> Orphan<MemoryDisk> {
    Orphan::read(cluster.disk(node).clone()).unwrap()
}

#[test]
fn replaying_a_log_yields_its_nodes_state() {
    let mut cluster = Cluster::with_three_voters();
    cluster.settings = Settings {
        snapshot_every: 4,
        keep: 0,
        ..Settings::default()
    };
    cluster.start(3);
    for _ in 0..6 {
        cluster.propose(1);
        cluster.settle();
    }
    cluster.tick_all();
    let expected = cluster.driver(1).state().clone();
    for node in [1, 2, 3] {
        let orphan = read(&cluster, node);
        // Configuration changes are replayed too.
        assert_eq!(**orphan.state(), *expected, "node {node}");
        assert_eq!(orphan.end().index, cluster.driver(node).last_index());
        assert_eq!(orphan.commit(), cluster.driver(node).commit());
    }
}

#[test]
fn uncommitted_entries_are_applied() {
    let mut cluster = Cluster::with_three_voters();
    let join = Command::Join(joiner("n4")).encode();
    cluster.request(1, |id| Event::Propose(id, join.clone()));
    let shorter = read(&cluster, 2);
    let longer = read(&cluster, 1);
    assert!(shorter.end().index < longer.end().index);
    assert!(longer.commit() < longer.end().index);
    assert!(longer.state().member(NodeId(4)).is_some());
    assert!(shorter.state().member(NodeId(4)).is_none());
    // An uncommitted configuration change is also applied, so a later removal has the same result as on other nodes.
    let learn = changes(&[(3, QuorumRole::Learner)]);
    cluster.settle();
    cluster.request(1, |id| Event::ChangeQuorum(id, learn.clone()));
    let quorum = read(&cluster, 1).state().quorum().clone();
    assert!(quorum.learners.contains(&NodeId(3)), "{quorum:?}");
}

#[test]
fn inspection_writes_nothing_and_keeps_the_incarnation() {
    let cluster = Cluster::with_three_voters();
    let rows = |disk: &MemoryDisk| Column::ALL.map(|column| disk.rows(column).unwrap());
    let before = rows(cluster.disk(2));
    let orphan = read(&cluster, 2);
    assert_eq!(orphan.ident().incarnation, Incarnation(1));
    assert_eq!(rows(cluster.disk(2)), before);
}

#[test]
fn a_joiner_without_a_snapshot_has_no_members_and_an_empty_disk_has_no_log() {
    let cluster = Cluster::bootstrapped();
    let mut disk = MemoryDisk::default();
    let empty = Orphan::read(disk.clone()).unwrap_err();
    assert_eq!(empty, OpenError::Empty);
    let cluster_id = cluster.driver(1).ident().cluster;
    Driver::join(&mut disk, cluster_id, NodeId(2)).unwrap();
    let orphan = Orphan::read(disk).unwrap();
    assert_eq!(orphan.state().members().len(), 0);
    assert_eq!(orphan.end().index, 0);
}
