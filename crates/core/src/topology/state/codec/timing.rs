//! Protobuf encoding of the lease timing. Pure.
//!
//! The default timing is omitted, which preserves the encoding of version 2 states.

use super::error::{DecodeError, bad_field};
use super::pb;
use crate::topology::model::timing::{Timing, mistakes};
use crate::topology::state::State;
use gcache_types::ids::Epoch;

pub(super) fn to_wire(timing: &Timing) -> Option<pb::Timing> {
    let is_set = *timing != Timing::default();
    is_set.then(|| pb::Timing {
        lease_ms: timing.lease_ms,
        down_ms: timing.down_ms,
        lowers_to_ms: timing.lowers_to.unwrap_or_default(),
        since: timing.since.0,
    })
}

pub(super) fn from_wire(wire: Option<pb::Timing>) -> Timing {
    let timing = |wire: pb::Timing| Timing {
        lease_ms: wire.lease_ms,
        down_ms: wire.down_ms,
        lowers_to: (wire.lowers_to_ms > 0).then_some(wire.lowers_to_ms),
        since: Epoch(wire.since),
    };
    wire.map(timing).unwrap_or_default()
}

/// Checks the invariants of the lease timing.
pub(super) fn check(state: &State) -> Result<(), DecodeError> {
    let timing = state.timing;
    if timing == Timing::default() {
        return Ok(());
    }
    let is_lower = timing.wanted_down_ms() < timing.down_ms || timing.lowers_to.is_none();
    let is_valid_down_timeout = |down_ms| mistakes(timing.lease_ms, down_ms).is_empty();
    let is_valid = (1..=state.epoch.0).contains(&timing.since.0)
        && is_lower
        && is_valid_down_timeout(timing.down_ms)
        && is_valid_down_timeout(timing.wanted_down_ms());
    if is_valid {
        Ok(())
    } else {
        Err(bad_field("timing"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topology::commands::{Command, SetTiming};
    use crate::topology::fixtures::cluster;

    fn state() -> State {
        let mut state = cluster(1);
        state.version = 3;
        state.timing = Timing {
            lease_ms: 1_000,
            down_ms: 9_000,
            lowers_to: Some(2_000),
            since: Epoch(1),
        };
        state
    }

    #[test]
    fn a_state_keeps_its_timing() {
        let state = state();
        assert_eq!(State::decode(&state.encode()), Ok(state.clone()));
        let lowered = State {
            timing: state.timing.lowered(),
            ..state
        };
        assert_eq!(State::decode(&lowered.encode()), Ok(lowered.clone()));
    }

    #[test]
    fn a_state_without_timing_keeps_its_earlier_encoding() {
        let state = cluster(1);
        assert_eq!(to_wire(&state.timing()), None);
        assert_eq!(State::decode(&state.encode()), Ok(state));
    }

    #[test]
    fn unreachable_timing_is_malformed() {
        type Corruption = (&'static str, fn(&mut State));
        let corrupt: [Corruption; 7] = [
            ("an old version", |state| state.version = 2),
            ("set in epoch 0", |state| state.timing.since = Epoch(0)),
            ("set in a future epoch", |state| {
                state.timing.since = Epoch(state.epoch.0 + 1);
            }),
            ("too short", |state| state.timing.lease_ms = 1),
            ("down timeout too short", |state| {
                state.timing.lease_ms = 8_900
            }),
            ("pending down timeout too short", |state| {
                state.timing.lease_ms = 2_000
            }),
            ("pending down timeout is longer", |state| {
                state.timing.lowers_to = Some(9_001)
            }),
        ];
        for (description, corrupt) in corrupt {
            let mut state = state();
            corrupt(&mut state);
            assert!(State::decode(&state.encode()).is_err(), "{description}");
        }
    }

    #[test]
    fn the_commands_are_of_version_3_and_keep_their_fields() {
        let set = Command::SetTiming(SetTiming {
            expected: Epoch(7),
            lease_ms: 5_000,
            down_ms: 6_000,
        });
        for command in [set, Command::LowerDown(Epoch(7))] {
            assert_eq!(command.version(), 3);
            assert_eq!(Command::decode(&command.encode()), Ok(command));
        }
    }
}
