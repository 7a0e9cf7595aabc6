//! Tests that states converge across snapshots, joins and restarts.

use super::cluster::{CLUSTER, Cluster, MemoryDisk, joiner};
use crate::disk::{Column, Disk};
use crate::driver::{CHECKPOINT_EVERY, Driver, Fatal, Settings};
use crate::event::{Event, RequestId};
use crate::log::OpenError;
use gcache_core::membership::open_log::OpenOutcome;
use gcache_core::topology::commands::{Command, Joiner};
use gcache_core::topology::state::State;
#[cfg(feature = "simulation")]
use gcache_core::topology::state::codec::as_version;
use gcache_types::ids::{Incarnation, NodeId};

fn frequent_snapshots() -> Settings {
    Settings {
        snapshot_every: 10,
        keep: 3,
        ..Settings::default()
    }
}

fn assert_converged(cluster: &Cluster) {
    let first = cluster.driver(1);
    for driver in cluster.drivers.values() {
        assert_eq!(driver.applied(), first.applied());
        assert_eq!(driver.state(), first.state());
        assert_eq!(driver.state().hash(), first.state().hash());
    }
}

#[test]
fn a_cluster_starts_from_a_snapshot_and_a_joiner_receives_one_that_includes_it() {
    let cluster = Cluster::with_three_voters();
    // The bootstrap node's log starts after a snapshot, so a joining node always needs one.
    assert_eq!(cluster.driver(1).first_index(), 2);
    assert!(cluster.driver(3).first_index() > 2);
    for driver in cluster.drivers.values() {
        assert!(driver.state().quorum().contains(NodeId(3)));
        assert_eq!(driver.state().cluster(), CLUSTER);
    }
    assert_converged(&cluster);
}

#[test]
fn a_restarted_node_restores_its_state() {
    let mut cluster = Cluster::with_three_voters();
    for _ in 0..5 {
        cluster.propose(1);
    }
    cluster.settle();
    cluster.tick_all();
    let before = cluster.driver(2).state().clone();
    let incarnation = cluster.driver(2).incarnation();
    cluster.start(2);
    assert_eq!(
        cluster.driver(2).incarnation(),
        Incarnation(incarnation.0 + 1)
    );
    // Entries after the snapshot are replayed.
    cluster.tick(2);
    assert_eq!(*cluster.driver(2).state(), before);
    for node in [1, 3] {
        cluster.start(node);
    }
    cluster.tick_until_other_leader(0);
    cluster.tick_all();
    assert_converged(&cluster);
}

#[test]
#[cfg(feature = "simulation")]
fn a_log_of_a_later_version_is_refused_with_both_versions_and_left_as_it_is() {
    let bootstrap_node = Joiner {
        version: 2,
        ..joiner("n1")
    };
    let mut state = State::founded(CLUSTER, bootstrap_node);
    state.apply(&Command::SetPaused(true)).unwrap();
    let mut disk = MemoryDisk::default();
    Driver::found(&mut disk, CLUSTER, NodeId(1), &state).unwrap();
    let rows = || Column::ALL.map(|column| disk.rows(column).unwrap());
    let before = rows();
    let open = || Driver::open(disk.clone(), Settings::default());
    let error = as_version(1, open).err().unwrap();
    let (found, known) = (2, 1);
    assert_eq!(error, OpenError::Newer { found, known });
    let text = error.to_string();
    assert!(text.contains("version 2 is in use there"), "{text}");
    let found = OpenOutcome::<()>::from(error);
    assert!(matches!(found, OpenOutcome::Unusable(_)), "{found:?}");
    assert_eq!(rows(), before);
    assert_eq!(*open().unwrap().state().as_ref(), state);
}

#[test]
fn the_log_is_compacted_and_keeps_a_tail() {
    let mut cluster = Cluster::with_three_voters();
    for node in 1..=3 {
        cluster.settings = frequent_snapshots();
        cluster.start(node);
    }
    let leader = cluster.tick_until_other_leader(0);
    for _ in 0..40 {
        cluster.propose(leader);
        cluster.settle();
    }
    cluster.tick_all();
    for driver in cluster.drivers.values() {
        let retained = driver.last_index() + 1 - driver.first_index();
        assert!((3..=13).contains(&retained), "{retained}");
    }
    cluster.start(2);
    cluster.tick_all();
    assert_converged(&cluster);
}

