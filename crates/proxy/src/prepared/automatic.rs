//! Names the reads and guards that the proxy has prepared in one session, within a limit of the backend's memory. Pure.

use std::collections::HashMap;
use std::time::Duration;

use foldhash::fast::RandomState;

use super::reserved::Name;

/// The estimated memory of a backend's statements and plans.
const MAX_BYTES: usize = 18 << 20;

/// A plan is made again after this time, because its tables may have grown without an `ANALYZE`.
const MAX_AGE: Duration = Duration::from_mins(5);

/// A statement gives way to a new one only after this many reads without it. Otherwise a workload that exceeds the
/// limit would prepare every read and reuse none.
const IDLE_READS: u64 = 2_000;

/// A read or a guard as the caller needs it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Wanted {
    pub(crate) key: u128,
    pub(crate) bytes: usize,
}

struct Read {
    number: u64,
    bytes: usize,
    /// The read is valid only with the guard that has been prepared before it.
    guard: u128,
    epoch: u32,
    parsed_at: Duration,
    /// The types that the server has given the client's own parameters.
    types: Vec<u32>,
    /// The value of [`Automatic::reads`].
    used_at: u64,
}

struct Guard {
    number: u64,
    bytes: usize,
    reads: usize,
}

#[derive(Default)]
pub(crate) struct Automatic {
    statements: HashMap<u128, Read, RandomState>,
    guards: HashMap<u128, Guard, RandomState>,
    bytes: usize,
    /// The statements that the server may still have.
    abandoned: Vec<u64>,
    /// No name is used twice.
    last_number: u64,
    /// How many reads have asked for a statement.
    reads: u64,
    /// No statement is idle before this many.
    next_eviction: u64,
    /// Whether the server has the statements that serve all reads.
    pub(crate) has_release: bool,
    pub(crate) has_admission: bool,
}

fn name(number: u64, is_new: bool) -> Name {
    let name = ["_gcache_proxy_", itoa::Buffer::new().format(number)].concat();
    Name { name, is_new }
}

impl Automatic {
    pub(crate) fn has(&self, key: u128) -> bool {
        self.statements.contains_key(&key)
    }

    /// The names of a read and its guard. `None` at the limit. A plan of another `epoch` is replaced.
    pub(crate) fn names(
        &mut self,
        read: Wanted,
        guard: Wanted,
        epoch: u32,
        now: Duration,
    ) -> Option<[Name; 2]> {
        self.reads += 1;
        if let Some(known) = self.statements.get_mut(&read.key)
            && (known.guard, known.epoch) == (guard.key, epoch)
            && now < known.parsed_at + MAX_AGE
        {
            known.used_at = self.reads;
            return Some(
                [known.number, self.guards.get(&guard.key)?.number].map(|it| name(it, false)),
            );
        }
        self.forget(read.key);
        if !self.has_room(read, guard) && self.reads >= self.next_eviction {
            self.evict();
        }
        self.has_room(read, guard).then_some(())?;
        let is_new = !self.guards.contains_key(&guard.key);
        self.bytes += read.bytes + guard.bytes * usize::from(is_new);
        self.last_number += 2;
        let shared = self.guards.entry(guard.key).or_insert(Guard {
            number: self.last_number - 1,
            bytes: guard.bytes,
            reads: 0,
        });
        shared.reads += 1;
        let entry = Read {
            number: self.last_number,
            bytes: read.bytes,
            guard: guard.key,
            epoch,
            parsed_at: now,
            types: Vec::new(),
            used_at: self.reads,
        };
        self.statements.insert(read.key, entry);
        Some([name(self.last_number, true), name(shared.number, is_new)])
    }

    pub(crate) fn set_types(&mut self, key: u128, types: Vec<u32>) {
        if let Some(read) = self.statements.get_mut(&key) {
            read.types = types;
        }
    }

    /// The name of a read that the server still has, and the types of the client's parameters.
    pub(crate) fn get(&self, key: u128) -> Option<(String, &[u32])> {
        let read = self.statements.get(&key)?;
        Some((name(read.number, false).name, &read.types))
    }

