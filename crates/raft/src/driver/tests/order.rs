//! Tests of the order of writes and sends, and of fatal errors.

use bytes::Bytes;
use prost_for_raft::Message as _;
use raft::eraftpb::{Message, MessageType};

use super::cluster::{Cluster, JournalEvent};
use crate::driver::{Fatal, Settings};
use crate::event::{Event, RequestId};
use gcache_types::ids::NodeId;

fn index_of(journal: &[JournalEvent], predicate: impl Fn(&JournalEvent) -> bool) -> usize {
    let found = journal.iter().position(predicate);
    found.unwrap_or_else(|| panic!("event not found in {journal:?}"))
}

#[test]
fn a_leader_sends_entries_before_it_writes_them() {
    let mut cluster = Cluster::with_three_voters();
    cluster.journal(1);
    cluster.propose(1);
    let journal = cluster.journal(1);
    let send_index = index_of(&journal, |event| {
        *event == JournalEvent::Sent(MessageType::MsgAppend)
    });
    let write_index = index_of(&journal, |event| {
        *event == JournalEvent::Wrote { is_synced: true }
    });
    assert!(send_index < write_index, "{journal:?}");
}

#[test]
fn an_acknowledgement_is_sent_after_its_entries_are_synced() {
    let mut cluster = Cluster::with_three_voters();
    cluster.propose(1);
    cluster.journal(2);
    cluster.settle();
    let journal = cluster.journal(2);
    let ack = |event: &JournalEvent| *event == JournalEvent::Sent(MessageType::MsgAppendResponse);
    let write_index = index_of(&journal, |event| {
        *event == JournalEvent::Wrote { is_synced: true }
    });
    assert!(write_index < index_of(&journal, ack), "{journal:?}");
}

#[test]
fn a_vote_is_sent_after_it_is_synced() {
    let mut cluster = Cluster::with_three_voters();
    cluster.isolated.push(NodeId(1));
    for node in [2, 3] {
        cluster.journal(node);
    }
    let leader = cluster.tick_until_other_leader(cluster.driver(2).term());
    let journal = cluster.journal(5 - leader);
    let vote = index_of(&journal, |event| {
        *event == JournalEvent::Sent(MessageType::MsgRequestVoteResponse)
    });
    let synced = JournalEvent::Wrote { is_synced: true };
    assert!(journal[..vote].contains(&synced), "{journal:?}");
    let journal = cluster.journal(leader);
    let requested = index_of(&journal, |event| {
        *event == JournalEvent::Sent(MessageType::MsgRequestVote)
    });
    assert!(journal[..requested].contains(&synced), "{journal:?}");
}

/// A sole voter becomes leader in the step in which it campaigns, and raft-rs releases its messages immediately.
#[test]
fn a_single_voter_sends_nothing_before_its_vote_is_synced() {
    let mut cluster = Cluster::bootstrapped();
    let learner = cluster.join("n2");
    cluster.start(1);
    cluster.journal(1);
    while !cluster.driver(1).role().is_leader {
        cluster.tick(1);
    }
    assert!(cluster.queue.iter().any(|envelope| envelope.to == learner));
    let journal = cluster.journal(1);
    let synced = index_of(&journal, |event| {
        *event == JournalEvent::Wrote { is_synced: true }
    });
    let first_output = index_of(&journal, |event| {
        matches!(
            event,
            JournalEvent::Sent(_) | JournalEvent::BecameLeader { .. }
        )
    });
    assert!(synced < first_output, "{journal:?}");
}

#[test]
fn a_commit_index_alone_is_not_synced() {
    let mut cluster = Cluster::with_three_voters();
    cluster.propose(1);
    cluster.settle();
    let (writes, syncs) = cluster.driver(2).writes();
    // The next heartbeat or append informs the follower of the commit.
    cluster.tick(1);
    cluster.settle();
    cluster.propose(1);
    cluster.settle();
    let (later_writes, later_syncs) = cluster.driver(2).writes();
    assert!(
        later_writes - writes > later_syncs - syncs,
        "{later_writes} {later_syncs}"
    );
}

#[test]
fn a_disk_failure_stops_the_driver_and_nothing_is_acknowledged() {
    let mut cluster = Cluster::with_three_voters();
    cluster.propose(1);
    cluster.journal(2);
    cluster.disk(2).fail();
    let append = cluster
        .queue
        .iter()
        .find(|envelope| envelope.to == NodeId(2));
    let append = Event::Receive(append.unwrap().clone());
    let result = cluster.turn(2, vec![append.clone()]);
    assert!(matches!(result, Err(Fatal::Disk(_))), "{result:?}");
    assert_eq!(cluster.journal(2), []);
    assert_eq!(cluster.turn(2, vec![append, Event::Tick]), result);
    assert_eq!(cluster.journal(2), []);
}

