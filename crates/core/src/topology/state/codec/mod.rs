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
mod version;

use bytes::Bytes;
use prost::Message;

pub use self::error::DecodeError;
use self::error::malformed;
#[cfg(feature = "simulation")]
pub use self::version::as_version;
use crate::topology::commands::Command;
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
        version::check(envelope.version)?;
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
        version::check(wire.version)?;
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

#[cfg(test)]
mod tests;
