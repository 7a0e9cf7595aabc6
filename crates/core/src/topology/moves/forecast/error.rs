//! The error for a membership change that cannot be forecast.

use crate::topology::model::member::MAX_WEIGHT;

/// The reason why a change is impossible.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ForecastError {
    /// No member has the name.
    #[error("member {name:?} does not exist: the members are {known}")]
    Unknown {
        /// The name.
        name: String,
        /// The existing member names.
        known: String,
    },
    /// The new member's name is already in use.
    #[error("{0:?} is already a member")]
    Taken(String),
    /// The weight is out of range.
    #[error("weight must be an integer from 1 to {MAX_WEIGHT}, got {0}")]
    Weight(u32),
    /// No eligible owner would remain.
    #[error("no member would remain up")]
    Nobody,
}
