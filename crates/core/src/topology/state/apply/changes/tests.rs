//! Tests of reader terms, of starts, resets and retained generations of followed groups, and of their encoding.

use std::time::Duration;

use super::*;
use crate::topology::commands::{COMMAND_VERSION, Command, DatabaseCommand, GroupRef, Joiner};
use crate::topology::fixtures::{following, joiner, query_spec, set_groups, table_spec};
use crate::topology::model::follow::{Consistency, Follow, FollowAction, FollowedTable, OnChange};
use crate::topology::state::recover::Recovery;
use crate::topology::state::versions::FOLLOW_VERSION;
use gcache_types::ids::{ClusterId, Epoch, Incarnation};

const A: GroupId = GroupId(1);
const B: GroupId = GroupId(2);

/// Checks after every command that a refusal changes nothing and that the state round-trips through a snapshot.
#[derive(Clone)]
struct Cluster(State);

impl Cluster {
    /// Member 1 is the reader, member 2 is the spare, and both groups are started.
    fn started() -> Self {
        let mut cluster = Self(following(3));
        cluster.assign(Some(1), Some(2)).unwrap();
        for group in [A, B] {
            cluster.apply(cluster.start(group, false, |_| {})).unwrap();
        }
        cluster
    }

    fn apply(&mut self, command: impl Into<Command>) -> Result<Change, Refusal> {
        let (command, before) = (command.into(), self.0.clone());
        assert_eq!(Command::decode(&command.encode()).unwrap(), command);
        let result = self.0.apply(&command);
        assert!(result.is_ok() || self.0 == before);
        assert!(self.0.epoch.0 <= before.epoch.0 + 1);
        // Views are replaced only at a new epoch, so every change must increment it.
        assert!(self.0.changes == before.changes || self.0.epoch > before.epoch);
        assert_eq!(State::decode(&self.0.encode()).unwrap(), self.0);
        result
    }

    fn assign(&mut self, reader: Option<u64>, spare: Option<u64>) -> Result<Change, Refusal> {
        self.apply(FollowCommand::SetReader {
            expected_term: self.0.changes.term,
            reader: reader.map(assignee),
            spare: spare.map(assignee),
        })
    }

    fn header(&self, group: GroupId) -> ReaderHeader {
        ReaderHeader {
            node: self.0.changes.reader.unwrap().node,
            term: self.0.changes.term,
            group,
            sequence: self.progress(group).sequence + 1,
        }
    }

    fn start(&self, group: GroupId, keep_entries: bool, edit: fn(&mut Started)) -> FollowCommand {
        let mut started = Started {
            id: self.0.epoch.0,
            stream: self.0.changes.term,
            term: self.0.changes.term,
            fingerprint: u64::MAX,
            system_id: -7,
            timeline: 2,
            lsn: 1_000,
        };
        edit(&mut started);
        FollowCommand::StartFollowing {
            header: self.header(group),
            definition: self.progress(group).definition,
            started,
            keep_entries,
            reason: ResetReason::NewSlot,
            at_unix_ms: 5,
        }
    }

    fn reset(&self, group: GroupId) -> FollowCommand {
        FollowCommand::ResetFollowed {
            header: self.header(group),
            reason: ResetReason::Truncate,
            at_unix_ms: 6,
        }
    }

    /// The command that defines group `a`.
    fn define(&self, spec: GroupDefinition) -> Command {
        Command::SetGroups(set_groups(self.0.revision(), &[("a", spec)], &[]))
    }

    fn progress(&self, group: GroupId) -> &GroupProgress {
        &self.0.changes.groups[&group]
    }

    /// The oldest retained generation and the current one, read from a view.
    fn generations(&self, group: GroupId) -> [u32; 2] {
        let view = self.0.view().unwrap();
        let retained_from = view.following(group).unwrap().retained_from;
        [
            retained_from.0,
            view.cache_group(group).unwrap().generation.0,
        ]
    }
}

fn assignee(node: u64) -> Assignee {
    Assignee {
        node: NodeId(node),
        incarnation: Incarnation(1),
    }
}

fn spec(table: &str, edit: impl FnOnce(&mut Follow)) -> GroupDefinition {
    let mut follow = Follow::default();
    edit(&mut follow);
    table_spec(table, 60).with_follow(Some(&follow))
}

fn entry(table: &str, kind: &str, columns: &[&str], query: &str) -> FollowedTable {
    let columns = columns.iter().map(ToString::to_string).collect();
    FollowedTable {
        table: table.to_owned(),
        action: FollowAction::from_parts(kind, columns, query.to_owned()).unwrap(),
    }
}

