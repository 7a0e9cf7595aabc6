//! Distinguishes unsupported group definitions from transient database failures. Pure.

use crate::error::{PgError, is_invalid};

/// Why a group cannot be followed now.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FollowError {
    /// The definition or the database must change first. The text has the remedy.
    #[error("{0}")]
    Unsupported(String),
    /// A lock, a timeout, concurrent DDL or a lost connection.
    #[error("{0}")]
    Transient(String),
}

impl From<Rejection> for FollowError {
    fn from(rejection: Rejection) -> Self {
        match rejection {
            Rejection::Invalid(errors) => Self::Unsupported(errors.join(" | ")),
            Rejection::Failed(error) => Self::Transient(error.message),
        }
    }
}

impl From<PgError> for FollowError {
    fn from(error: PgError) -> Self {
        Rejection::from(error).into()
    }
}

/// Why a group's analysis did not succeed.
pub(crate) enum Rejection {
    /// The errors in the group's definition.
    Invalid(Vec<String>),
    /// The database is unavailable, or a table is locked.
    Failed(PgError),
}

impl From<PgError> for Rejection {
    fn from(error: PgError) -> Self {
        if is_invalid(&error) {
            Self::Invalid(vec![error.message])
        } else {
            Self::Failed(error)
        }
    }
}
