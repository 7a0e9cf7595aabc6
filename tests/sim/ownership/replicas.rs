//! The database behind the members: a primary, and replicas that lag, restart and miss promotions.

use gcache_core::cache::Role;
use gcache_core::ownership::Authority;
use gcache_core::ownership::replica_fences::{LoadKey, Position, ServerRequirement};
use gcache_types::ids::NodeId;

use super::slips::Slip;
use super::world::{Happening, KEYS, World};
use crate::queue::{MILLISECOND, Micros};

/// How many replicas there are.
const REPLICAS: usize = 2;

/// The limit on keys with their own fence. It is low, so that some are evicted.
pub(super) const FENCED_KEYS: usize = 3;

/// The WAL bytes of one change, and the unit of WAL written without one.
const RECORD: u64 = 100;

/// The primary's WAL, and the replicas that replay it.
pub(super) struct Database {
    /// Each row change: the WAL position after it, and the resulting rows.
    changes: Vec<(Position, [u64; KEYS])>,
    /// The primary's WAL position (LSN).
    end: Position,
    replicas: [Replica; REPLICAS],
}

/// A replica.
#[derive(Clone, Copy, Debug, Default)]
struct Replica {
    replayed: Position,
    /// The number of changes that it has replayed.
    changes: usize,
    /// The same before its last step.
    before: usize,
    /// How often it has started.
    start: u64,
    /// It follows a former primary, whose WAL keeps growing.
    is_orphan: bool,
}

/// A replica's replay position, as a member observed it on one connection.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Shown {
    start: u64,
    replayed: Option<Position>,
}

/// Connections of one member.
pub(super) type Connections = [Shown; REPLICAS];

impl Database {
    pub(super) fn new() -> Self {
        let end = Position {
            timeline: 1,
            lsn: RECORD,
        };
        let replica = Replica {
            replayed: end,
            changes: 1,
            before: 1,
            ..Replica::default()
        };
        Self {
            changes: vec![(end, [1; KEYS])],
            end,
            replicas: [replica; REPLICAS],
        }
    }

    /// Commits a change that results in these rows.
    pub(super) fn changed(&mut self, rows: [u64; KEYS]) {
        self.end.lsn += RECORD;
        self.changes.push((self.end, rows));
    }
}

impl World {
    /// Advances WAL replay on the replicas, which may stall.
    pub(super) fn replay(&mut self) {
        let after = self.dice.within(1..40) * MILLISECOND;
        self.queue.push(after, Happening::Replay);
        for number in 0..REPLICAS {
            let step = self.dice.within(0..12);
            let database = &mut self.database;
            let (end, count) = (database.end, database.changes.len());
            let replica = &mut database.replicas[number];
            replica.before = replica.changes;
            match step {
                // It restarts from the state on its disk.
                0 if !replica.is_orphan => {
                    replica.start += 1;
                    replica.changes = replica.changes.saturating_sub(3).max(1);
                    replica.before = replica.changes;
                    replica.replayed = database.changes[replica.changes - 1].0;
                }
                // Rebuilt from the current primary.
                1 if replica.is_orphan => {
                    *replica = Replica {
                        replayed: end,
                        changes: count,
                        before: count,
                        start: replica.start + 1,
                        is_orphan: false,
                    };
                }
                _ if replica.is_orphan => replica.replayed.lsn += 3 * RECORD,
                2..6 => {}
                6..9 => {
                    replica.changes = (replica.changes + 1).min(count);
                    replica.replayed = database.changes[replica.changes - 1].0;
                }
                _ => (replica.changes, replica.replayed) = (count, end),
            }
        }
        if self.dice.chance(5) {
            self.promote();
        }
    }

    /// Promotes a fully caught-up standby. A replica may miss the promotion.
    fn promote(&mut self) {
        self.seen.promoted += 1;
        let missed = self.dice.within(0..REPLICAS as u64 + 1) as usize;
        let database = &mut self.database;
        let (end, count) = (database.end, database.changes.len());
        if let Some(replica) = database.replicas.get_mut(missed) {
            // It has all of the old timeline, and receives more of it that no other server has.
            (replica.changes, replica.before, replica.replayed) = (count, count, end);
            replica.is_orphan = true;
        }
        database.end.timeline += 1;
        let rows = database.changes[count - 1].1;
        database.changed(rows);
    }

