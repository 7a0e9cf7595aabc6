//! Operators that set the times of leases, both ways, in either simulator.

use gcache::topology::commands::{COMMAND_VERSION, Command, SetTiming};
use gcache::topology::model::timing::{DOWN_MIN_MS, least_down_ms};
use gcache::topology::state::State;

use crate::connections;
use crate::dice::Dice;
use crate::lapses::Lapse;
use crate::world::World;

/// In one of so many runs with leases operators set the times.
const ONE_RUN_OF: u64 = 3;

/// How often, in a thousand, a client that proposes something sets the times.
const CHANCE: u32 = 100;

/// Leases that are short, and leases that are long.
const SHORT_MS: std::ops::Range<u64> = 1_000..1_600;
const LONG_MS: std::ops::Range<u64> = 3_000..5_500;

/// By how much a down time exceeds the shortest that is safe, at most.
const SPARE_MS: u64 = 600;

/// The command that sets times which may be set: short ones or long ones.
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
    /// Whether operators set the times in this run.
    fn are_times_set(&self) -> bool {
        let is_plain = self.wild.is_none() && self.rollout.is_none();
        let is_one = self.number_of_run().is_multiple_of(ONE_RUN_OF);
        self.lapse == Some(Lapse::LoweredAtOnce) || (self.has_leases && is_plain && is_one)
    }

    /// Sets the times, now and then.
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
