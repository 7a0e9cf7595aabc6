//! Tests of command versions and finalization.

use super::*;
use crate::topology::commands::{Finalize, Joiner, Resume, SetVoting};
use crate::topology::fixtures::{founding, set_groups, table_spec};
use crate::topology::model::follow::{Consistency, Follow};
use crate::topology::model::group::{
    GroupDefinition, GroupSource, GroupValue, OnOversize, OnPrimaryDown,
};
use crate::topology::state::BootstrapParams;
use gcache_types::ids::{Incarnation, NodeId};

/// A version 2 cluster in which all members except the last support version 3.
fn upgraded() -> State {
    let mut state = cluster(3);
    for id in [1, 2] {
        resume(&mut state, id, 3);
    }
    state
}

/// Restarts member `id` with an executable that supports `version`.
fn resume(state: &mut State, id: u64, version: u32) {
    let node = Joiner {
        incarnation: Incarnation(2),
        version,
        ..joiner(id)
    };
    let id = NodeId(id);
    state.apply(&Command::Resume(Resume { id, node })).unwrap();
}

#[test]
fn a_version_is_finalized_only_once_and_after_every_member_supports_it() {
    let mut state = upgraded();
    let known = state.known_version();
    let result = state.apply(&finalize(3, "gcache"));
    assert_eq!(result, Err(Refusal::NotKnown { needs: 3, known }));
    resume(&mut state, 3, 3);
    let epoch = state.epoch();
    let finalized = state.apply(&finalize(3, "gcache"));
    assert_eq!(finalized, Ok(Change::Finalized(3)));
    // Finalization leaves the epoch unchanged and is idempotent.
    assert_eq!((state.version(), state.epoch()), (3, epoch));
    assert_eq!(state.apply(&finalize(3, "gcache")), Ok(Change::Nothing));
    let older = state.apply(&Command::Join(joiner(4)));
    let (ours, theirs) = (3, joiner(4).version);
    assert_eq!(older, Err(Refusal::TooOld { ours, theirs }));
}

/// The oldest compatible release could not decode the command.
#[test]
fn a_version_that_needs_no_finalizing_is_refused_before_it_is_proposed() {
    let state = upgraded();
    for version in [0, 1, 2] {
        let result = state.check_version(&finalize(version, "gcache"));
        assert_eq!(result, Err(Refusal::NeedsNoFinalizing(version)));
    }
}

#[test]
fn reads_from_a_replica_wait_for_version_10_and_survive_encoding() {
    let mut definition = crate::topology::fixtures::table_spec("t", 60);
    definition.max_value_bytes = 1_024;
    definition.on_oversize = OnOversize::Refuse;
    definition.on_primary_down = OnPrimaryDown::Replica;
    assert_eq!(
        (definition.max_value_bytes, definition.on_oversize),
        (1_024, OnOversize::Refuse)
    );
    let command = Command::upsert(0, vec![("lenient".into(), definition)]);
    assert_eq!(Command::decode(&command.encode()).unwrap(), command);
    let mut state = cluster(1);
    resume(&mut state, 1, 10);
    state.apply(&finalize(9, "gcache")).unwrap();
    assert!(state.check_version(&command).is_err());
    state.apply(&finalize(10, "gcache")).unwrap();
    assert_eq!(state.check_version(&command), Ok(()));
}

#[test]
fn column_lists_and_quoted_names_wait_for_version_11_and_stay_invalid_in_older_entries() {
    let columns = GroupSource::Table {
        table: "t".into(),
        key_columns: vec!["k".into()],
        value: GroupValue::Columns(vec!["k".into(), "a b".into()]),
        key_type: None,
    };
    let query = crate::topology::fixtures::query_spec("SELECT $1 -- costs $5");
    for (source, field) in [
        (columns, "value_column"),
        (GroupSource::table("\"a b\"", "k", "v"), "table"),
        (GroupSource::table("t", "größe", "v"), "key_column"),
        (query.source.clone(), "query"),
    ] {
        let definition = GroupDefinition {
            source,
            ..query.clone()
        };
        let [older, newer] = [false, true].map(|is_extended| {
            let mut definition = GroupDefinition {
                has_extended_syntax: is_extended,
                ..definition.clone()
            };
            if !is_extended && field == "value_column" {
                // An older entry has no field for a list.
                definition.source = GroupSource::table("t", "k", "\0k\0a b");
            }
            let command = Command::upsert(0, vec![("a".into(), definition)]);
            assert_eq!(Command::decode(&command.encode()).unwrap(), command);
            command
        });
        let mut state = cluster(1);
        resume(&mut state, 1, 11);
        state.apply(&finalize(10, "gcache")).unwrap();
        let (needs, in_use) = (11, 10);
        let refusal = Refusal::NotFinalized { needs, in_use };
        assert_eq!(state.apply(&newer), Err(refusal));
        state.apply(&finalize(11, "gcache")).unwrap();
        let group = "a".into();
        assert_eq!(state.apply(&older), Err(Refusal::BadGroup { group, field }));
        state.apply(&newer).unwrap();
        assert_eq!(State::decode(&state.encode()).unwrap(), state);
    }
}

