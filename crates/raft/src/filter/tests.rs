//! Tests of the inbound message filter.

use raft::eraftpb::{Entry, Snapshot};

use super::*;
use crate::snapshot as snapshots;
use gcache_core::topology::commands::{Command, Joiner};
use gcache_core::topology::fixtures::named;

const CLUSTER: ClusterId = ClusterId(5);

fn joiner() -> Joiner {
    Joiner {
        incarnation: Incarnation(3),
        version: 1,
        ..named("n1")
    }
}

fn state() -> State {
    State::founded(CLUSTER, joiner())
}

/// A message from node 1, incarnation 3, to node 2.
fn message(kind: MessageType) -> Message {
    let mut message = Message::default();
    message.set_msg_type(kind);
    message.from = 1;
    message.to = 2;
    message.term = 4;
    message
}

fn envelope(message: &Message) -> Envelope {
    Envelope {
        cluster: CLUSTER,
        from: NodeId(1),
        incarnation: Incarnation(3),
        to: NodeId(2),
        checkpoint: None,
        message: message.encode_to_vec().into(),
    }
}

fn refusal(envelope: &Envelope, last_incarnation: Option<u64>) -> Option<MessageRefusal> {
    let state = state();
    let context = FilterContext {
        cluster: CLUSTER,
        node: NodeId(2),
        state: &state,
        last_incarnation: last_incarnation.map(Incarnation),
    };
    validate(envelope, &context).err()
}

#[test]
fn only_peer_to_peer_message_types_pass() {
    let mut accepted = Vec::new();
    for number in 0..40 {
        let mut message = message(MessageType::MsgHeartbeat);
        message.msg_type = number;
        let result = refusal(&envelope(&message), None);
        match result {
            None => accepted.push(message.get_msg_type()),
            Some(MessageRefusal::Kind) => {}
            // An empty snapshot is malformed.
            other => assert_eq!((number, other), (7, Some(MessageRefusal::Malformed))),
        }
    }
    let expected = [
        MessageType::MsgAppend,
        MessageType::MsgAppendResponse,
        MessageType::MsgRequestVote,
        MessageType::MsgRequestVoteResponse,
        MessageType::MsgHeartbeat,
        MessageType::MsgHeartbeatResponse,
        MessageType::MsgTimeoutNow,
        MessageType::MsgRequestPreVote,
        MessageType::MsgRequestPreVoteResponse,
    ];
    assert_eq!(accepted, expected);
}

#[test]
fn an_envelope_must_be_from_another_node_of_this_cluster_and_for_this_node() {
    let valid = envelope(&message(MessageType::MsgHeartbeat));
    assert_eq!(refusal(&valid, None), None);
    let other = Envelope {
        cluster: ClusterId(6),
        ..valid.clone()
    };
    assert_eq!(refusal(&other, None), Some(MessageRefusal::Cluster));
    let other = Envelope {
        to: NodeId(3),
        ..valid.clone()
    };
    assert_eq!(refusal(&other, None), Some(MessageRefusal::Addressee));
    let other = Envelope {
        from: NodeId(2),
        ..valid
    };
    assert_eq!(refusal(&other, None), Some(MessageRefusal::Addressee));
}

#[test]
fn an_older_incarnation_of_the_sender_is_rejected() {
    let valid = envelope(&message(MessageType::MsgHeartbeat));
    for (incarnation, last_incarnation, expected) in [
        (3, None, None),
        (4, None, None),
        (2, None, Some(MessageRefusal::Incarnation)),
        (4, Some(5), Some(MessageRefusal::Incarnation)),
        (5, Some(5), None),
        (3, Some(2), None),
    ] {
        let envelope = Envelope {
            incarnation: Incarnation(incarnation),
            ..valid.clone()
        };
        assert_eq!(
            refusal(&envelope, last_incarnation),
            expected,
            "{incarnation} {last_incarnation:?}"
        );
    }
}

