//! Applies partition assignments, moves and failovers. Pure.
//!
//! Tenures are monotonic: a new tenure is the epoch of the command that creates it, which is newer than every tenure in
//! the table.

use std::sync::Arc;

use super::epoch::{bump, check_epoch, next_epoch, next_tenure};
use crate::topology::commands::refusal::Refusal;
use crate::topology::commands::{
    AbortRun, ActivateRun, Assign, Change, FailOver, PrepareMoves, Run,
};
use crate::topology::model::member::MemberStatus;
use crate::topology::model::partitions::{Assignment, PartitionTable, PendingMove};
use crate::topology::state::State;
use gcache_types::hash::PARTITIONS;
use gcache_types::ids::{NodeId, Partition, Tenure};

/// Reassigns owners or standbys immediately.
pub(super) fn assign(state: &mut State, assign: &Assign) -> Result<Change, Refusal> {
    check_epoch(state, assign.expected)?;
    let table = apply_runs(state, &state.table, &assign.runs)?;
    Ok(install_table(state, table))
}

/// Returns `before` with `runs` applied.
fn apply_runs(
    state: &State,
    before: &Arc<PartitionTable>,
    runs: &[Run],
) -> Result<Arc<PartitionTable>, Refusal> {
    let (tenure, needs_copies) = (next_tenure(state), state.has_copies());
    let mut table = before.clone();
    let mut seen = SeenPartitions::default();
    for run in runs {
        for partition in seen.run(run.first, run.count)? {
            let previous = before[partition];
            if let Some(PendingMove { to, .. }) = previous.move_to {
                return Err(Refusal::Moving { partition, to });
            }
            let standby = run.standby;
            let assignment = if run.owner == previous.owner {
                Assignment {
                    standby,
                    ..previous
                }
            } else {
                Assignment {
                    owner: run.owner,
                    standby,
                    tenure,
                    since: next_epoch(state),
                    inherits: inherited_tenure(partition, &state.table[partition], run)?,
                    ..Assignment::default()
                }
            };
            let assignment = assignment.with_copies(&previous, next_epoch(state), needs_copies);
            check(state, partition, &previous, &assignment)?;
            set(&mut table, partition, assignment);
        }
    }
    Ok(table)
}

/// Returns the earlier tenure whose entries the partition's new owner may also serve, if any.
fn inherited_tenure(
    partition: Partition,
    previous: &Assignment,
    run: &Run,
) -> Result<Option<Tenure>, Refusal> {
    match run.owner.filter(|_| run.is_inheriting) {
        None => Ok(None),
        // Transferred entries are stamped with the move's tenure.
        Some(id) if previous.move_to.is_some_and(|moving| moving.to == id) => {
            Ok(previous.move_to.map(|moving| moving.tenure))
        }
        // Only a standby with copies has received every invalidation.
        Some(id) => {
            let stamp = previous
                .copies
                .stamp()
                .filter(|_| previous.standby == Some(id));
            stamp
                .map(Some)
                .ok_or(Refusal::NothingToInherit { partition, id })
        }
    }
}

/// Validates an assignment. A member that is not up can remain an owner or standby, but cannot become one.
fn check(
    state: &State,
    partition: Partition,
    previous: &Assignment,
    assignment: &Assignment,
) -> Result<(), Refusal> {
    match (assignment.owner, assignment.standby) {
        (None, Some(_)) => return Err(Refusal::NoOwner(partition)),
        (Some(id), Some(standby)) if id == standby => {
            return Err(Refusal::OwnStandby { partition, id });
        }
        _ => {}
    }
    let parts = [
        (assignment.owner, previous.owner),
        (assignment.standby, previous.standby),
    ];
    for (id, before) in parts {
        if let Some(id) = id.filter(|_| id != before) {
            check_up(state, partition, id)?;
        }
    }
    Ok(())
}

/// Checks that a member is eligible for a partition.
fn check_up(state: &State, partition: Partition, id: NodeId) -> Result<(), Refusal> {
    match state.require_member(id)?.status {
        MemberStatus::Up => Ok(()),
        status => Err(Refusal::NotUp {
            partition,
            id,
            status,
        }),
    }
}

/// Starts partition moves.
pub(super) fn prepare(state: &mut State, prepare: &PrepareMoves) -> Result<Change, Refusal> {
    check_epoch(state, prepare.expected)?;
    let tenure = next_tenure(state);
    let mut table = state.table.clone();
    let mut seen = SeenPartitions::default();
    for run in &prepare.runs {
        for partition in seen.run(run.first, run.count)? {
            let previous = state.table[partition];
            let to = run.to;
            check_up(state, partition, to)?;
            match (previous.owner, previous.move_to) {
                (_, Some(PendingMove { to, .. })) => {
                    return Err(Refusal::Moving { partition, to });
                }
                (None, _) => return Err(Refusal::NoOwner(partition)),
                (Some(owner), _) if owner == to => {
                    return Err(Refusal::OwnsAlready { partition, id: to });
                }
                _ => {}
            }
            set_move(&mut table, partition, Some(PendingMove { to, tenure }));
        }
    }
    Ok(install_table(state, table))
}

