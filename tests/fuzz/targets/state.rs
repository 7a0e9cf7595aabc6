//! Properties of the encodings of commands, states and snapshot files.

use std::sync::LazyLock;

use xxhash_rust::xxh3::xxh3_64;

use gcache_core::topology::commands::{
    Audited, Command, Finalize, FollowCommand, GroupRef, MoveRun, PrepareMoves, ReaderHeader,
    Resume, SetGroups, SetTiming, SetVoting,
};
use gcache_core::topology::fixtures::{joiner, status, table_spec};
use gcache_core::topology::model::changes::{Assignee, Started};
use gcache_core::topology::model::follow::{Follow, FollowAction, FollowedTable, ResetReason};
use gcache_core::topology::model::group::GroupDefinition;
use gcache_core::topology::model::member::MemberStatus;
use gcache_core::topology::state::snapshot_file;
use gcache_core::topology::{BootstrapParams, COMMAND_VERSION, Joiner, SharedSettings, State};
use gcache_types::ids::{ClusterId, Epoch, GroupId, Incarnation, NodeId, Partition};
use gcache_types::property::Property;

pub(super) const PROPERTIES: &[Property] = &[
    Property {
        name: "command",
        check: command,
        seeds: || {
            commands()
                .iter()
                .map(|command| command.encode().to_vec())
                .collect()
        },
        tokens: "",
    },
    Property {
        name: "state",
        check: state,
        seeds: || {
            states()
                .iter()
                .map(|state| state.encode().to_vec())
                .collect()
        },
        tokens: "",
    },
    Property {
        name: "snapshot-file",
        check: file,
        seeds: || vec![snapshot_file::encode(&bootstrapped())],
        tokens: "gcachess",
    },
];

/// The state that commands are applied to: three members, of which one owns every partition, and one group.
static CLUSTER: LazyLock<State> = LazyLock::new(|| {
    let mut state = bootstrapped();
    let finalize = Finalize {
        version: COMMAND_VERSION,
        cluster_name: "test".into(),
    };
    let mut commands = vec![
        Command::Join(node(2)),
        Command::Join(node(3)),
        status(2, MemberStatus::Up),
        set_group(0, table_spec("public.scores", 60)),
    ];
    if state.version() < COMMAND_VERSION {
        commands.insert(0, Command::Finalize(finalize));
    }
    for command in commands {
        state.apply(&command).expect("a valid command");
    }
    state
});

/// [`CLUSTER`] with its group followed, and with member 1 as the reader in term 1.
static FOLLOWING: LazyLock<State> = LazyLock::new(|| {
    let mut state = CLUSTER.clone();
    for command in begin_following() {
        state.apply(&command).expect("a valid command");
    }
    state
});

fn begin_following() -> [Command; 2] {
    let action = FollowAction::Mapping {
        columns: vec!["id".into()],
        query: "SELECT $1".into(),
    };
    let table = "teams".into();
    let follow = Follow {
        tables: vec![FollowedTable { table, action }],
        ..Follow::default()
    };
    let [reader, spare] = [1, 2].map(|node| {
        Some(Assignee {
            node: NodeId(node),
            incarnation: Incarnation(1),
        })
    });
    let assign = FollowCommand::SetReader {
        expected_term: 0,
        reader,
        spare,
    };
    let spec = table_spec("scores", 60).with_follow(Some(&follow));
    [set_group(1, spec.with_near_cache(true)), assign.into()]
}

/// The reader's commands for [`FOLLOWING`].
fn reader_commands() -> [Command; 4] {
    let (node, term, group) = (NodeId(1), 1, GroupId(1));
    let header = ReaderHeader {
        node,
        term,
        group,
        sequence: 1,
    };
    let (reason, at_unix_ms) = (ResetReason::NewSlot, 1);
    let start = FollowCommand::StartFollowing {
        header,
        definition: FOLLOWING.changes().groups[&group].definition,
        started: Started {
            id: 1,
            stream: term,
            term,
            fingerprint: 2,
            system_id: 3,
            timeline: 1,
            lsn: 4,
        },
        keep_entries: true,
        reason,
        at_unix_ms,
    };
    let reset = FollowCommand::ResetFollowed {
        header,
        reason,
        at_unix_ms,
    };
    let stop = FollowCommand::StopFollowing { header };
    [start, reset, stop, FollowCommand::Resign { node, term }].map(Command::from)
}

