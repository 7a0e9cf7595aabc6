//! Tests of group IDs, generations, revisions and limits.

use std::sync::Arc;
use std::time::Duration;

use super::*;
use crate::topology::commands::{GroupRef, GroupsChange, SetGroups};
use crate::topology::fixtures::{query_spec, set_groups, table_spec};
use crate::topology::model::group::GroupDefinition;
use crate::topology::model::rules::{MAX_GROUPS, MAX_STATEMENT_BYTES};
use crate::topology::state::KEPT_REVISIONS;
use gcache_types::ids::{Generation, GroupId};

fn set(state: &mut State, upserts: &[(&str, GroupDefinition)], removed: &[&str]) -> GroupsChange {
    let command = Command::SetGroups(set_groups(state.revision(), upserts, removed));
    match apply_change(state, &command) {
        Change::Groups(groups) => groups,
        other => panic!("{other:?}"),
    }
}

fn generation(state: &State, name: &str) -> (u32, u32) {
    let mut groups = state.cache_groups();
    let group = groups.find(|group| group.name.as_ref() == name).unwrap();
    (group.id.0, group.generation.0)
}

#[test]
fn a_source_change_invalidates_entries_and_a_freshness_change_does_not() {
    let mut state = cluster(1);
    let change = set(
        &mut state,
        &[("b", table_spec("t", 60)), ("a", query_spec("SELECT $1"))],
        &[],
    );
    let identities = change
        .groups
        .iter()
        .map(|(name, id, _)| (name.as_ref(), id.0));
    assert_eq!(identities.collect::<Vec<_>>(), [("a", 1), ("b", 2)]);
    assert_eq!((change.revision, change.epoch), (1, state.epoch()));
    let ttl_change = set(&mut state, &[("b", table_spec("t", 30))], &[]);
    assert_eq!(ttl_change.groups, [("b".into(), GroupId(2), Generation(1))]);
    set(&mut state, &[("b", table_spec("u", 30))], &[]);
    assert_eq!(generation(&state, "b"), (2, 2));
    // Reverting the source also increments the generation, so first-generation entries stay invalid.
    set(&mut state, &[("b", table_spec("t", 30))], &[]);
    assert_eq!(generation(&state, "b"), (2, 3));
    assert_eq!(generation(&state, "a"), (1, 1));
    let same = Command::SetGroups(set_groups(4, &[("b", table_spec("t", 30))], &[]));
    apply_noop(&mut state, &same);
}

#[test]
fn a_reused_name_is_a_new_group() {
    let mut state = cluster(1);
    set(&mut state, &[("a", table_spec("t", 60))], &[]);
    set(&mut state, &[], &["a"]);
    assert_eq!(state.cache_groups().count(), 0);
    set(&mut state, &[("a", table_spec("t", 60))], &[]);
    assert_eq!(generation(&state, "a"), (2, 1));
    let by_id = Command::ResetGroup(GroupRef::Id(GroupId(1)));
    assert_eq!(
        apply_refused(&mut state, &by_id),
        Refusal::UnknownGroupId(GroupId(1))
    );
}

#[test]
fn a_reset_increments_the_generation() {
    let mut state = cluster(1);
    set(&mut state, &[("a", table_spec("t", 60))], &[]);
    let by_name = Command::ResetGroup(GroupRef::Name("a".into()));
    assert_eq!(
        apply_change(&mut state, &by_name),
        Change::Reset(GroupId(1), Generation(2))
    );
    let by_id = Command::ResetGroup(GroupRef::Id(GroupId(1)));
    assert_eq!(
        apply_change(&mut state, &by_id),
        Change::Reset(GroupId(1), Generation(3))
    );
    assert_eq!(state.revision(), 1, "a reset creates no revision");
    let unknown = Command::ResetGroup(GroupRef::Name("b".into()));
    assert_eq!(
        apply_refused(&mut state, &unknown).to_string(),
        "group \"b\" does not exist"
    );
    state.groups.get_mut(&GroupId(1)).unwrap().generation = Generation(u32::MAX);
    assert_eq!(state.apply(&by_id), Err(Refusal::Exhausted("generations")));
}

#[test]
fn the_latest_revisions_are_kept_in_full() {
    let mut state = cluster(1);
    let last = KEPT_REVISIONS as u64 + 4;
    for ttl in 1..=last {
        set(
            &mut state,
            &[("a", table_spec("t", ttl)), ("b", table_spec("t", 9))],
            &[],
        );
    }
    let revisions = state.group_revisions();
    assert_eq!(revisions.len(), KEPT_REVISIONS);
    for (revision, number) in revisions.iter().zip(5..) {
        assert_eq!((revision.number, revision.groups.len()), (number, 2));
        assert_eq!(revision.groups["a"].ttl, Duration::from_secs(number));
        assert_eq!(revision.note.as_ref(), format!("after {}", number - 1));
    }
}

#[test]
fn a_change_for_another_revision_is_refused() {
    let mut state = cluster(1);
    set(&mut state, &[("a", table_spec("t", 60))], &[]);
    let stale = Command::SetGroups(set_groups(0, &[("b", table_spec("t", 60))], &[]));
    assert_eq!(
        apply_refused(&mut state, &stale),
        Refusal::StaleRevision {
            expected: 0,
            found: 1
        }
    );
}