/// Completes moves: each target becomes the owner, with the prepared tenure.
pub(super) fn activate(state: &mut State, runs: &[ActivateRun]) -> Result<Change, Refusal> {
    let mut table = state.table.clone();
    let needs_copies = state.has_copies();
    let mut seen = SeenPartitions::default();
    for run in runs {
        for partition in seen.run(run.first, run.count)? {
            let previous = state.table[partition];
            let to = moving(partition, &previous, run.tenure)?;
            let assignment = Assignment {
                owner: Some(to),
                standby: run.standby,
                tenure: run.tenure,
                since: next_epoch(state),
                ..Assignment::default()
            };
            let assignment = assignment.with_copies(&previous, next_epoch(state), needs_copies);
            check(state, partition, &previous, &assignment)?;
            set(&mut table, partition, assignment);
        }
    }
    Ok(install_table(state, table))
}

/// Aborts moves. Owners and tenures are unchanged, so the stamps of already transferred entries never become valid.
pub(super) fn abort(state: &mut State, runs: &[AbortRun]) -> Result<Change, Refusal> {
    let mut table = state.table.clone();
    let mut seen = SeenPartitions::default();
    for run in runs {
        for partition in seen.run(run.first, run.count)? {
            let previous = state.table[partition];
            moving(partition, &previous, run.tenure)?;
            set_move(&mut table, partition, None);
        }
    }
    Ok(install_table(state, table))
}

/// Returns the target of the partition's move, which must have this tenure.
fn moving(partition: Partition, previous: &Assignment, tenure: Tenure) -> Result<NodeId, Refusal> {
    previous
        .move_to
        .filter(|moving| moving.tenure == tenure)
        .map(|moving| moving.to)
        .ok_or(Refusal::NoSuchMove { partition, tenure })
}

/// Atomically marks a member down and reassigns its partitions.
pub(super) fn fail_over(state: &mut State, fail_over: &FailOver) -> Result<Change, Refusal> {
    let FailOver {
        expected,
        id,
        incarnation,
        ref runs,
    } = *fail_over;
    check_epoch(state, expected)?;
    state.require_incarnation(id, incarnation)?;
    for run in runs {
        if run.owner == Some(id) || run.standby == Some(id) {
            let partition = run.first;
            return Err(Refusal::FailedOver { partition, id });
        }
    }
    let mut table = state.table.clone();
    for (partition, assignment) in state.table.iter() {
        let involves_member = |moving: PendingMove| moving.to == id || assignment.owner == Some(id);
        if assignment.move_to.is_some_and(involves_member) {
            set_move(&mut table, partition, None);
        }
    }
    let table = apply_runs(state, &table, runs)?;
    let was_down = state.require_member(id)?.status == MemberStatus::Down;
    state.record_mut(id).status = MemberStatus::Down;
    let change = install_table(state, table);
    if change == Change::Nothing && !was_down {
        return Ok(bump(state));
    }
    Ok(change)
}

/// Installs `table`, and increments the epoch if it changed.
pub(super) fn install_table(state: &mut State, table: Arc<PartitionTable>) -> Change {
    if state.table == table {
        return Change::Nothing;
    }
    state.table = table;
    bump(state)
}

fn set(table: &mut Arc<PartitionTable>, partition: Partition, assignment: Assignment) {
    Arc::make_mut(table).set(partition, assignment);
}

/// Starts or ends a partition's move, and keeps the rest of its assignment.
fn set_move(table: &mut Arc<PartitionTable>, partition: Partition, move_to: Option<PendingMove>) {
    let mut assignment = table[partition];
    assignment.move_to = move_to;
    set(table, partition, assignment);
}

/// The partitions seen so far in a command, for duplicate detection.
pub(super) struct SeenPartitions(Box<[bool; PARTITIONS]>);

impl Default for SeenPartitions {
    fn default() -> Self {
        Self(Box::new([false; PARTITIONS]))
    }
}

impl SeenPartitions {
    /// Marks a run's partitions as seen and returns them. Fails if any is out of range or a duplicate.
    pub(super) fn run(
        &mut self,
        first: Partition,
        count: u16,
    ) -> Result<impl Iterator<Item = Partition> + use<>, Refusal> {
        let end = usize::from(first.0) + usize::from(count);
        let run = self.0.get_mut(usize::from(first.0)..end);
        let Some(run) = run.filter(|run| !run.is_empty()) else {
            return Err(Refusal::OutOfRange { first, count });
        };
        if let Some(offset) = run.iter().position(|is_seen| *is_seen) {
            return Err(Refusal::NamedTwice(Partition(first.0 + offset as u16)));
        }
        run.fill(true);
        Ok((first.0..first.0 + count).map(Partition))
    }
}