    /// Queries the primary's WAL position, if one of the member's fences waits for it.
    pub(super) fn ask_position(&mut self, id: u64) {
        let now = self.now();
        let partitions: [_; KEYS] = std::array::from_fn(|key| self.partition(key));
        let member = self.members.get_mut(&id).expect("a known member");
        if !member.fences.has_question() || member.is_asking {
            return;
        }
        member.is_asking = true;
        for partition in partitions {
            let route = member.view.route_of(partition);
            let acts = member.duty(Role::Owner, &route, now) == Authority::Acts;
            if acts && member.view.is_owner(NodeId(id), partition) {
                member.fences.acts(partition, route.tenure);
            }
        }
        let (number, start) = (member.fences.ask(), member.start);
        let after = self.delay();
        self.queue
            .push(after, Happening::Position(id, start, number));
    }

    /// Delivers the primary's WAL position.
    pub(super) fn position(&mut self, id: u64, start: u64, number: u64) {
        let mut end = self.database.end;
        if self.slip == Some(Slip::WrittenPosition) {
            // Recent commits are not written yet.
            end.lsn = end.lsn.saturating_sub(2 * RECORD);
        }
        let member = self.members.get_mut(&id).expect("a known member");
        if member.start == start {
            member.is_asking = false;
            member.fences.answered(number, end);
            self.ask_position(id);
        }
    }

    /// Fences a key that a member was asked to delete.
    pub(super) fn fence(&mut self, id: u64, key: usize) {
        let hash = self.hash(key);
        let member = self.members.get_mut(&id).expect("a known member");
        if self.slip == Some(Slip::ForgottenFence) && member.fences.keys() >= FENCED_KEYS {
            return;
        }
        member.fences.key(hash);
        self.ask_position(id);
    }

    /// The row version that a member reads. An owner reads from a replica if that is recent enough.
    pub(super) fn row(&mut self, id: u64, key: usize, role: Role) -> u64 {
        let rows = self.versions[key];
        if role != Role::Owner {
            return rows;
        }
        let partition = self.partition(key);
        let stamps = self.members[&id].stamps(partition, self.slip);
        let loaded = LoadKey {
            hash: self.hash(key),
            tenure: match self.slip {
                Some(Slip::UnfencedOwner) => gcache_types::ids::Tenure(1),
                _ => stamps.tenure,
            },
            group: self.group(),
            generation: stamps.generation,
        };
        let number = self.dice.within(0..REPLICAS as u64) as usize;
        let slip = self.slip;
        let replica = self.database.replicas[number];
        let member = self.members.get_mut(&id).expect("a known member");
        let need = member.fences.need(&loaded);
        let shown = &mut member.connections[number];
        if shown.start != replica.start && slip != Some(Slip::ShownByServer) {
            // Its connections ended with it.
            *shown = Shown {
                start: replica.start,
                replayed: None,
            };
        }
        let is_met = |replayed: Position| match (need, slip) {
            (ServerRequirement::Replayed(needed), Some(Slip::AnyTimeline)) => {
                replayed.lsn >= needed.lsn
            }
            _ => need.is_met(replayed),
        };
        let is_enough = match shown.replayed {
            Some(replayed) if is_met(replayed) => true,
            _ => {
                shown.replayed = Some(replica.replayed);
                is_met(replica.replayed)
            }
        };
        // A replica's position is observed before its rows are read.
        let has = match slip {
            Some(Slip::ShownAfterwards) => replica.before,
            _ => replica.changes,
        };
        let row = self.database.changes[has - 1].1[key];
        self.ask_position(id);
        if !is_enough {
            return rows;
        }
        self.seen.replicas += 1;
        self.tell(|| {
            format!("{id}: key {key} is {row} at replica {number}: {replica:?}, {need:?}")
        });
        row
    }

    /// Fences a key that a member is deleting: now, or too late if that bug is injected.
    pub(super) fn fence_in_time(&mut self, id: u64, key: usize) {
        if self.slip != Some(Slip::LateFence) {
            return self.fence(id, key);
        }
        let after: Micros = self.dice.within(1..30) * MILLISECOND;
        self.queue.push(after, Happening::Fence(id, key));
    }
}