#[test]
fn a_message_must_be_consistent_with_its_envelope_and_itself() {
    let malformed = Some(MessageRefusal::Malformed);
    for change in [
        (|message: &mut Message| message.from = 9) as fn(&mut Message),
        |message| message.to = 9,
        |message| message.term = 0,
    ] {
        let mut message = message(MessageType::MsgHeartbeat);
        change(&mut message);
        assert_eq!(refusal(&envelope(&message), None), malformed);
    }
    let garbage = Envelope {
        message: vec![0xff; 9].into(),
        ..envelope(&message(MessageType::MsgHeartbeat))
    };
    assert_eq!(refusal(&garbage, None), malformed);
    let large = Envelope {
        message: vec![0; MAX_MESSAGE_BYTES + 1].into(),
        ..garbage
    };
    assert_eq!(refusal(&large, None), Some(MessageRefusal::Size));
}

/// Filters an append of these (index, term) pairs that follows entry 7 of term 2.
fn filter_append(entries: &[(u64, u64)], entry_type: i32) -> Option<MessageRefusal> {
    let mut append = message(MessageType::MsgAppend);
    append.index = 7;
    append.log_term = 2;
    let entries = entries.iter().map(|(index, term)| Entry {
        index: *index,
        term: *term,
        entry_type,
        ..Entry::default()
    });
    append.set_entries(entries.collect());
    refusal(&envelope(&append), None)
}

#[test]
fn entries_must_be_consecutive() {
    let append = |entries: &[(u64, u64)]| filter_append(entries, 0);
    assert_eq!(filter_append(&[(8, 2)], 2), None);
    assert_eq!(filter_append(&[(8, 2)], 9), Some(MessageRefusal::Malformed));
    assert_eq!(append(&[]), None);
    assert_eq!(append(&[(8, 2), (9, 3), (10, 4)]), None);
    for invalid in [
        &[(9, 2)][..],
        &[(8, 2), (10, 2)],
        &[(8, 1)],
        &[(8, 3), (9, 2)],
        &[(8, 5)],
    ] {
        assert_eq!(
            append(invalid),
            Some(MessageRefusal::Malformed),
            "{invalid:?}"
        );
    }
}

#[test]
fn a_snapshot_must_match_its_senders_hash() {
    let filter_snapshot = |snapshot: Snapshot| {
        let mut message = message(MessageType::MsgSnapshot);
        message.set_snapshot(snapshot);
        refusal(&envelope(&message), None)
    };
    let valid = snapshots::of(&state(), 9, 4);
    assert_eq!(filter_snapshot(valid.clone()), None);
    let mut invalid = valid.clone();
    let last = invalid.data.len() - 1;
    invalid.data[last] ^= 1;
    assert_eq!(filter_snapshot(invalid), Some(MessageRefusal::Malformed));
    let mut invalid = valid.clone();
    invalid.mut_metadata().mut_conf_state().voters.push(2);
    assert_eq!(filter_snapshot(invalid), Some(MessageRefusal::Malformed));
    let mut invalid = valid.clone();
    invalid.mut_metadata().term = 5;
    assert_eq!(filter_snapshot(invalid), Some(MessageRefusal::Malformed));
    let mut invalid = valid;
    invalid.mut_metadata().index = 0;
    assert_eq!(filter_snapshot(invalid), Some(MessageRefusal::Malformed));
}

#[test]
fn a_removed_member_is_rejected() {
    let mut state = state();
    let joiner = Joiner {
        name: "n2".into(),
        ..joiner()
    };
    state.apply(&Command::Join(joiner)).unwrap();
    let mut heartbeat = message(MessageType::MsgHeartbeat);
    heartbeat.from = 2;
    heartbeat.to = 1;
    let envelope = Envelope {
        from: NodeId(2),
        to: NodeId(1),
        ..envelope(&heartbeat)
    };
    let validated = |state: &State| {
        let context = FilterContext {
            cluster: CLUSTER,
            node: NodeId(1),
            state,
            last_incarnation: None,
        };
        validate(&envelope, &context).map(|_| ())
    };
    assert_eq!(validated(&state), Ok(()));
    state.apply(&Command::RemoveMember(NodeId(2))).unwrap();
    assert_eq!(validated(&state), Err(MessageRefusal::Tombstoned));
}