#[test]
fn uuid_columns_wait_for_version_11_and_a_change_invalidates_the_group() {
    let mut definition = crate::topology::fixtures::table_spec("t", 60);
    definition.source = GroupSource::Table {
        table: "t".into(),
        key_columns: vec!["a".into(), "b".into()],
        value: GroupValue::Row,
        key_type: None,
    };
    let set = |expected, bits| {
        let definition = GroupDefinition {
            uuid_columns: bits,
            ..definition.clone()
        };
        Command::upsert(expected, vec![("a".into(), definition)])
    };
    let mut state = cluster(1);
    resume(&mut state, 1, 11);
    state.apply(&finalize(10, "gcache")).unwrap();
    state.apply(&set(0, 0)).unwrap();
    assert!(state.check_version(&set(1, 0b10)).is_err());
    state.apply(&finalize(11, "gcache")).unwrap();
    let (group, field) = ("a".into(), "uuid_columns");
    assert_eq!(
        state.apply(&set(1, 0b100)),
        Err(Refusal::BadGroup { group, field })
    );
    state.apply(&set(1, 0b10)).unwrap();
    let state = State::decode(&state.encode()).unwrap();
    let group = state.cache_groups().next().unwrap();
    assert_eq!(
        (group.definition.uuid_parts(), group.generation.0),
        (0b10, 2)
    );
    assert_eq!(group.definition.max_value_bytes, definition.max_value_bytes);
}

fn set_group(expected: u64, definition: GroupDefinition) -> Command {
    Command::SetGroups(set_groups(expected, &[("a", definition)], &[]))
}

#[test]
fn near_cache_waits_for_version_13_and_keeps_the_generation() {
    let set = |expected, is_enabled| {
        let definition = table_spec("t", 60).with_near_cache(is_enabled);
        set_group(expected, definition)
    };
    let mut state = cluster(1);
    resume(&mut state, 1, 13);
    state.apply(&finalize(12, "gcache")).unwrap();
    apply_change(&mut state, &set(0, false));
    let (needs, in_use) = (13, 12);
    assert_eq!(
        apply_refused(&mut state, &set(1, true)),
        Refusal::NotFinalized { needs, in_use }
    );
    state.apply(&finalize(13, "gcache")).unwrap();
    for (revision, is_enabled) in [(1, true), (2, false)] {
        let command = set(revision, is_enabled);
        apply_change(&mut state, &Command::decode(&command.encode()).unwrap());
        assert_eq!(State::decode(&state.encode()).unwrap(), state);
        let group = state.cache_groups().next().unwrap();
        assert_eq!(group.definition.near_cache, is_enabled);
        assert_eq!(group.generation.0, 1);
    }
    state.version = 12;
    let error = State::decode(&state.encode()).unwrap_err().to_string();
    assert!(error.contains("near_cache"), "{error}");
}

#[test]
fn memory_share_waits_for_version_16_and_keeps_the_generation() {
    let set = |expected, memory_share| {
        let definition = GroupDefinition {
            memory_share,
            ..table_spec("t", 60)
        };
        set_group(expected, definition)
    };
    let mut state = cluster(1);
    resume(&mut state, 1, 16);
    state.apply(&finalize(15, "gcache")).unwrap();
    apply_change(&mut state, &set(0, 1.0));
    let (needs, in_use) = (16, 15);
    let refusal = apply_refused(&mut state, &set(1, 0.25));
    assert_eq!(refusal, Refusal::NotFinalized { needs, in_use });
    state.apply(&finalize(16, "gcache")).unwrap();
    for invalid in [-0.5, 1.5, f64::NAN] {
        apply_refused(&mut state, &set(1, invalid));
    }
    apply_change(
        &mut state,
        &Command::decode(&set(1, 0.25).encode()).unwrap(),
    );
    assert_eq!(State::decode(&state.encode()).unwrap(), state);
    let group = state.cache_groups().next().unwrap();
    assert!(group.definition.has_memory_share() && group.generation.0 == 1);
    state.version = 15;
    let error = State::decode(&state.encode()).unwrap_err().to_string();
    assert!(error.contains("memory_share"), "{error}");
}

/// Logs and snapshots contain these bytes.
#[test]
fn near_cache_is_encoded_as_field_21_and_only_when_it_is_set() {
    let has_field = |is_enabled| {
        let definition = table_spec("t", 60).with_near_cache(is_enabled);
        let bytes = set_group(0, definition).encode();
        bytes.windows(2).any(|tag| tag == [0xa8, 0x01])
    };
    assert!(has_field(true) && !has_field(false));
}