fn every_option(follow: &mut Follow) {
    *follow = Follow {
        tables: vec![
            entry("s.\"a b\"", "keys", &["Größe"], ""),
            entry(
                "c",
                "mapping",
                &["id"],
                "SELECT k\nFROM a WHERE c = ANY($1)",
            ),
            entry("d", "reset", &[], ""),
            entry("e", "ignore", &[], ""),
        ],
        max_staleness: Duration::from_millis(1_001),
        on_behind: OnBehind::Origin,
        consistency: Consistency::Strict,
        on_change: OnChange::Refresh,
    };
}

fn observe_command(system_id: i64, timeline: u32) -> Command {
    Command::Database(DatabaseCommand::Observe(Observation {
        reporter: NodeId(3),
        history: History {
            system_id,
            timeline,
        },
        restores: 0,
        at_unix_ms: 7,
    }))
}

#[test]
fn only_another_reader_or_a_resignation_begins_a_term() {
    let mut cluster = Cluster::started();
    let roles = |cluster: &Cluster| {
        let changes = cluster.0.changes();
        (changes.term, changes.reader, changes.spare)
    };
    assert_eq!(cluster.assign(Some(1), Some(2)), Ok(Change::Nothing));
    cluster.assign(Some(1), Some(3)).unwrap();
    assert_eq!(roles(&cluster), (1, Some(assignee(1)), Some(assignee(3))));
    for (node, term) in [(1, 1), (3, 2)] {
        let node = NodeId(node);
        cluster.apply(FollowCommand::Resign { node, term }).unwrap();
        assert_eq!(roles(&cluster), (term + 1, Some(assignee(3)), None));
    }
    cluster.assign(Some(2), None).unwrap();
    assert_eq!(roles(&cluster).0, 4);
    assert_eq!(cluster.generations(A), [2, 2]);
    assert!(cluster.progress(A).started.is_some());
    for (reader, spare) in [(Some(1), Some(1)), (None, Some(1)), (Some(9), None)] {
        assert!(cluster.assign(reader, spare).is_err());
    }
}

#[test]
fn commands_of_an_old_term_or_another_node_are_refused() {
    let mut cluster = Cluster::started();
    let old = [
        cluster.start(A, true, |_| {}),
        cluster.reset(A),
        FollowCommand::StopFollowing {
            header: cluster.header(A),
        },
        FollowCommand::Resign {
            node: NodeId(1),
            term: 1,
        },
        FollowCommand::SetReader {
            expected_term: 1,
            reader: None,
            spare: None,
        },
    ];
    cluster.assign(Some(2), None).unwrap();
    cluster.assign(Some(1), None).unwrap();
    for command in old {
        let refusal = cluster.apply(command).unwrap_err().to_string();
        assert!(refusal.contains("current term"), "{refusal}");
    }
    for (node, group) in [(NodeId(2), A), (NodeId(1), GroupId(9))] {
        let header = ReaderHeader {
            node,
            group,
            ..cluster.header(A)
        };
        let stop = FollowCommand::StopFollowing { header };
        assert!(cluster.apply(stop).is_err());
    }
}

#[test]
fn a_retried_command_has_no_second_effect() {
    let mut cluster = Cluster::started();
    let (reset, sequence) = (cluster.reset(A), cluster.header(A).sequence);
    assert!(!cluster.0.changes.has_applied(1, A, sequence));
    cluster.apply(reset).unwrap();
    assert!(cluster.0.changes.has_applied(1, A, sequence));
    assert_eq!(cluster.apply(reset), Ok(Change::Nothing));
    assert_eq!(cluster.generations(A), [3, 3]);
    for _ in 0..2 * MAX_RESET_RECORDS {
        cluster.apply(cluster.reset(A)).unwrap();
    }
    assert_eq!(cluster.progress(A).resets.len(), MAX_RESET_RECORDS);
    cluster.assign(Some(2), None).unwrap();
    assert!(!cluster.0.changes.has_applied(2, A, 1));
}

#[test]
fn a_fingerprint_update_keeps_the_entries_and_belongs_to_one_start() {
    let mut cluster = Cluster::started();
    cluster.0.version = COMMAND_VERSION;
    cluster.assign(Some(2), None).unwrap();
    let (before, generations) = (cluster.progress(A).started.unwrap(), cluster.generations(A));
    let header = cluster.header(A);
    let update = |start| {
        Command::UpdateFingerprint(UpdateFingerprint {
            header,
            start,
            fingerprint: 7,
        })
    };
    cluster.apply(update(before.id + 1)).unwrap_err();
    cluster.apply(update(before.id)).unwrap();
    let expected = Started {
        fingerprint: 7,
        term: before.term + 1,
        ..before
    };
    assert_eq!(cluster.progress(A).started, Some(expected));
    assert_eq!(cluster.generations(A), generations);
}

