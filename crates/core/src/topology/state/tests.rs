//! Property tests of the state's invariants under random command sequences.
//!
//! Two replicas apply the same commands. One stays in memory, and the other is encoded and decoded after every step.

use std::collections::BTreeMap;

use proptest::prelude::*;
use proptest::sample::Index;

use super::*;
use crate::topology::commands::{
    AbortRun, ActivateRun, Assign, Change, GroupRef, MoveRun, PrepareMoves, Resume, Run, SetStatus,
};
use crate::topology::commands::{Command, Joiner};
use crate::topology::fixtures::{cluster, founding, joiner, query_spec, set_groups, table_spec};
use crate::topology::model::member::MAX_WEIGHT;
use gcache_types::hash::PARTITIONS;
use gcache_types::ids::{Generation, Partition, Tenure};

/// A command template, generated independently of the state. Most resolve to a valid command.
#[derive(Clone, Debug)]
enum Template {
    Join {
        n: u64,
        nonce: u64,
    },
    Resume {
        member_index: Index,
        weight: u32,
        incarnation_delta: u64,
    },
    SetStatus {
        member_index: Index,
        status: MemberStatus,
        is_stale: bool,
    },
    Plan,
    FailOver {
        member_index: Index,
    },
    Assign {
        first: u16,
        count: u16,
        owner: Index,
        standby: Index,
        is_inheriting: bool,
        is_stale: bool,
    },
    Prepare {
        first: u16,
        count: u16,
        to: Index,
    },
    Activate {
        move_index: Index,
        standby: Index,
    },
    Abort {
        move_index: Index,
    },
    SetGroups {
        name: u8,
        table: u8,
        ttl: u64,
        is_removed: bool,
        is_stale: bool,
    },
    Reset {
        name: u8,
    },
    Remove {
        member_index: Index,
    },
    Quorum {
        member_index: Index,
        is_member: bool,
    },
}

fn any_status() -> impl Strategy<Value = MemberStatus> {
    prop_oneof![
        6 => Just(MemberStatus::Up),
        1 => Just(MemberStatus::Leaving),
        2 => Just(MemberStatus::Down),
        1 => Just(MemberStatus::Joining),
    ]
}

fn any_template() -> impl Strategy<Value = Template> {
    let index = any::<Index>;
    let is_stale = || prop::bool::weighted(0.1);
    let span = || (0..PARTITIONS as u16 + 20, 0..300u16);
    prop_oneof![
        4 => (1..8u64, 0..3u64).prop_map(|(n, nonce)| Template::Join { n, nonce }),
        2 => (index(), 0..MAX_WEIGHT + 2, 0..3u64)
            .prop_map(|(member_index, weight, incarnation_delta)| Template::Resume {
                member_index, weight, incarnation_delta,
            }),
        6 => (index(), any_status(), is_stale())
            .prop_map(|(member_index, status, is_stale)| Template::SetStatus { member_index, status, is_stale }),
        3 => Just(Template::Plan),
        1 => index().prop_map(|member_index| Template::FailOver { member_index }),
        3 => (span(), index(), index(), any::<bool>(), is_stale()).prop_map(
            |((first, count), owner, standby, is_inheriting, is_stale)| Template::Assign {
                first, count, owner, standby, is_inheriting, is_stale,
            }
        ),
        // Use short runs. Owners are scattered, so the target would already own part of a long run.
        6 => (0..PARTITIONS as u16, 0..3u16, index())
            .prop_map(|(first, count, to)| Template::Prepare { first, count, to }),
        3 => (index(), index()).prop_map(|(move_index, standby)| Template::Activate { move_index, standby }),
        2 => index().prop_map(|move_index| Template::Abort { move_index }),
        3 => (0..5u8, 0..3u8, 0..4u64, prop::bool::weighted(0.2), is_stale()).prop_map(
            |(name, table, ttl, is_removed, is_stale)| Template::SetGroups {
                name, table, ttl, is_removed, is_stale,
            }
        ),
        1 => (0..5u8).prop_map(|name| Template::Reset { name }),
        3 => index().prop_map(|member_index| Template::Remove { member_index }),
        1 => (index(), any::<bool>())
            .prop_map(|(member_index, is_member)| Template::Quorum { member_index, is_member }),
    ]
}

