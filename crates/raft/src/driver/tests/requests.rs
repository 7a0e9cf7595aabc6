//! Tests of the outcomes of proposals and reads.

use prost_for_raft::Message as _;
use raft::eraftpb::{Message, MessageType};

use super::cluster::{Cluster, kind};
use crate::driver::Settings;
use crate::event::{Event, Outcome};
use gcache_types::ids::NodeId;

#[test]
fn a_proposal_is_done_when_its_entry_is_applied() {
    let mut cluster = Cluster::with_three_voters();
    let request = cluster.propose(1);
    assert!(!cluster.outcomes.contains_key(&request));
    cluster.settle();
    let Outcome::Applied { index, .. } = &cluster.outcomes[&request] else {
        panic!("{:?}", cluster.outcomes[&request]);
    };
    assert_eq!(*index, cluster.driver(1).applied());
}

#[test]
fn only_a_leader_accepts_a_proposal_or_a_read() {
    let mut cluster = Cluster::with_three_voters();
    let expected = Outcome::NotLeader(Some(NodeId(1)));
    let proposal = cluster.propose(2);
    let read = cluster.request(3, Event::Read);
    assert_eq!(cluster.outcomes[&proposal], expected);
    assert_eq!(cluster.outcomes[&read], expected);
}

#[test]
fn a_proposal_whose_index_another_leader_committed_is_definitely_lost() {
    let mut cluster = Cluster::with_three_voters();
    cluster.isolated.push(NodeId(1));
    let request = cluster.propose(1);
    cluster.settle();
    let leader = cluster.tick_until_other_leader(cluster.driver(1).term());
    cluster.propose(leader);
    cluster.settle();
    assert!(!cluster.outcomes.contains_key(&request));
    cluster.isolated.clear();
    for _ in 0..5 {
        cluster.tick_all();
    }
    let expected = Outcome::NotLeader(Some(NodeId(leader)));
    assert_eq!(cluster.outcomes[&request], expected);
}

/// With five voters, a follower may still have the displaced entry, win a later election and commit it.
#[test]
fn a_proposal_displaced_before_its_index_commits_is_unknown() {
    let mut cluster = Cluster::with_three_voters();
    cluster.isolated.push(NodeId(1));
    // The first two indexes go to the empty entries of the next two terms.
    let [_, _, displaced] = [(); 3].map(|()| cluster.propose(1));
    let leader = cluster.tick_until_other_leader(cluster.driver(1).term());
    cluster.isolated.clear();
    for _ in 0..5 {
        cluster.tick_all();
    }
    cluster.request(leader, |id| Event::Transfer(id, NodeId(1)));
    cluster.settle();
    assert!(cluster.driver(1).role().is_leader);
    assert!(!cluster.outcomes.contains_key(&displaced));
    cluster.propose(1);
    assert_eq!(cluster.outcomes[&displaced], Outcome::Unknown);
}

#[test]
fn a_proposal_that_a_snapshot_skipped_is_unknown() {
    let mut cluster = Cluster::with_three_voters();
    for node in [2, 3] {
        cluster.settings = Settings {
            snapshot_every: 5,
            keep: 0,
            ..Settings::default()
        };
        cluster.start(node);
    }
    cluster.tick_all();
    cluster.isolated.push(NodeId(1));
    let request = cluster.propose(1);
    let leader = cluster.tick_until_other_leader(cluster.driver(1).term());
    for _ in 0..20 {
        cluster.propose(leader);
        cluster.settle();
    }
    cluster.isolated.clear();
    for _ in 0..30 {
        cluster.tick_all();
    }
    assert_eq!(cluster.outcomes[&request], Outcome::Unknown);
}

#[test]
fn a_read_is_served_after_a_quorum_confirms_leadership() {
    let mut cluster = Cluster::with_three_voters();
    let request = cluster.request(1, Event::Read);
    assert!(!cluster.outcomes.contains_key(&request));
    cluster.settle();
    let applied = cluster.driver(1).applied();
    assert_eq!(cluster.outcomes[&request], Outcome::Readable(applied));
}