#[test]
fn a_follower_behind_the_compacted_log_gets_a_snapshot_of_the_applied_state() {
    let mut cluster = Cluster::with_three_voters();
    for node in 1..=3 {
        cluster.settings = frequent_snapshots();
        cluster.start(node);
    }
    let leader = cluster.tick_until_other_leader(0);
    let lagging = leader % 3 + 1;
    cluster.isolated.push(NodeId(lagging));
    for _ in 0..40 {
        cluster.propose(leader);
        cluster.settle();
    }
    let behind = cluster.driver(lagging).applied();
    assert!(behind < cluster.driver(leader).first_index());
    cluster.isolated.clear();
    for _ in 0..30 {
        cluster.tick_all();
    }
    assert!(cluster.driver(lagging).first_index() > behind + 1);
    assert_converged(&cluster);
}

#[test]
fn a_peer_with_a_different_state_at_the_same_index_is_detected() {
    let mut cluster = Cluster::with_three_voters();
    for _ in 0..CHECKPOINT_EVERY {
        cluster.propose(1);
        cluster.settle();
    }
    cluster.tick_all();
    assert_eq!(cluster.diverged, []);
    // A read sends heartbeats at once.
    cluster.request(1, Event::Read);
    let heartbeat = cluster
        .queue
        .iter_mut()
        .find(|envelope| envelope.to == NodeId(3));
    let (index, hash) = heartbeat.unwrap().checkpoint.as_mut().unwrap();
    *hash ^= 1;
    let index = *index;
    cluster.settle();
    assert_eq!(cluster.diverged, [(NodeId(1), index)]);
}

#[test]
fn large_entries_are_compacted_early_and_not_kept() {
    let mut cluster = Cluster::bootstrapped();
    cluster.settings.log_bytes = 2_000;
    cluster.start(1);
    cluster.tick_until_leader(1);
    for _ in 0..100 {
        cluster.propose(1);
        let driver = cluster.driver(1);
        let retained = driver.last_index() + 1 - driver.first_index();
        // At most `log_bytes` after the last snapshot, plus `log_bytes` retained before it.
        assert!(retained <= 50, "{retained}");
    }
    assert!(cluster.driver(1).first_index() > 50);
}

#[test]
fn a_snapshot_can_be_requested() {
    let mut cluster = Cluster::with_three_voters();
    for _ in 0..8 {
        cluster.propose(1);
        cluster.settle();
    }
    cluster.settings.keep = 2;
    cluster.start(1);
    cluster.tick(1);
    let applied = cluster.driver(1).applied();
    cluster.request(1, Event::Compact);
    assert_eq!(cluster.driver(1).first_index(), applied - 1);
}

#[test]
fn a_failed_snapshot_write_is_not_reported_as_success() {
    let mut cluster = Cluster::with_three_voters();
    cluster.propose(1);
    cluster.settle();
    cluster.disk(1).fail();
    let request = RequestId(9_000);
    let result = cluster.turn(1, vec![Event::Compact(request)]);
    assert!(matches!(result, Err(Fatal::Disk(_))), "{result:?}");
    assert!(!cluster.outcomes.contains_key(&request));
}

#[test]
fn only_a_single_voter_becomes_leader_at_its_first_tick() {
    let mut single_node = Cluster::bootstrapped();
    let term = single_node.driver(1).term();
    single_node.start(1);
    assert!(!single_node.driver(1).role().is_leader);
    single_node.tick(1);
    assert!(single_node.driver(1).role().is_leader);
    assert_eq!(single_node.driver(1).term(), term + 1);
    let mut three_nodes = Cluster::with_three_voters();
    three_nodes.start(1);
    three_nodes.tick(1);
    three_nodes.settle();
    assert!(!three_nodes.driver(1).role().is_leader);
    // Replaying the log before any contact with peers still yields three voters.
    assert_eq!(three_nodes.driver(1).state().quorum().voters.len(), 3);
}