/// Delivers a committed entry containing `command` to node 2, and returns the result of its turn.
fn deliver_committed(cluster: &mut Cluster, command: Vec<u8>) -> Result<(), Fatal> {
    cluster.propose(1);
    let index = cluster
        .queue
        .iter()
        .position(|envelope| envelope.to == NodeId(2));
    let mut envelope = cluster.queue[index.unwrap()].clone();
    let mut message = Message::decode(&envelope.message[..]).unwrap();
    message.mut_entries()[0].data = command;
    message.commit = message.get_entries()[0].index;
    envelope.message = message.encode_to_vec().into();
    cluster.turn(2, vec![Event::Receive(envelope)]).map(|_| ())
}

#[test]
fn an_unreadable_entry_stops_the_driver() {
    let mut cluster = Cluster::with_three_voters();
    let result = deliver_committed(&mut cluster, vec![0x08, 0x01]);
    assert!(matches!(result, Err(Fatal::Entry { .. })), "{result:?}");
}

/// The leader can propose a command before it learns that a member does not support it. All members reject it.
#[test]
fn an_entry_unknown_to_a_member_changes_nothing() {
    let mut cluster = Cluster::with_three_voters();
    let before = cluster.driver(2).state().clone();
    // A command of a future version.
    deliver_committed(&mut cluster, vec![0x08, 0x7f]).unwrap();
    assert_eq!(*cluster.driver(2).state(), before);
    assert!(cluster.driver(2).applied() > cluster.driver(1).applied());
    let request = RequestId(9_000);
    let garbage = Bytes::from_static(b"\x08\x7f");
    cluster
        .turn(1, vec![Event::Propose(request, garbage)])
        .unwrap();
    assert!(format!("{:?}", cluster.outcomes[&request]).contains("failed to decode"));
}

#[test]
fn a_node_that_lost_its_log_stops_when_the_leader_relies_on_it() {
    let mut cluster = Cluster::with_three_voters();
    cluster.tick(1);
    let heartbeat = cluster
        .queue
        .iter()
        .find(|envelope| envelope.to == NodeId(2));
    let mut envelope = heartbeat.unwrap().clone();
    let mut message = Message::decode(&envelope.message[..]).unwrap();
    assert_eq!(message.get_msg_type(), MessageType::MsgHeartbeat);
    message.commit = cluster.driver(2).last_index() + 1;
    envelope.message = message.encode_to_vec().into();
    let result = cluster.turn(2, vec![Event::Receive(envelope)]);
    let Err(Fatal::Raft(reason)) = result else {
        panic!("{result:?}");
    };
    assert!(reason.contains("the local Raft log ends at"), "{reason}");
}

#[test]
fn raft_is_set_up_with_every_limit_and_no_lease_reads() {
    let config = Settings::default().raft_config(NodeId(3), 17);
    config.validate().unwrap();
    assert!(config.pre_vote && config.check_quorum);
    assert_eq!(config.read_only_option, raft::ReadOnlyOption::Safe);
    assert!(config.election_tick >= 10 * config.heartbeat_tick);
    let slow = Settings {
        election_ticks: 30,
        ..Settings::default()
    };
    let slow = slow.raft_config(NodeId(3), 17);
    slow.validate().unwrap();
    let ticks = (
        slow.election_tick,
        slow.min_election_tick,
        slow.max_election_tick,
    );
    assert_eq!(ticks, (30, 30, 60));
    assert_eq!((config.id, config.applied), (3, 17));
    for limit in [
        config.max_size_per_msg,
        config.max_uncommitted_size,
        config.max_committed_size_per_ready,
    ] {
        assert!(limit > 0 && limit < raft::NO_LIMIT);
    }
}

/// The leader is isolated for longer than the default election timeout.
#[test]
fn a_node_with_a_longer_election_timeout_keeps_its_leader_longer() {
    let mut cluster = Cluster::with_three_voters();
    cluster.settings.election_ticks = 30;
    for node in [1, 2, 3] {
        cluster.start(node);
    }
    cluster.tick_until_leader(1);
    let term = cluster.driver(1).term();
    cluster.isolated.push(NodeId(1));
    for _ in 0..29 {
        cluster.tick_all();
    }
    for node in [2, 3] {
        assert_eq!(
            cluster.driver(node).role().leader,
            Some(NodeId(1)),
            "{node}"
        );
    }
    cluster.tick_until_other_leader(term);
}