    fn has_room(&self, read: Wanted, guard: Wanted) -> bool {
        self.bytes + read.bytes + guard.bytes <= MAX_BYTES
    }

    /// Forgets the idler half of the idle statements.
    fn evict(&mut self) {
        let idle = (self.statements.iter()).filter(|(_, it)| it.used_at + IDLE_READS <= self.reads);
        let mut idle = Vec::from_iter(idle.map(|(key, it)| (it.used_at, *key)));
        idle.sort_unstable();
        idle.truncate(idle.len().div_ceil(2));
        idle.into_iter().for_each(|(_, key)| self.forget(key));
        self.next_eviction = self.reads + IDLE_READS / 10;
    }

    fn forget(&mut self, key: u128) {
        let Some(read) = self.statements.remove(&key) else {
            return;
        };
        self.bytes -= read.bytes;
        self.abandoned.push(read.number);
        if let Some(guard) = self.guards.get_mut(&read.guard) {
            guard.reads -= 1;
            if guard.reads == 0 {
                self.bytes -= guard.bytes;
                self.abandoned.push(guard.number);
                self.guards.remove(&read.guard);
            }
        }
    }

    /// Forgets the reads with this guard, or all reads, after a failure that leaves their state unknown.
    pub(crate) fn forget_guarded_by(&mut self, guard: Option<u128>) {
        let reads =
            (self.statements.iter()).filter(|(_, it)| guard.is_none_or(|key| key == it.guard));
        Vec::from_iter(reads.map(|(key, _)| *key))
            .into_iter()
            .for_each(|it| self.forget(it));
        (self.has_release, self.has_admission) = (false, false);
    }

    /// The statements that the caller must now close.
    pub(crate) fn take_abandoned(&mut self) -> impl Iterator<Item = String> {
        self.abandoned.drain(..).map(|it| name(it, false).name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GUARD: Wanted = Wanted { key: 0, bytes: 1 };

    /// Whether the read and its guard are new.
    fn ask(automatic: &mut Automatic, key: u128, epoch: u32, now: Duration) -> Option<[bool; 2]> {
        let bytes = MAX_BYTES / 3 - 1;
        Some(
            automatic
                .names(Wanted { key, bytes }, GUARD, epoch, now)?
                .map(|it| it.is_new),
        )
    }

    #[test]
    fn only_idle_statements_give_way() {
        let (automatic, now) = (&mut Automatic::default(), Duration::ZERO);
        for _ in 0..IDLE_READS {
            let answers = [1, 2, 3, 4].map(|it| ask(automatic, it, 0, now).is_some());
            assert_eq!(answers, [true, true, true, false]);
        }
        (0..IDLE_READS).for_each(|_| assert!(ask(automatic, 1, 0, now).is_some()));
        assert_eq!(ask(automatic, 4, 0, now), Some([true, false]));
        assert_eq!(
            Vec::from_iter(automatic.take_abandoned()),
            ["_gcache_proxy_4"]
        );
    }

    #[test]
    fn an_old_plan_is_replaced_and_no_read_outlives_its_guard() {
        let automatic = &mut Automatic::default();
        assert_eq!(ask(automatic, 1, 0, Duration::ZERO), Some([true, true]));
        assert_eq!(ask(automatic, 2, 0, Duration::ZERO), Some([true, false]));
        assert_eq!(ask(automatic, 2, 0, Duration::ZERO), Some([false, false]));
        assert_eq!(ask(automatic, 2, 1, Duration::ZERO), Some([true, false]));
        assert_eq!(ask(automatic, 2, 1, MAX_AGE), Some([true, false]));
        automatic.forget_guarded_by(Some(GUARD.key));
        assert_eq!(
            (automatic.take_abandoned().count(), automatic.bytes),
            (5, 0)
        );
        assert_eq!(ask(automatic, 1, 0, MAX_AGE), Some([true, true]));
    }
}
