//! Orders a connection's concurrent operations on one key. Pure.
//!
//! The pipeline to a node does not preserve order: it sends the newest calls first under a backlog, an operation may
//! wait for a permit or an epoch, and the near cache responds locally. So operations on one key start in order, a read waits for
//! the results of earlier invalidations, and a TTL query also waits for earlier reads. An invalidation waits for a
//! running read only if it is queued behind a TTL query.
//!
//! Keys are compared by hash. A collision only delays an operation.

use std::collections::{HashMap, VecDeque};

use gcache_types::hash::KeyHash;

/// The kind of access to a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Access {
    Read,
    Ttl,
    Invalidate,
}

/// Identifies an admitted operation to [`Order::finish`].
#[derive(Clone, Copy, Debug)]
pub(super) struct Ticket {
    access: Access,
    /// `None` for a read that is not tracked by key.
    hash: Option<KeyHash>,
}

/// The unfinished operations on one key.
#[derive(Debug, Default)]
struct KeyState {
    reads: usize,
    invalidations: usize,
    blocked: VecDeque<(u64, Access)>,
}

impl KeyState {
    /// Moves the operations that may start now to `ready`. Returns whether the key still needs tracking.
    fn release(&mut self, untracked_reads: usize, ready: &mut VecDeque<u64>) -> bool {
        while let Some(&(tag, access)) = self.blocked.front() {
            match access {
                Access::Invalidate => self.invalidations += 1,
                _ if self.invalidations > 0 => break,
                Access::Read => self.reads += 1,
                Access::Ttl if self.reads + untracked_reads > 0 => break,
                Access::Ttl => {}
            }
            self.blocked.pop_front();
            ready.push_back(tag);
        }
        self.reads + self.invalidations + self.blocked.len() > 0
    }
}

/// The unfinished operations of one connection. The caller limits their number.
#[derive(Debug, Default)]
pub(super) struct Order {
    keys: HashMap<KeyHash, KeyState>,
    /// The number of reads admitted while no key was tracked, which is the common case. They precede every tracked
    /// operation.
    untracked_reads: usize,
    ready: VecDeque<u64>,
}

impl Order {
    /// Admits the next operation. [`next_ready`](Self::next_ready) returns its `tag` once it may start.
    pub(super) fn admit(
        &mut self,
        tag: u64,
        access: Access,
        hash: impl FnOnce() -> KeyHash,
    ) -> Ticket {
        if access == Access::Read && self.admits_all_reads() {
            self.ready.push_back(tag);
            return self.adopt_read();
        }
        let hash = hash();
        self.update(hash, |key| key.blocked.push_back((tag, access)));
        let hash = Some(hash);
        Ticket { access, hash }
    }

    /// Admits a read that has already started. Requires [`admits_all_reads`](Self::admits_all_reads).
    pub(super) fn adopt_read(&mut self) -> Ticket {
        debug_assert!(self.admits_all_reads());
        self.untracked_reads += 1;
        Ticket {
            access: Access::Read,
            hash: None,
        }
    }

    /// Whether any read may start at once.
    pub(super) fn admits_all_reads(&self) -> bool {
        self.keys.is_empty()
    }

    /// Records that an operation has completed, successfully or not.
    pub(super) fn finish(&mut self, ticket: Ticket) {
        match (ticket.hash, ticket.access) {
            (None, _) => {
                self.untracked_reads -= 1;
                if self.untracked_reads == 0 && !self.keys.is_empty() {
                    self.keys.retain(|_, key| key.release(0, &mut self.ready));
                }
            }
            (Some(hash), Access::Read) => self.update(hash, |key| key.reads -= 1),
            (Some(hash), Access::Invalidate) => self.update(hash, |key| key.invalidations -= 1),
            (Some(_), Access::Ttl) => {}
        }
    }

    /// Returns an operation that must be started now.
    pub(super) fn next_ready(&mut self) -> Option<u64> {
        self.ready.pop_front()
    }

    fn update(&mut self, hash: KeyHash, change: impl FnOnce(&mut KeyState)) {
        let key = self.keys.entry(hash).or_default();
        change(key);
        if !key.release(self.untracked_reads, &mut self.ready) {
            self.keys.remove(&hash);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    enum State {
        Blocked,
        Running,
        Finished,
    }

    struct Operation {
        key: u64,
        access: Access,
        ticket: Ticket,
        state: State,
    }

    /// Whether the rules make the operation at `index` wait.
    fn must_wait(operations: &[Operation], index: usize) -> bool {
        let later = &operations[index];
        let mut same_key = operations[..index]
            .iter()
            .filter(|other| other.key == later.key);
        same_key.any(|earlier| match (earlier.state, earlier.access) {
            (State::Blocked, _) => true,
            (State::Running, Access::Invalidate) => later.access != Access::Invalidate,
            (State::Running, Access::Read) => later.access == Access::Ttl,
            _ => false,
        })
    }

    #[test]
    fn operations_wait_exactly_as_the_rules_demand_and_all_finish() {
        let accesses = [Access::Read, Access::Read, Access::Ttl, Access::Invalidate];
        for seed in 0..500 {
            let mut random = fastrand::Rng::with_seed(seed);
            let (mut order, mut operations) = (Order::default(), Vec::<Operation>::new());
            loop {
                let is_running = |index: &usize| operations[*index].state == State::Running;
                let running: Vec<_> = (0..operations.len()).filter(is_running).collect();
                if operations.len() < 40 && (running.is_empty() || random.bool()) {
                    let (key, access) = (random.u64(..3), random.choice(accesses).unwrap());
                    operations.push(Operation {
                        key,
                        access,
                        ticket: order.admit(operations.len() as u64, access, || KeyHash(key)),
                        state: State::Blocked,
                    });
                } else if let Some(index) = random.choice(running) {
                    operations[index].state = State::Finished;
                    order.finish(operations[index].ticket);
                } else {
                    break;
                }
                while let Some(tag) = order.next_ready() {
                    let index = tag as usize;
                    assert!(!must_wait(&operations, index), "seed {seed}");
                    assert_eq!(operations[index].state, State::Blocked, "seed {seed}");
                    operations[index].state = State::Running;
                }
                // Only a TTL query may wait longer than the rules require, for untracked reads of other keys.
                for (index, operation) in operations.iter().enumerate() {
                    let waits = operation.state == State::Blocked;
                    let may_wait = operation.access == Access::Ttl || must_wait(&operations, index);
                    assert!(!waits || may_wait, "seed {seed}");
                }
            }
            let is_finished = |operation: &Operation| operation.state == State::Finished;
            assert!(operations.iter().all(is_finished), "seed {seed}");
            assert!(order.keys.is_empty(), "seed {seed}");
        }
    }
}