#[test]
fn a_partitioned_leader_serves_no_read() {
    let mut cluster = Cluster::with_three_voters();
    cluster.isolated.push(NodeId(1));
    let request = cluster.request(1, Event::Read);
    cluster.settle();
    assert!(!cluster.outcomes.contains_key(&request));
    // The isolated leader steps down when its quorum check fails.
    for _ in 0..30 {
        cluster.tick(1);
        cluster.settle();
    }
    assert!(!cluster.driver(1).role().is_leader);
    assert_eq!(cluster.outcomes[&request], Outcome::NotLeader(None));
}

#[test]
fn a_response_to_an_old_read_does_not_confirm_a_new_one() {
    let mut cluster = Cluster::with_three_voters();
    let first = cluster.request(1, Event::Read);
    let late: Vec<_> = {
        while cluster
            .queue
            .front()
            .is_some_and(|envelope| envelope.from == NodeId(1))
        {
            cluster.deliver();
        }
        cluster.queue.drain(..).collect()
    };
    assert!(
        late.iter()
            .all(|envelope| kind(envelope) == MessageType::MsgHeartbeatResponse)
    );
    cluster.isolated.push(NodeId(1));
    let second = cluster.request(1, Event::Read);
    for response in late.iter().chain(&late).cloned() {
        let context = Message::decode(&response.message[..]).unwrap().context;
        assert!(!context.is_empty());
        cluster.turn(1, vec![Event::Receive(response)]).unwrap();
    }
    assert!(matches!(cluster.outcomes[&first], Outcome::Readable(_)));
    assert!(!cluster.outcomes.contains_key(&second));
}

#[test]
fn a_leader_serves_no_read_before_committing_in_its_term() {
    let mut cluster = Cluster::with_three_voters();
    cluster.isolated.push(NodeId(1));
    let term = cluster.driver(2).term();
    while !cluster.driver(2).role().is_leader && !cluster.driver(3).role().is_leader {
        for node in [2, 3] {
            cluster.tick(node);
        }
        for _ in 0..cluster.queue.len() {
            let is_append = cluster
                .queue
                .front()
                .is_some_and(|envelope| kind(envelope) == MessageType::MsgAppend);
            if is_append {
                cluster.queue.pop_front();
            } else {
                cluster.deliver();
            }
        }
    }
    let leader = if cluster.driver(2).role().is_leader {
        2
    } else {
        3
    };
    assert!(cluster.driver(leader).term() > term);
    let request = cluster.request(leader, Event::Read);
    let Outcome::Refused(reason) = cluster.outcomes[&request] else {
        panic!("{:?}", cluster.outcomes[&request]);
    };
    assert!(reason.contains("not committed"), "{reason}");
}

#[test]
fn a_partitioned_learner_forgets_the_leader() {
    let mut cluster = Cluster::with_three_voters();
    let learner = cluster.join("n4").0;
    assert_eq!(cluster.driver(learner).role().leader, Some(NodeId(1)));
    cluster.isolated.push(NodeId(learner));
    for _ in 0..25 {
        cluster.tick_all();
    }
    assert_eq!(cluster.driver(learner).role().leader, None);
    cluster.isolated.clear();
    cluster.tick_all();
    assert_eq!(cluster.driver(learner).role().leader, Some(NodeId(1)));
}

#[test]
fn requests_are_bounded() {
    let mut cluster = Cluster::with_three_voters();
    cluster.settings.pending_max = 2;
    cluster.start(1);
    let leader = cluster.tick_until_other_leader(1);
    if leader != 1 {
        cluster.request(leader, |id| Event::Transfer(id, NodeId(1)));
        cluster.settle();
    }
    assert!(cluster.driver(1).role().is_leader);
    cluster.isolated.push(NodeId(1));
    let proposals: Vec<_> = (0..3).map(|_| cluster.propose(1)).collect();
    assert!(matches!(
        cluster.outcomes.get(&proposals[2]),
        Some(Outcome::Refused(_))
    ));
    assert!(!cluster.outcomes.contains_key(&proposals[1]));
}