fn node(number: u64) -> Joiner {
    Joiner {
        version: COMMAND_VERSION,
        cluster_name: Some("test".into()),
        ..joiner(number)
    }
}

fn bootstrapped() -> State {
    State::found(BootstrapParams {
        cluster: ClusterId(1),
        supersedes: vec![ClusterId(2)],
        settings: SharedSettings::ours(),
        first: node(1),
    })
}

/// The command that creates or changes the group `scores` after the revision `expected`.
pub(super) fn set_group(expected: u64, spec: GroupDefinition) -> Command {
    Command::SetGroups(SetGroups {
        expected,
        upserts: vec![("scores".into(), spec)],
        removed: Vec::new(),
        at_unix_ms: 1,
        note: "note".into(),
    })
}

/// Commands for [`CLUSTER`] and [`FOLLOWING`].
fn commands() -> Vec<Command> {
    let (id, incarnation) = (NodeId(2), Incarnation(1));
    let copied = GroupDefinition {
        copies: 2,
        ..table_spec("scores", 5)
    };
    let cluster_commands = [
        Command::Join(node(4)),
        Command::Resume(Resume {
            id,
            node: Joiner {
                incarnation: Incarnation(2),
                ..node(2)
            },
        }),
        status(2, MemberStatus::Leaving),
        Command::RemoveMember(NodeId(3)),
        Command::PrepareMoves(PrepareMoves {
            expected: CLUSTER.epoch(),
            runs: vec![MoveRun {
                first: Partition(17),
                count: 2,
                to: id,
            }],
        }),
        Command::ResetGroup(GroupRef::Name("scores".into())),
        Command::SetConnections(40),
        Command::SetVoting(SetVoting {
            id,
            incarnation,
            votes_last: true,
        }),
        Command::SetTiming(SetTiming {
            expected: Epoch(0),
            lease_ms: 3_000,
            down_ms: 9_000,
        }),
    ];
    let mut commands = vec![
        set_group(1, copied),
        Command::Audited(Audited {
            who: "operator".into(),
            what: "pause".into(),
            at_unix_ms: 1,
            command: Some(Box::new(Command::SetPaused(true))),
        }),
    ];
    commands.extend(begin_following());
    let others = cluster_commands
        .into_iter()
        .chain(reader_commands())
        .chain(CLUSTER.plan_assign())
        .chain(CLUSTER.plan_fail_over(NodeId(1)));
    commands.extend(others);
    commands
}

/// The states that result from applying each of the [`commands`].
fn states() -> Vec<State> {
    let applied = |command: &Command| {
        let mut states = [CLUSTER.clone(), FOLLOWING.clone()].into_iter();
        states.find_map(|mut state| state.apply(command).ok().map(|_| state))
    };
    commands()
        .iter()
        .filter_map(applied)
        .chain([bootstrapped()])
        .collect()
}

/// A command has a canonical encoding, and every state that it produces round-trips through a snapshot.
fn command(input: &[u8]) {
    let Ok(command) = Command::decode(input) else {
        return;
    };
    assert_eq!(command.encode(), input);
    for mut state in [CLUSTER.clone(), FOLLOWING.clone()] {
        if state.apply(&command).is_err() {
            continue;
        }
        let decoded = State::decode(&state.encode()).expect("a state that a command led to");
        assert!(
            decoded == state,
            "the state changes in a snapshot after {command:?}"
        );
    }
}

/// A state has a canonical encoding and a valid view.
fn state(input: &[u8]) {
    if let Ok(state) = State::decode(input) {
        assert_eq!(state.encode(), input);
        assert!(state.view().is_ok());
        assert_eq!(state.hash(), xxh3_64(input));
    }
}

/// A snapshot file has a canonical encoding.
fn file(input: &[u8]) {
    if let Ok(state) = snapshot_file::decode(input) {
        assert_eq!(snapshot_file::encode(&state), input);
    }
}