#[test]
fn only_a_gap_in_the_same_history_retains_entries() {
    let mut with_gap = Cluster::started();
    for generation in [3, 4] {
        with_gap.apply(with_gap.start(A, true, |_| {})).unwrap();
        assert_eq!(with_gap.generations(A), [2, generation]);
    }
    let commands: [Command; 10] = [
        with_gap.start(A, false, |_| {}).into(),
        with_gap
            .start(A, true, |started| started.fingerprint = 1)
            .into(),
        with_gap
            .start(A, true, |started| started.timeline = 3)
            .into(),
        with_gap
            .start(A, true, |started| started.system_id = 1)
            .into(),
        with_gap.start(A, true, |started| started.lsn = 999).into(),
        with_gap.reset(A).into(),
        Command::ResetGroup(GroupRef::Id(A)),
        Command::Database(DatabaseCommand::AcceptRestore),
        observe_command(1, 1),
        with_gap.define(spec("other", |_| {})),
    ];
    for command in commands {
        let mut cluster = with_gap.clone();
        cluster.apply(command.clone()).unwrap();
        let [retained_from, current] = cluster.generations(A);
        assert!(retained_from == current && current > 4, "{command:?}");
    }

    let mut stopped = with_gap.clone();
    let header = stopped.header(A);
    let stop = FollowCommand::StopFollowing { header };
    stopped.apply(stop).unwrap();
    stopped.apply(stopped.start(A, true, |_| {})).unwrap();
    assert_eq!(stopped.generations(A), [5, 5]);

    let origin = spec("a", |follow| follow.on_behind = OnBehind::Origin);
    with_gap.apply(with_gap.define(origin)).unwrap();
    assert_eq!(with_gap.generations(A), [4, 4]);
    with_gap.apply(with_gap.start(A, true, |_| {})).unwrap();
    assert_eq!(with_gap.generations(A), [5, 5]);
}

#[test]
fn a_new_source_or_list_restarts_a_group_and_other_options_do_not() {
    let mut cluster = Cluster::started();
    let before = cluster.progress(A).clone();
    let options = spec("a", |follow| {
        every_option(follow);
        follow.tables.clear();
    });
    cluster.apply(cluster.define(options.clone())).unwrap();
    assert_eq!(*cluster.progress(A), before);
    assert_eq!(cluster.generations(A), [2, 2]);
    let view = cluster.0.view().unwrap();
    assert_eq!(
        view.following(A).unwrap().follow,
        options.follow.clone().unwrap()
    );

    for changed in [spec("a", every_option), spec("other", every_option)] {
        let stale = cluster.start(A, true, |_| {});
        cluster.apply(cluster.define(changed)).unwrap();
        assert_eq!(cluster.progress(A).started, None);
        assert!(cluster.apply(stale).is_err());
        cluster.apply(cluster.start(A, true, |_| {})).unwrap();
        let last = cluster.progress(A).resets.last().unwrap();
        assert_eq!(last.reason, ResetReason::NewDefinition);
        assert!(!last.kept_entries && cluster.progress(B).started.is_some());
    }

    let stale = cluster.start(A, true, |_| {});
    cluster
        .apply(cluster.define(table_spec("other", 60)))
        .unwrap();
    assert_eq!(cluster.0.view().unwrap().following(A), None);
    let redefine = cluster.define(spec("other", every_option));
    cluster.apply(redefine).unwrap();
    assert!(cluster.apply(stale).is_err());
    let remove = set_groups(cluster.0.revision(), &[], &["a", "b"]);
    cluster.apply(Command::SetGroups(remove)).unwrap();
    assert!(cluster.0.changes.groups.is_empty());
}

#[test]
fn a_promotion_or_restore_stops_groups_and_refuses_the_former_primary() {
    let mut cluster = Cluster::started();
    assert_eq!(cluster.0.databases().highest(-7), 2);
    cluster.apply(observe_command(-7, 3)).unwrap();
    assert_eq!(cluster.progress(B).started, None);
    assert!(cluster.apply(cluster.start(A, true, |_| {})).is_err());
    let promoted = cluster.start(A, true, |started| started.timeline = 3);
    cluster.apply(promoted).unwrap();
    let last = cluster.progress(A).resets.last().unwrap();
    assert_eq!(last.reason, ResetReason::NewTimeline);

    let stale = cluster.start(B, true, |started| started.timeline = 3);
    let restore = Command::Database(DatabaseCommand::AcceptRestore);
    cluster.apply(restore).unwrap();
    assert_eq!(cluster.progress(A).started, None);
    assert!(cluster.apply(stale).is_err());
    cluster.apply(cluster.start(A, true, |_| {})).unwrap();
    assert_eq!(cluster.0.databases().highest(-7), 2);
}