/// Picks a current or removed member's ID, or occasionally an unassigned one.
fn any_id(state: &State, member_index: &Index) -> NodeId {
    NodeId(member_index.index(state.next_node.0 as usize + 1) as u64)
}

/// A member's current incarnation, or the previous one if `is_stale`.
fn incarnation_of(state: &State, id: NodeId, is_stale: bool) -> Incarnation {
    let current = state.member(id).map_or(1, |record| record.incarnation.0);
    Incarnation(current - u64::from(is_stale))
}

/// A partition that is moving, with its move's tenure.
fn moving(state: &State, move_index: &Index) -> Option<(Partition, Tenure)> {
    let moves_in_progress = state.table().iter();
    let moves_in_progress: Vec<_> = moves_in_progress
        .filter_map(|(partition, assignment)| Some((partition, assignment.move_to?.tenure)))
        .collect();
    (!moves_in_progress.is_empty()).then(|| *move_index.get(&moves_in_progress))
}

/// Resolves a membership template to a command, if possible.
fn member_command(state: &State, template: &Template) -> Option<Command> {
    Some(match template {
        Template::Join { n, nonce } => Command::Join(Joiner {
            nonce: *nonce,
            ..joiner(*n)
        }),
        Template::Resume {
            member_index,
            weight,
            incarnation_delta,
        } => {
            let id = any_id(state, member_index);
            let name = state
                .member(id)
                .map_or("node-1".into(), |record| record.name.clone());
            let incarnation = Incarnation(incarnation_of(state, id, false).0 + incarnation_delta);
            let node = Joiner {
                name,
                incarnation,
                weight: *weight,
                ..joiner(9)
            };
            Command::Resume(Resume { id, node })
        }
        Template::SetStatus {
            member_index,
            status,
            is_stale,
        } => {
            let id = any_id(state, member_index);
            let incarnation = incarnation_of(state, id, *is_stale);
            Command::SetStatus(SetStatus {
                id,
                status: *status,
                incarnation,
            })
        }
        Template::Remove { member_index } => Command::RemoveMember(any_id(state, member_index)),
        Template::FailOver { member_index } => {
            return state.plan_fail_over(any_id(state, member_index));
        }
        Template::Plan => return state.plan_assign(),
        _ => return None,
    })
}

/// Resolves any other template to a command, if possible.
fn other_command(state: &State, template: &Template) -> Option<Command> {
    let id = |member_index| Some(any_id(state, member_index)).filter(|id| id.0 != 0);
    let command = match *template {
        Template::Assign {
            first,
            count,
            ref owner,
            ref standby,
            is_inheriting,
            is_stale,
        } => {
            let (owner, standby) = (id(owner), id(standby));
            let first = Partition(first);
            let run = Run {
                first,
                count,
                owner,
                standby,
                is_inheriting,
            };
            let expected = Epoch(state.epoch.0 - u64::from(is_stale));
            Command::Assign(Assign {
                expected,
                runs: vec![run],
            })
        }
        Template::Prepare {
            first,
            count,
            ref to,
        } => {
            let run = MoveRun {
                first: Partition(first),
                count,
                to: any_id(state, to),
            };
            Command::PrepareMoves(PrepareMoves {
                expected: state.epoch,
                runs: vec![run],
            })
        }
        Template::Activate {
            ref move_index,
            ref standby,
        } => {
            let (first, tenure) = moving(state, move_index)?;
            let standby = id(standby);
            Command::ActivateMoves(vec![ActivateRun {
                first,
                count: 1,
                tenure,
                standby,
            }])
        }
        Template::Abort { ref move_index } => {
            let (first, tenure) = moving(state, move_index)?;
            Command::AbortMoves(vec![AbortRun {
                first,
                count: 1,
                tenure,
            }])
        }
        Template::SetGroups {
            name,
            table,
            ttl,
            is_removed,
            is_stale,
        } => {
            let name = format!("g{name}");
            let definition = table_spec(&format!("t{table}"), ttl);
            let upserts = [(name.as_str(), definition)];
            let upserts = if is_removed { &[] } else { &upserts[..] };
            let removed = if is_removed {
                &[name.as_str()]
            } else {
                &[][..]
            };
            let expected = state.revision() + u64::from(is_stale);
            return Some(Command::SetGroups(set_groups(expected, upserts, removed)));
        }
        Template::Reset { name } => Command::ResetGroup(GroupRef::Name(format!("g{name}").into())),
        _ => return None,
    };
    Some(command)
}