#[test]
fn an_invalid_group_name_is_rejected() {
    let mut state = cluster(1);
    set(&mut state, &[("a", table_spec("t", 60))], &[]);
    let valid = || table_spec("t", 60);
    let mut refuse = |upserts: &[(&str, GroupDefinition)], removed: &[&str]| {
        apply_refused(
            &mut state,
            &Command::SetGroups(set_groups(1, upserts, removed)),
        )
    };
    let a = || Arc::from("a");
    assert_eq!(
        refuse(&[("a", valid())], &["a"]),
        Refusal::GroupNamedTwice(a())
    );
    assert_eq!(
        refuse(&[("a", valid()), ("a", valid())], &[]),
        Refusal::GroupNamedTwice(a())
    );
    assert_eq!(refuse(&[], &["a", "a"]), Refusal::GroupNamedTwice(a()));
    assert_eq!(refuse(&[], &["b"]), Refusal::UnknownGroup("b".into()));
    for name in ["", "A", "9a", "a/b", &"a".repeat(65)] {
        assert_eq!(
            refuse(&[(name, valid())], &[]),
            Refusal::BadGroupName(name.into())
        );
    }
}

#[test]
fn a_spec_that_the_groups_file_does_not_allow_is_refused() {
    let mut state = cluster(1);
    let valid = || table_spec("t", 60);
    let long = format!("SELECT $1 {}", "x".repeat(MAX_STATEMENT_BYTES));
    let month = Duration::from_hours(31 * 24);
    let cases = [
        (table_spec("t;--", 60), "table"),
        (query_spec("SELECT 1"), "query"),
        (query_spec("SELECT $1;"), "query"),
        (query_spec(&long), "query"),
        (
            GroupDefinition {
                content_type: "text".into(),
                ..valid()
            },
            "content_type",
        ),
        (table_spec("t", 0), "ttl"),
        (
            GroupDefinition {
                ttl_jitter: f64::NAN,
                ..valid()
            },
            "ttl_jitter",
        ),
        (
            GroupDefinition {
                ttl_jitter: -0.0,
                ..valid()
            },
            "ttl_jitter",
        ),
        (
            GroupDefinition {
                ttl_jitter: 0.51,
                ..valid()
            },
            "ttl_jitter",
        ),
        (
            GroupDefinition {
                stale: month,
                ..valid()
            },
            "stale",
        ),
        (
            GroupDefinition {
                stale_if_error: Duration::MAX,
                ..valid()
            },
            "stale_if_error",
        ),
        (
            GroupDefinition {
                negative_ttl: month,
                ..valid()
            },
            "negative_ttl",
        ),
        (
            GroupDefinition {
                error_ttl: Duration::ZERO,
                ..valid()
            },
            "error_ttl",
        ),
        (
            GroupDefinition {
                max_value_bytes: 0,
                ..valid()
            },
            "max_value_bytes",
        ),
    ];
    for (definition, field) in cases {
        let command = Command::SetGroups(set_groups(0, &[("a", definition)], &[]));
        let group = Arc::from("a");
        assert_eq!(
            apply_refused(&mut state, &command),
            Refusal::BadGroup { group, field }
        );
    }
}

#[test]
fn groups_are_limited_in_number_and_text_size() {
    let mut state = cluster(1);
    let names: Vec<String> = (0..=MAX_GROUPS).map(|n| format!("g{n}")).collect();
    let command_with_groups = |definition: &GroupDefinition, count: usize| {
        let upserts = names[..count]
            .iter()
            .map(|name| (name.as_str(), definition.clone()));
        Command::SetGroups(set_groups(0, &upserts.collect::<Vec<_>>(), &[]))
    };
    let short = table_spec("t", 60);
    assert_eq!(
        apply_refused(&mut state, &command_with_groups(&short, MAX_GROUPS + 1)),
        Refusal::TooManyGroups(MAX_GROUPS + 1)
    );
    apply_change(&mut state.clone(), &command_with_groups(&short, MAX_GROUPS));
    let long = query_spec(&format!(
        "SELECT $1 {}",
        "x".repeat(MAX_STATEMENT_BYTES - 10)
    ));
    assert!(matches!(
        apply_refused(&mut state, &command_with_groups(&long, 33)),
        Refusal::GroupsTooLarge { .. }
    ));
    let note = SetGroups {
        note: "n".repeat(257),
        ..set_groups(0, &[("a", short)], &[])
    };
    assert!(matches!(
        apply_refused(&mut state, &Command::SetGroups(note)),
        Refusal::NoteTooLong { .. }
    ));
}

#[test]
fn large_revisions_are_pruned_earlier_and_deterministically() {
    let mut state = cluster(1);
    let mut other = state.clone();
    let definition =
        |round: usize| query_spec(&format!("SELECT $1, {round} {}", "x".repeat(16_000)));
    let names: Vec<String> = (0..30).map(|n| format!("g{n}")).collect();
    for round in 0..8 {
        // Every second revision has equal specs, which also share memory after decoding.
        let definition = definition(round % 2 * round);
        let upserts: Vec<_> = names
            .iter()
            .map(|name| (name.as_str(), definition.clone()))
            .collect();
        let command = Command::SetGroups(set_groups(state.revision(), &upserts, &[]));
        apply_change(&mut state, &command);
        apply_change(&mut other, &command);
        other = State::decode(&other.encode()).unwrap();
        assert_eq!(state.hash(), other.hash());
    }
    let retained = state.group_revisions().len();
    assert!((1..8).contains(&retained), "{retained} revisions");
    assert!(state.encode().len() < 3 << 20);
}
