//! Operators that raise and lower the lease timing, in either simulator.

use gcache_core::topology::commands::{COMMAND_VERSION, Command, SetTiming};
use gcache_core::topology::model::timing::{DOWN_MIN_MS, least_down_ms};
use gcache_core::topology::state::State;

use crate::connections;
use crate::dice::Dice;
use crate::lapses::Lapse;
use crate::world::World;

/// Operators change the timing in one in this many runs with leases.
const ONE_RUN_OF: u64 = 3;

/// The probability, per mille, that a client's proposal changes the timing.
const CHANCE: u32 = 100;

/// The ranges of short and long lease durations.
const SHORT_MS: std::ops::Range<u64> = 1_000..1_600;
const LONG_MS: std::ops::Range<u64> = 3_000..5_500;

/// The maximum by which a down timeout exceeds the shortest safe one.
const SPARE_MS: u64 = 600;

/// A command that sets a valid timing, short or long.
pub(crate) fn command(dice: &mut Dice, state: &State) -> Command {
    let lease_ms = if dice.chance(500) {
        dice.within(SHORT_MS)
    } else {
        dice.within(LONG_MS)
    };
    let down_ms = least_down_ms(lease_ms) + dice.within(0..SPARE_MS);
    Command::SetTiming(SetTiming {
        expected: state.timing().since,
        lease_ms,
        down_ms: down_ms.max(DOWN_MIN_MS),
    })
}

impl World {
    /// Whether operators change the timing in this run.
    fn are_times_set(&self) -> bool {
        let is_plain = self.wild.is_none() && self.rollout.is_none();
        let is_one = self.number_of_run().is_multiple_of(ONE_RUN_OF);
        self.lapse == Some(Lapse::LoweredAtOnce) || (self.has_leases && is_plain && is_one)
    }

    /// Occasionally returns a command that sets the timing or the connection budget.
    pub(crate) fn times_command(&mut self, state: &State) -> Option<Command> {
        let may_be = self.are_times_set() && state.version() >= COMMAND_VERSION;
        let is_time = may_be && self.dice.chance(CHANCE);
        is_time.then(|| {
            if self.dice.chance(300) {
                connections::command(&mut self.dice, state)
            } else {
                command(&mut self.dice, state)
            }
        })
    }
}