/// Adds or removes one voter as Raft would, if the change is valid.
fn change_quorum(state: &mut State, member_index: &Index, is_member: bool) {
    let id = any_id(state, member_index);
    let role = if is_member {
        QuorumRole::Voter
    } else {
        QuorumRole::Removed
    };
    let change = QuorumChange {
        changes: vec![(id, role)],
    };
    if state.may_change_quorum(&change).is_ok() {
        let voters = state.quorum.voters_after(&change);
        state.set_quorum(Quorum {
            voters,
            ..Quorum::default()
        });
    }
}

/// Previously observed values, for monotonicity checks.
#[derive(Default)]
struct MonotonicityChecker {
    generations: BTreeMap<GroupId, Generation>,
    names: BTreeMap<GroupId, Arc<str>>,
}

impl MonotonicityChecker {
    /// Checks the effect of a step.
    fn check(&mut self, before: &State, after: &State, change: &Result<Change, Refusal>) {
        let is_same = before == after;
        let is_next = after.epoch.0 == before.epoch.0 + 1;
        match change {
            Err(_) | Ok(Change::Nothing | Change::Quorum) => assert!(is_same),
            Ok(Change::Joined(id)) if before.members.contains_key(id) => assert!(is_same),
            Ok(Change::Joined(id)) => assert!(is_next && *id == before.next_node),
            Ok(Change::Epoch(epoch)) => assert!(is_next && *epoch == after.epoch),
            Ok(Change::Finalized(version)) => assert!(!is_same && *version == after.version),
            Ok(Change::Groups(_) | Change::Reset(..)) => assert!(is_next),
        }
        assert!(after.next_node >= before.next_node && after.next_group >= before.next_group);
        assert!(after.revision() >= before.revision());
        for id in (1..before.next_node.0).map(NodeId) {
            assert!(
                !before.is_tombstone(id) || after.is_tombstone(id),
                "removed id {id} was reused"
            );
        }
        for ((partition, previous), (_, current)) in before.table.iter().zip(after.table.iter()) {
            assert!(current.tenure >= previous.tenure, "partition {partition}");
            assert!(
                current.owner == previous.owner || current.tenure > previous.tenure,
                "partition {partition}"
            );
        }
        for group in after.groups.values() {
            let generation = self.generations.insert(group.id, group.generation);
            assert!(generation.is_none_or(|previous_value| previous_value <= group.generation));
            let name = self.names.insert(group.id, group.name.clone());
            assert!(name.is_none_or(|previous_value| previous_value == group.name));
        }
        let view = after.view().unwrap();
        assert_eq!(
            (view.epoch(), view.members().len()),
            (after.epoch, after.members.len())
        );
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 32, ..ProptestConfig::default() })]

    #[test]
    fn replicas_stay_identical_and_nothing_regresses(
        size in 1..6u64,
        templates in prop::collection::vec(any_template(), 1..60),
    ) {
        let mut in_memory = cluster(size);
        let mut restored = in_memory.clone();
        let mut checker = MonotonicityChecker::default();
        for template in &templates {
            if let Template::Quorum { member_index, is_member } = template {
                change_quorum(&mut in_memory, member_index, *is_member);
                change_quorum(&mut restored, member_index, *is_member);
            }
            let command = member_command(&in_memory, template)
                .or_else(|| other_command(&in_memory, template));
            if let Some(command) = command {
                let before = in_memory.clone();
                let change = in_memory.apply(&command);
                checker.check(&before, &in_memory, &change);
                let decoded = Command::decode(&command.encode()).unwrap();
                prop_assert_eq!(&decoded, &command);
                prop_assert_eq!(restored.apply(&decoded), change);
            }
            restored = State::decode(&restored.encode()).unwrap();
            prop_assert_eq!(in_memory.hash(), restored.hash());
            prop_assert!(in_memory == restored);
        }
    }
}

