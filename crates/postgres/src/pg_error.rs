//! The error type inside the PostgreSQL origin. Pure.

use tokio_postgres::error::SqlState;

use crate::finding::Finding;
use gcache_core::cache::{LoadError, LoadErrorKind};

/// A [`LoadError`] that keeps its cause, so that no decision depends on the wording of a message.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct PgError {
    /// The class that the failure has as a [`LoadError`].
    pub kind: LoadErrorKind,
    /// The text that the error displays.
    pub message: String,
    /// The underlying condition, for callers that handle some specially.
    pub cause: Cause,
}

/// The causes that callers distinguish.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// A statement gave up waiting for a lock.
    LockTimeout,
    /// The server has no free connection slot.
    TooManyConnections,
    PermissionDenied,
    /// Any other error response from PostgreSQL.
    OtherResponse,
    /// The login detected a connection pooler.
    Pooler,
    /// The login reached a different database from the cluster's.
    OtherDatabase,
    /// The session has different settings from those that a statement group publishes.
    OtherSettings,
    /// A network failure, or a failed check in gcache itself.
    Other,
}

impl Cause {
    pub(crate) fn from_code(code: Option<&SqlState>) -> Self {
        match code {
            Some(&SqlState::LOCK_NOT_AVAILABLE) => Self::LockTimeout,
            Some(&SqlState::TOO_MANY_CONNECTIONS) => Self::TooManyConnections,
            Some(&SqlState::INSUFFICIENT_PRIVILEGE) => Self::PermissionDenied,
            Some(_) => Self::OtherResponse,
            None => Self::Other,
        }
    }

    /// Whether PostgreSQL itself reported the error.
    pub(crate) fn is_response(self) -> bool {
        !matches!(
            self,
            Self::Pooler | Self::OtherDatabase | Self::OtherSettings | Self::Other
        )
    }
}

impl PgError {
    /// Truncates the message as [`LoadError::new`] does.
    pub fn new(kind: LoadErrorKind, message: impl Into<String>) -> Self {
        LoadError::new(kind, message).into()
    }

    /// Reports an error in the group as a finding, and returns a failure of the database unchanged.
    pub(crate) fn into_findings(self) -> Result<Vec<Finding>, Self> {
        Finding::from_check(Err(self.clone().into())).map_err(|_| self)
    }

    pub(crate) fn caused_by(self, cause: Cause) -> Self {
        Self { cause, ..self }
    }
}

impl From<LoadError> for PgError {
    fn from(LoadError { kind, message }: LoadError) -> Self {
        Self {
            kind,
            message,
            cause: Cause::Other,
        }
    }
}

impl From<PgError> for LoadError {
    fn from(PgError { kind, message, .. }: PgError) -> Self {
        Self { kind, message }
    }
}

#[cfg(test)]
mod tests {
    use crate::error::{ConnectError, blocked, is_lock_timeout, unavailable};

    #[test]
    fn the_message_does_not_decide_the_cause() {
        let mut locked = blocked("scores");
        assert!(!is_lock_timeout(&unavailable(locked.message.clone())));
        locked.message = "reworded".into();
        assert!(is_lock_timeout(&locked));

        let lookalike = |message: &str| ConnectError::from(unavailable(message));
        assert!(!lookalike("unknown host (53300)").is_server_limit());
        assert!(ConnectError::pooled().is_pooled());
        assert!(!lookalike(&ConnectError::pooled().error.message).is_pooled());
    }
}
