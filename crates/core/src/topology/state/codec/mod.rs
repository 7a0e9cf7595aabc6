//! Canonical binary encoding of commands and states. Pure.
//!
//! Each value has exactly one encoding, and non-canonical input is rejected as malformed. An unknown field is therefore
//! an error instead of being dropped, and all nodes that decode the same bytes get the same value.

mod changes;
mod command;
mod databases;
mod error;
mod group;
mod identity;
mod member;
mod pb;
mod state;
mod statements;
mod table;
mod timing;

use bytes::Bytes;
use prost::Message;

pub use self::error::DecodeError;
use self::error::malformed;
use crate::topology::commands::{COMMAND_VERSION, Command};
use crate::topology::state::State;

/// Checks that a decoded value re-encodes to the original bytes.
fn check_canonical(original: &[u8], reencoded: &[u8]) -> Result<(), DecodeError> {
    if original == reencoded {
        Ok(())
    } else {
        Err(malformed(
            "the encoding contains fields unknown to this executable",
        ))
    }
}

/// Decodes all of `wires`, or returns the first error.
fn decode_all<W, T>(
    wires: Vec<W>,
    decode: impl Fn(W) -> Result<T, DecodeError>,
) -> Result<Vec<T>, DecodeError> {
    wires.into_iter().map(decode).collect()
}

impl Command {
    /// Encodes the command for a Raft log entry.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        command::to_wire(self).encode_to_vec().into()
    }

    /// Decodes the command in a Raft log entry.
    ///
    /// # Errors
    /// Fails if the entry is malformed or has a newer version. The node must then stop, because skipping an entry that
    /// other nodes apply would make its state diverge.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let envelope = pb::CommandEnvelope::decode(bytes).map_err(malformed)?;
        check_version(envelope.version)?;
        let command = command::from_wire(envelope)?;
        check_canonical(bytes, &command.encode())?;
        Ok(command)
    }
}

impl State {
    /// Encodes the state for a snapshot.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        state::to_wire(self).encode_to_vec().into()
    }

    /// Decodes the state in a snapshot.
    ///
    /// # Errors
    /// Fails if the data is malformed or has a newer version.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let wire = pb::State::decode(bytes).map_err(malformed)?;
        check_version(wire.version)?;
        let state = state::from_wire(wire)?;
        // Validate first, because only a consistent state can be encoded.
        state::check(&state)?;
        check_canonical(bytes, &state.encode())?;
        Ok(state)
    }

    /// A digest of the whole state. It differs if the states of two nodes have diverged.
    #[must_use]
    pub fn hash(&self) -> u64 {
        xxhash_rust::xxh3::xxh3_64(&self.encode())
    }
}

/// Checks that this executable supports a version.
fn check_version(found: u32) -> Result<(), DecodeError> {
    let known = supported_version();
    if found == 0 {
        return Err(malformed("the version is missing"));
    }
    if found > known {
        return Err(DecodeError::UnknownVersion { found, known });
    }
    Ok(())
}

#[cfg(not(feature = "simulation"))]
fn supported_version() -> u32 {
    COMMAND_VERSION
}

#[cfg(feature = "simulation")]
pub use self::simulation::as_version;
#[cfg(feature = "simulation")]
use self::simulation::supported_version;

/// Simulates nodes of different versions in one process.
#[cfg(feature = "simulation")]
mod simulation {
    use std::cell::Cell;

    use super::COMMAND_VERSION;

    thread_local! {
        static SUPPORTED_VERSION: Cell<u32> = const { Cell::new(COMMAND_VERSION) };
    }

    pub(super) fn supported_version() -> u32 {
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

#[cfg(test)]
mod tests;