#[test]
fn no_plan_follows_a_plan_that_was_applied() {
    for size in 1..=7 {
        assert_eq!(cluster(size).plan_assign(), None);
    }
}

#[test]
fn a_bootstrap_node_that_could_not_join_is_rejected() {
    assert_eq!(founding().check(), Ok(()));
    let mut bad = founding();
    bad.first.weight = 0;
    assert_eq!(bad.check(), Err(Refusal::BadWeight(0)));
    let mut other = founding();
    other.settings.partitions = 1;
    assert!(matches!(other.check(), Err(Refusal::SettingDiffers { .. })));
}

#[test]
fn the_oldest_superseded_clusters_are_forgotten() {
    let mut founding = founding();
    founding.supersedes = (0..KEPT_SUPERSEDED as u128 + 3).map(ClusterId).collect();
    let state = State::found(founding);
    assert_eq!(state.supersedes().len(), KEPT_SUPERSEDED);
    assert_eq!(state.supersedes()[0], ClusterId(3));
}

#[test]
fn a_state_with_12_members_and_20_groups_is_below_64_kib() {
    let mut state = cluster(1);
    // Members join one by one, so that partitions have many tenures and there is a history of removed
    // members.
    for n in 2..=12 + KEPT_TOMBSTONES as u64 {
        let node = Joiner {
            name: format!("ip-10-0-{n}-{n}.eu-central-1.compute.internal").into(),
            ..joiner(n)
        };
        let Ok(Change::Joined(id)) = state.apply(&Command::Join(node)) else {
            panic!("node {n} did not join");
        };
        if n > 12 {
            state.apply(&Command::RemoveMember(id)).unwrap();
            continue;
        }
        let (status, incarnation) = (MemberStatus::Up, Incarnation(1));
        let up = SetStatus {
            id,
            status,
            incarnation,
        };
        state.apply(&Command::SetStatus(up)).unwrap();
        let plan = state.plan_assign().unwrap();
        state.apply(&plan).unwrap();
    }
    let statement = |n: usize, round: u64| {
        query_spec(&format!(
            "SELECT aid, row_to_json(a)::text FROM pgbench_accounts_{n} a WHERE aid = ANY($1) -- {round}"
        ))
    };
    let names: Vec<String> = (0..20).map(|n| format!("accounts-of-region-{n}")).collect();
    let all = names
        .iter()
        .enumerate()
        .map(|(n, name)| (name.as_str(), statement(n, 0)));
    let all: Vec<_> = all.collect();
    state
        .apply(&Command::SetGroups(set_groups(0, &all, &[])))
        .unwrap();
    for round in 1..KEPT_REVISIONS as u64 {
        let changed = [(names[0].as_str(), statement(0, round))];
        state
            .apply(&Command::SetGroups(set_groups(round, &changed, &[])))
            .unwrap();
    }
    for (first, to) in (0..4096).step_by(64).zip((1..=12).cycle().map(NodeId)) {
        let run = MoveRun {
            first: Partition(first),
            count: 1,
            to,
        };
        let prepare = PrepareMoves {
            expected: state.epoch,
            runs: vec![run],
        };
        // Refused if `to` already owns the partition.
        let _ = state.apply(&Command::PrepareMoves(prepare));
    }
    let bytes = state.encode();
    assert_eq!(State::decode(&bytes).unwrap(), state);
    assert!(bytes.len() < 64 << 10, "{} bytes", bytes.len());
    println!("{} bytes", bytes.len());
}
