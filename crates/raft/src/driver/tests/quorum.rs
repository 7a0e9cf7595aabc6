//! Tests of configuration changes: serialization, joint consensus and leader removal.

use super::cluster::{Cluster, changes};
use crate::event::{Event, Outcome, RequestId};
use gcache_core::topology::commands::{Change, Command};
use gcache_core::topology::model::quorum::QuorumRole::{Learner, Removed, Voter};
use gcache_core::topology::model::quorum::{QuorumChange, QuorumRole};
use gcache_types::ids::NodeId;

fn change(cluster: &mut Cluster, node: u64, roles: &[(u64, QuorumRole)]) -> RequestId {
    let roles: QuorumChange = changes(roles);
    cluster.request(node, |id| Event::ChangeQuorum(id, roles.clone()))
}

fn refusal(cluster: &Cluster, request: RequestId) -> &'static str {
    match cluster.outcomes.get(&request) {
        Some(Outcome::Refused(reason)) => reason,
        other => panic!("not refused: {other:?}"),
    }
}

#[test]
fn only_one_configuration_change_runs_at_a_time() {
    let mut cluster = Cluster::with_three_voters();
    let first = change(&mut cluster, 1, &[(3, Learner)]);
    let second = change(&mut cluster, 1, &[(2, Learner)]);
    assert!(refusal(&cluster, second).contains("in progress"));
    cluster.settle();
    assert_eq!(cluster.committed(first), Change::Quorum);
    assert!(
        cluster
            .driver(2)
            .state()
            .quorum()
            .voters
            .contains(&NodeId(2))
    );
}

#[test]
fn several_changes_enter_and_leave_a_joint_configuration() {
    let mut cluster = Cluster::with_three_voters();
    let fourth = cluster.join("n4");
    let swap = change(&mut cluster, 1, &[(fourth.0, Voter), (3, Removed)]);
    cluster.settle();
    assert_eq!(cluster.committed(swap), Change::Quorum);
    for _ in 0..3 {
        cluster.tick_all();
    }
    let quorum = cluster.driver(2).state().quorum();
    let expected = [1, 2, 4].map(NodeId);
    assert!(quorum.voters.iter().eq(&expected), "{quorum:?}");
    assert!(!quorum.is_joint() && !quorum.contains(NodeId(3)));
}

#[test]
fn a_new_leader_leaves_the_joint_configuration_of_the_old_one() {
    let mut cluster = Cluster::with_three_voters();
    let fourth = cluster.join("n4");
    change(&mut cluster, 1, &[(fourth.0, Voter), (3, Removed)]);
    // Isolate the leader once the other nodes have the entry that enters the joint configuration, but not the entry
    // that leaves it.
    for _ in 0..500 {
        let is_caught_up =
            |node| cluster.driver(node).last_index() >= cluster.driver(1).last_index();
        if is_caught_up(2) && is_caught_up(3) && is_caught_up(4) {
            break;
        }
        assert!(cluster.deliver());
    }
    cluster.queue.clear();
    cluster.isolated.push(NodeId(1));
    let term = cluster.driver(1).term();
    let leader = cluster.tick_until_other_leader(term);
    for _ in 0..40 {
        cluster.tick_all();
    }
    let survivor = if leader == 3 { 2 } else { leader };
    let quorum = cluster.driver(survivor).state().quorum();
    assert!(!quorum.is_joint(), "{quorum:?}");
    assert!(quorum.voters.contains(&fourth), "{quorum:?}");
    assert!(!cluster.driver(3).role().is_leader);
}

#[test]
fn a_leader_neither_removes_nor_demotes_itself() {
    let mut cluster = Cluster::with_three_voters();
    for role in [Removed, Learner] {
        let request = change(&mut cluster, 1, &[(1, role)]);
        assert!(refusal(&cluster, request).contains("transfer"));
    }
    let request = cluster.request(1, |id| Event::Transfer(id, NodeId(2)));
    assert_eq!(cluster.outcomes[&request], Outcome::Done);
    cluster.settle();
    assert!(cluster.driver(2).role().is_leader);
    let request = change(&mut cluster, 2, &[(1, Removed)]);
    cluster.settle();
    assert_eq!(cluster.committed(request), Change::Quorum);
}

#[test]
fn a_voter_that_is_elected_to_commit_its_own_removal_steps_down() {
    let mut cluster = Cluster::with_three_voters();
    change(&mut cluster, 1, &[(3, Removed)]);
    // Deliver the entry only to the node being removed, then isolate the leader.
    cluster.queue.retain(|envelope| envelope.to == NodeId(3));
    cluster.deliver();
    cluster.queue.clear();
    cluster.isolated.push(NodeId(1));
    let term = cluster.driver(1).term();
    let is_member = |cluster: &Cluster| cluster.driver(2).state().quorum().contains(NodeId(3));
    for _ in 0..200 {
        cluster.tick_all();
        if !is_member(&cluster) {
            break;
        }
    }
    assert!(!is_member(&cluster) && cluster.driver(2).term() > term);
    assert!(!cluster.driver(3).role().is_leader);
    cluster.isolated.clear();
    let leader = cluster.tick_until_other_leader(term);
    assert_ne!(leader, 3);
    let request = cluster.propose(leader);
    cluster.settle();
    assert!(matches!(
        cluster.outcomes[&request],
        Outcome::Applied { .. }
    ));
}

#[test]
fn a_quorum_of_unresponsive_members_is_refused() {
    let mut cluster = Cluster::with_three_voters();
    cluster.isolated.push(NodeId(3));
    for _ in 0..25 {
        cluster.tick_all();
    }
    let request = change(&mut cluster, 1, &[(2, Removed)]);
    assert!(refusal(&cluster, request).contains("unresponsive"));
    let request = change(&mut cluster, 1, &[(3, Removed)]);
    cluster.settle();
    assert_eq!(cluster.committed(request), Change::Quorum);
}

#[test]
fn a_removed_member_is_refused_by_all() {
    let mut cluster = Cluster::with_three_voters();
    change(&mut cluster, 1, &[(3, Removed)]);
    cluster.settle();
    let remove = Command::RemoveMember(NodeId(3)).encode();
    let request = cluster.request(1, |id| Event::Propose(id, remove.clone()));
    cluster.settle();
    assert!(matches!(cluster.committed(request), Change::Epoch(_)));
    // Node 3 has not received its removal. Its campaigns must not disrupt the cluster.
    let term = cluster.driver(1).term();
    for _ in 0..100 {
        cluster.tick(3);
        cluster.settle();
    }
    assert_eq!(cluster.driver(1).term(), term);
    assert!(cluster.driver(1).role().is_leader);
}

#[test]
fn only_members_can_join_the_quorum() {
    let mut cluster = Cluster::with_three_voters();
    let request = change(&mut cluster, 1, &[(9, Learner)]);
    assert!(refusal(&cluster, request).contains("not a member"));
    let request = change(&mut cluster, 1, &[]);
    assert!(refusal(&cluster, request).contains("empty"));
}

#[test]
fn leadership_goes_to_voters_only() {
    let mut cluster = Cluster::with_three_voters();
    let learner = cluster.join("n4");
    let request = cluster.request(1, |id| Event::Transfer(id, learner));
    assert!(refusal(&cluster, request).contains("voter"));
}