#[test]
fn near_cache_does_not_restart_following_and_is_refused_for_a_strict_group() {
    let mut state = crate::topology::fixtures::following(3);
    let (before, revision) = (state.changes().clone(), state.revision());
    let definition = state.cache_groups().next().unwrap().definition.clone();
    let definition = definition.with_near_cache(true);
    let strict = Follow {
        consistency: Consistency::Strict,
        ..Follow::default()
    };
    let strict = definition.clone().with_follow(Some(&strict));
    let (group, field) = ("a".into(), "near_cache");
    assert_eq!(
        apply_refused(&mut state, &set_group(revision, strict)),
        Refusal::BadGroup { group, field }
    );
    apply_change(&mut state, &set_group(revision, definition));
    assert_eq!(*state.changes(), before);
}

/// A command that finalizes `version` with this cluster name.
fn finalize(version: u32, name: &str) -> Command {
    Command::Finalize(Finalize {
        version,
        cluster_name: name.into(),
    })
}

/// A join command for node 4 with this configured cluster name.
fn join_with_name(name: Option<&str>) -> Command {
    Command::Join(Joiner {
        version: 3,
        cluster_name: name.map(Into::into),
        ..joiner(4)
    })
}

#[test]
fn finalizing_names_the_cluster_and_only_nodes_of_that_name_join_then() {
    let mut state = upgraded();
    resume(&mut state, 3, 3);
    assert_eq!(state.cluster_name(), None);
    // Commands carry no cluster name before finalization, because the oldest release could not decode it.
    let (needs, in_use) = (3, 2);
    let result = state.apply(&join_with_name(Some("east")));
    assert_eq!(result, Err(Refusal::NotFinalized { needs, in_use }));
    let unnamed = state.clone().apply(&join_with_name(None));
    assert_eq!(unnamed, Ok(Change::Joined(NodeId(4))));
    let bad = state.apply(&finalize(3, "EAST")).unwrap_err();
    assert!(
        bad.to_string()
            .contains("cluster.name \"EAST\" is not a name of"),
        "{bad}"
    );
    state.apply(&finalize(3, "east")).unwrap();
    assert_eq!(state.cluster_name().map(|name| &**name), Some("east"));
    for (theirs, text) in [
        (Some("west"), "the caller's cluster.name is \"west\""),
        (None, "the caller's cluster.name is not set"),
    ] {
        let refusal = state.apply(&join_with_name(theirs)).unwrap_err();
        assert!(refusal.to_string().ends_with(text), "{refusal}");
    }
    let renamed = state.apply(&finalize(3, "west"));
    assert!(
        matches!(renamed, Err(Refusal::OtherName { .. })),
        "{renamed:?}"
    );
    let joined = state.apply(&join_with_name(Some("east")));
    assert_eq!(joined, Ok(Change::Joined(NodeId(4))));
}

#[test]
fn a_new_cluster_takes_its_bootstrap_nodes_cluster_name_and_an_old_one_has_none() {
    for (version, name) in [(3, Some("east")), (2, None)] {
        let founding = BootstrapParams {
            first: Joiner {
                version,
                cluster_name: Some("east".into()),
                votes_last: true,
                ..joiner(1)
            },
            ..founding()
        };
        let state = State::found(founding);
        assert_eq!(state.cluster_name().map(|name| &**name), name);
        let votes_last = state.members().map(|member| member.votes_last);
        assert!(votes_last.eq([version == 3]));
        assert_eq!(State::decode(&state.encode()).unwrap(), state);
    }
}

#[test]
fn votes_last_can_be_set_and_cleared() {
    let mut state = upgraded();
    resume(&mut state, 3, 3);
    state.apply(&finalize(3, "east")).unwrap();
    let set = |incarnation, votes_last| {
        Command::SetVoting(SetVoting {
            id: NodeId(2),
            incarnation: Incarnation(incarnation),
            votes_last,
        })
    };
    let votes_last = |state: &State| state.member(NodeId(2)).map(|member| member.votes_last);
    assert!(matches!(state.apply(&set(2, true)), Ok(Change::Epoch(_))));
    assert_eq!(state.apply(&set(2, true)), Ok(Change::Nothing));
    assert_eq!(votes_last(&state), Some(true));
    let stale = state.apply(&set(1, false));
    assert!(matches!(stale, Err(Refusal::OtherIncarnation { .. })));
    state.apply(&set(2, false)).unwrap();
    assert_eq!(votes_last(&state), Some(false));
}

#[test]
fn a_command_that_a_member_does_not_support_is_refused_when_applied() {
    let mut state = cluster(2);
    let old = Joiner {
        version: 1,
        ..joiner(3)
    };
    state.version = 1;
    state.apply(&Command::Join(old)).unwrap();
    let (needs, known) = (2, 1);
    let result = state.apply(&Command::SetPaused(true));
    assert_eq!(result, Err(Refusal::NotKnown { needs, known }));
}
