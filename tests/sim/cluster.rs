//! The initial cluster of a run, and the commands that its clients propose.

use std::time::Duration;

use gcache_core::topology::KeyType;
use gcache_core::topology::commands::{
    Assign, COMMAND_VERSION, Command, GroupRef, Joiner, Run, SetStatus,
};
use gcache_core::topology::fixtures::{named, table_spec};
use gcache_core::topology::model::group::{GroupDefinition, GroupSource, GroupValue};
use gcache_core::topology::model::member::{MemberStatus, Zone};
use gcache_core::topology::model::quorum::Quorum;
use gcache_core::topology::state::State;
use gcache_types::ids::{Incarnation, NodeId, Partition};

use crate::dice::Dice;
use crate::node::CLUSTER;

/// The names of the groups.
const GROUPS: [&str; 3] = ["accounts", "scores", "users"];

/// The join request of the node with this number.
pub(crate) fn joiner(number: u64) -> Joiner {
    Joiner {
        host: format!("n{number}.example").into(),
        zone: Zone::new(format!("z{}", number % 3)),
        nonce: number,
        cluster_name: Some("gcache".into()),
        ..named(&format!("n{number}"))
    }
}

/// The join request of the task with this number. Its name is never reused, and every third task has `votes_last`.
pub(crate) fn task(number: u64) -> Joiner {
    Joiner {
        leaves_on_term: true,
        votes_last: number.is_multiple_of(3),
        ..joiner(number)
    }
}

/// The number of voters in a service.
const VOTERS: usize = 3;

/// The initial state of a service with tasks 1 to `members`, three of which are voters.
pub(crate) fn service(members: u64, leaves_on_term: bool) -> State {
    let task = |number| {
        if leaves_on_term {
            task(number)
        } else {
            joiner(number)
        }
    };
    let mut state = State::founded(CLUSTER, task(1));
    for number in 2..=members {
        let joined = state.apply(&Command::Join(task(number)));
        joined.expect("the initial members are compatible");
    }
    let mut ids = (1..=members).map(NodeId);
    state.set_quorum(Quorum {
        voters: ids.by_ref().take(VOTERS).collect(),
        learners: ids.collect(),
        ..Quorum::default()
    });
    state
}

/// The initial state of a cluster with members 1 to `members`, all of which are voters.
pub(crate) fn founding(members: u64) -> State {
    founding_of(members, COMMAND_VERSION, |_| COMMAND_VERSION)
}

/// Like [`founding`], with cluster version `in_use` and members that support the given versions.
pub(crate) fn founding_of(members: u64, in_use: u32, version: impl Fn(u64) -> u32) -> State {
    let joiner = |number| Joiner {
        version: version(number),
        ..joiner(number)
    };
    let mut state = State::founded(CLUSTER, joiner(1));
    state.set_version(in_use);
    for number in 2..=members {
        let join = Command::Join(joiner(number)).for_version(in_use);
        let joined = state.apply(&join);
        joined.expect("the initial members are compatible");
    }
    state.set_quorum(Quorum {
        voters: (1..=members).map(NodeId).collect(),
        ..Quorum::default()
    });
    state
}

/// A random small command. Some are rejected, which is also an outcome.
pub(crate) fn command(dice: &mut Dice, state: &State) -> Command {
    match dice.within(0..10) {
        0..6 => set_status(dice, state),
        6..8 => Command::ResetGroup(GroupRef::Name(group(dice).into())),
        8 => assign(dice, state),
        _ => set_groups(dice, state),
    }
}

/// A command that changes neither members nor ownership, for runs in which leases decide both.
pub(crate) fn group_command(dice: &mut Dice, state: &State) -> Command {
    if state.revision() > 0 && dice.chance(800) {
        Command::ResetGroup(GroupRef::Name(group(dice).into()))
    } else {
        set_groups(dice, state)
    }
}

fn set_groups(dice: &mut Dice, state: &State) -> Command {
    Command::upsert(state.revision(), vec![(group(dice).into(), spec(dice))])
}

fn set_status(dice: &mut Dice, state: &State) -> Command {
    let members: Vec<_> = state
        .members()
        .map(|member| (member.id, member.incarnation))
        .collect();
    let (id, incarnation) = dice.pick(&members).unwrap_or_default();
    let statuses = [MemberStatus::Up, MemberStatus::Down, MemberStatus::Leaving];
    Command::SetStatus(SetStatus {
        id,
        status: dice.pick(&statuses).unwrap_or(MemberStatus::Up),
        incarnation,
    })
}

fn assign(dice: &mut Dice, state: &State) -> Command {
    let members: Vec<_> = state.members().map(|member| member.id).collect();
    Command::Assign(Assign {
        expected: state.epoch(),
        runs: vec![Run {
            first: Partition(dice.within(0..4_000) as u16),
            count: dice.within(1..64) as u16,
            owner: dice.pick(&members),
            standby: None,
            is_inheriting: false,
        }],
    })
}

fn group(dice: &mut Dice) -> &'static str {
    dice.pick(&GROUPS).unwrap_or(GROUPS[0])
}

fn spec(dice: &mut Dice) -> GroupDefinition {
    GroupDefinition {
        source: GroupSource::Table {
            table: format!("t{}", dice.within(0..3)),
            key_columns: vec!["id".to_owned()],
            value: GroupValue::Column("value".to_owned()),
            key_type: Some(KeyType::Bigint),
        },
        content_type: "application/json".to_owned(),
        ttl: Duration::from_secs(dice.within(1..60)),
        ttl_jitter: 0.25,
        stale: Duration::ZERO,
        negative_ttl: Duration::from_secs(1),
        error_ttl: Duration::from_millis(200),
        ..table_spec("t", 60)
    }
}

/// Distributes the partitions over all members of an initial state.
pub(crate) fn share(state: &mut State) {
    let ids: Vec<_> = state.members().map(|member| member.id).collect();
    for id in ids {
        let up = Command::SetStatus(SetStatus {
            id,
            status: MemberStatus::Up,
            incarnation: Incarnation(1),
        });
        state.apply(&up).expect("a member may come up");
    }
    if let Some(plan) = state.plan_assign() {
        state.apply(&plan).expect("a plan fits its state");
    }
}

/// The command that creates the first group, with this name.
pub(crate) fn one_group(name: &str) -> Command {
    Command::upsert(0, vec![(name.into(), spec(&mut Dice::new(0)))])
}

/// A command that always applies, to check that the cluster still commits.
pub(crate) fn probe() -> Command {
    Command::ResetGroup(GroupRef::Name(GROUPS[0].into()))
}
