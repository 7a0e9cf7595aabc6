//! Decoding errors for commands and states.

use std::fmt;

use thiserror::Error;

/// A failure to decode a command or state. The data must not be skipped, because other nodes may be able to decode it.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum DecodeError {
    /// The data is invalid or corrupt.
    #[error("malformed data: {0}")]
    Malformed(String),
    /// The data was written by a newer version, so this executable must be upgraded.
    #[error("version {found} is in use, but this executable supports versions up to {known}")]
    UnknownVersion {
        /// The version of the data.
        found: u32,
        /// The highest version that this executable supports.
        known: u32,
    },
}

pub(super) fn malformed(reason: impl fmt::Display) -> DecodeError {
    DecodeError::Malformed(reason.to_string())
}

/// The error for a field that is missing or out of range.
pub(super) fn bad_field(field: &str) -> DecodeError {
    malformed(format_args!("{field} is missing or out of range"))
}
