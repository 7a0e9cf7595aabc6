//! Version checks for encoded commands and states. Pure.

use super::DecodeError;
use super::error::malformed;
use crate::topology::commands::COMMAND_VERSION;

/// Checks that this executable supports a version.
pub(super) fn check(found: u32) -> Result<(), DecodeError> {
    let known = known();
    if found == 0 {
        return Err(malformed("the version is missing"));
    }
    if found > known {
        return Err(DecodeError::UnknownVersion { found, known });
    }
    Ok(())
}

#[cfg(not(feature = "simulation"))]
fn known() -> u32 {
    COMMAND_VERSION
}

#[cfg(feature = "simulation")]
pub use self::simulation::as_version;
#[cfg(feature = "simulation")]
use self::simulation::known;

/// Simulates nodes of different versions in one process.
#[cfg(feature = "simulation")]
mod simulation {
    use std::cell::Cell;

    use super::COMMAND_VERSION;

    thread_local! {
        static SUPPORTED_VERSION: Cell<u32> = const { Cell::new(COMMAND_VERSION) };
    }

    pub(super) fn known() -> u32 {
        SUPPORTED_VERSION.get()
    }

    /// Calls `run` with the supported version capped at `version`. Calls must not be nested.
    pub fn as_version<T>(version: u32, run: impl FnOnce() -> T) -> T {
        SUPPORTED_VERSION.set(version.min(COMMAND_VERSION));
        let result = run();
        SUPPORTED_VERSION.set(COMMAND_VERSION);
        result
    }
}
