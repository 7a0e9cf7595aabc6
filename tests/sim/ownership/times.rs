//! Operators raise and lower the lease timing while other faults occur.

use std::sync::Arc;

use gcache_core::topology::model::timing::{DOWN_MS, Timing};
use gcache_core::topology::state::State;

use super::slips::Slip;
use super::world::{FRONTENDS, World};
use crate::queue::{MILLISECOND, Micros, SECOND};
use crate::times;

/// Operators change the timing in one in this many histories.
const ONE_HISTORY_OF: u64 = 4;

/// The extra length of such a history, because a lower down timeout takes effect only after a wait.
pub(super) const LONGER: Micros = 6 * SECOND;

/// The probability, per mille, that the timing changes along with a fault.
const CHANCE: u32 = 150;

/// The probability, per mille, that a member is isolated and a frontend's view goes stale when the timing is lowered.
/// The longest leases are still valid then.
const CUT_OFF: u32 = 600;

/// The duration of that isolation: long enough for a failover.
const CUT_OFF_MS: std::ops::Range<u64> = 3_000..6_000;

/// Whether operators change the timing in this seed's history. With an injected bug, only if the bug needs it.
pub(super) fn are_set(seed: u64, slip: Option<Slip>) -> bool {
    slip.map_or(seed.is_multiple_of(ONE_HISTORY_OF), Slip::is_about_times)
}

impl World {
    /// Occasionally changes the timing.
    pub(super) fn change_times(&mut self) {
        if !self.are_times_set || !self.dice.chance(CHANCE) {
            return;
        }
        let state = Arc::clone(self.latest());
        let command = times::command(&mut self.dice, &state);
        let before = self.latest().timing();
        if self.commit(&command).is_err() {
            return;
        }
        let after = self.latest().timing();
        self.seen.raised += u64::from(after.lease_ms > before.lease_ms);
        if after.lowers_to.is_some() {
            self.seen.pending += 1;
            self.cut_one_off();
        }
        if self.slip == Some(Slip::LeaseRaisedAlone) {
            self.force_times(Timing {
                down_ms: before.down_ms,
                lowers_to: None,
                ..after
            });
        }
    }

    /// Occasionally isolates a member while a frontend keeps sending requests to it.
    fn cut_one_off(&mut self) {
        if !self.dice.chance(CUT_OFF) {
            return;
        }
        let ids: Vec<u64> = self.members.keys().copied().collect();
        let one = self.dice.pick(&ids).expect("there are members");
        let after = self.dice.within(CUT_OFF_MS) * MILLISECOND;
        let links: Vec<_> = ids.iter().flat_map(|id| [(one, *id), (*id, one)]).collect();
        self.cut_for(&links, after);
        let until = self.now() + after;
        self.stuck_until.insert(one % FRONTENDS, until);
    }

    /// Forces a timing into the latest state that no command could produce.
    fn force_times(&mut self, timing: Timing) {
        let (latest, _) = self.log.last_mut().expect("the log is not empty");
        Arc::make_mut(latest).force_timing(timing);
    }

    /// The state as the leader sees it.
    pub(super) fn seen_by_leader(&self) -> Arc<State> {
        let state = Arc::clone(self.latest());
        if self.slip != Some(Slip::DownByTheDefault) {
            return state;
        }
        let mut state = State::clone(&state);
        state.force_timing(Timing {
            down_ms: DOWN_MS,
            ..state.timing()
        });
        Arc::new(state)
    }
}
