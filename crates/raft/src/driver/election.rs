//! Seeded election timeouts. raft-rs uses the thread-local RNG, which would make runs irreproducible.

use raft::{Raft, StateRole, Storage};

/// A node's randomized election timeout.
pub(super) struct Election {
    rng: fastrand::Rng,
    /// The minimum timeout.
    min_ticks: usize,
    ticks: usize,
    /// Term, role and leader when the timeout was drawn. It is redrawn when any of them changes.
    drawn_for: Option<(u64, StateRole, u64)>,
}

impl Election {
    /// Creates a generator of timeouts of at least `min_ticks` ticks.
    pub(super) fn new(seed: u64, min_ticks: usize) -> Self {
        Self {
            rng: fastrand::Rng::with_seed(seed),
            min_ticks,
            ticks: min_ticks,
            drawn_for: None,
        }
    }

    /// Overrides any timeout that raft-rs has drawn. Must be called after every step.
    pub(super) fn pin<S: Storage>(&mut self, raft: &mut Raft<S>) {
        let current = (raft.term, raft.state, raft.leader_id);
        if self.drawn_for != Some(current) {
            self.drawn_for = Some(current);
            self.draw();
        }
        raft.set_randomized_election_timeout(self.ticks);
    }

    /// Must be called after every tick. Redraws after a failed campaign, because two nodes with equal timeouts could
    /// otherwise split the vote indefinitely.
    pub(super) fn ticked<S: Storage>(&mut self, raft: &Raft<S>) {
        if raft.election_elapsed == 0 && raft.state != StateRole::Leader {
            self.draw();
        }
    }

    fn draw(&mut self) {
        self.ticks = self.rng.usize(self.min_ticks..2 * self.min_ticks);
    }
}