#[test]
fn recovery_keeps_the_options_and_nothing_of_the_stream() {
    let mut cluster = Cluster::started();
    cluster.apply(cluster.start(A, true, |_| {})).unwrap();
    let recovered = cluster.0.recover(Recovery {
        cluster: ClusterId(0xabc),
        latched: None,
        founder: Joiner {
            version: COMMAND_VERSION,
            ..joiner(1)
        },
    });
    let mut recovered = Cluster(recovered.unwrap());
    assert_eq!(recovered.assign(None, None), Ok(Change::Nothing));
    assert_eq!(recovered.progress(A).started, None);
    assert_eq!(recovered.generations(A), [4, 4]);
}

#[test]
fn followed_groups_and_the_reader_wait_for_finalize() {
    let cluster = Cluster::started();
    let mut old = cluster.0.clone();
    old.set_version(FOLLOW_VERSION - 1);
    for command in [cluster.define(spec("c", |_| {})), cluster.reset(A).into()] {
        let result = old.apply(&command);
        assert!(matches!(result, Err(Refusal::NotFinalized { .. })));
    }
}

#[test]
fn invalid_options_are_refused() {
    let mut cluster = Cluster::started();
    let with_entry = |entry| spec("a", |follow| follow.tables = vec![entry]);
    for spec in [
        spec("a", |follow| {
            follow.max_staleness = Duration::from_millis(999)
        }),
        spec("a", |follow| {
            follow.tables = vec![entry("t", "reset", &[], ""); 65]
        }),
        query_spec("SELECT $1").with_follow(Some(&Follow::default())),
        with_entry(entry("a.b.c", "reset", &[], "")),
        with_entry(entry("t", "keys", &[], "")),
        with_entry(entry("t", "keys", &["a", "b"], "")),
        with_entry(entry("t", "mapping", &["a"], "SELECT 1")),
    ] {
        let refusal = cluster.apply(cluster.define(spec)).unwrap_err();
        assert_eq!(refusal.to_string(), "follow of group \"a\" is not valid");
    }
    // A packed `follow` in the content type is not unpacked. It is an invalid content type, as in earlier versions.
    let unflagged = GroupDefinition {
        content_type: "text/plain\x0010000\0serve\0bounded\0drop".into(),
        follow: None,
        ..spec("a", |_| {})
    };
    let refusal = cluster.apply(cluster.define(unflagged)).unwrap_err();
    assert!(refusal.to_string().starts_with("content_type"));
}

#[test]
fn a_snapshot_of_an_unreachable_state_is_rejected() {
    let corruptions: [fn(&mut State); 7] = [
        |state| state.version = FOLLOW_VERSION - 1,
        |state| state.changes.groups.clear(),
        |state| state.changes.reader = None,
        |state| state.changes.term = 0,
        |state| state.changes.term = u64::MAX,
        |state| progress(state, A).retained_from.0 += 1,
        |state| progress(state, A).definition = Epoch(u64::MAX),
    ];
    for (number, corrupt) in corruptions.into_iter().enumerate() {
        let mut state = Cluster::started().0;
        corrupt(&mut state);
        assert!(State::decode(&state.encode()).is_err(), "{number}");
    }
}

/// Frozen, because logs and snapshots contain these bytes. Written by `GCACHE_BLESS=1 cargo test golden`.
#[test]
fn follow_encodings_match_the_golden_values() {
    let mut cluster = Cluster::started();
    let header = cluster.header(A);
    let set_reader = FollowCommand::SetReader {
        expected_term: 1,
        reader: Some(assignee(2)),
        spare: Some(assignee(3)),
    };
    let (node, term) = (header.node, header.term);
    let define = cluster.define(spec("a", every_option));
    let commands: [(&str, Command); 6] = [
        ("set_groups", define.clone()),
        ("set_reader", set_reader.into()),
        ("resign", FollowCommand::Resign { node, term }.into()),
        ("start", cluster.start(A, true, |_| {}).into()),
        ("stop", FollowCommand::StopFollowing { header }.into()),
        ("reset", cluster.reset(A).into()),
    ];
    let mut lines = Vec::new();
    for (name, command) in commands {
        let bytes = command.encode();
        let hex: Vec<_> = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        lines.push(format!("{name} {}\n", hex.concat()));
    }
    cluster.apply(define).unwrap();
    cluster.apply(cluster.start(B, true, |_| {})).unwrap();
    let mut state = cluster.0;
    state.version = FOLLOW_VERSION;
    for member in state.members.values_mut() {
        member.version = FOLLOW_VERSION;
    }
    lines.push(format!("state_hash {:016x}\n", state.hash()));
    let path = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../../tests/data/follow_v12.txt"
    );
    if std::env::var_os("GCACHE_BLESS").is_some() {
        std::fs::write(path, lines.concat()).unwrap();
    }
    assert_eq!(std::fs::read_to_string(path).unwrap(), lines.concat());
}
