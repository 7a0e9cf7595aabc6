//! Errors of the connections that follow changes, classified by how the caller can recover.

use std::time::Duration;

use tokio::time::timeout;

use crate::error::{ConnectError, statement_error};
use gcache_core::changes::pgoutput::DecodeError;

/// A failure with a message for the operator.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct ChangeError {
    /// Determines how the caller recovers.
    pub kind: ChangeErrorKind,
    /// The text for the operator.
    pub message: String,
}

/// The class of a failure, which determines how the caller recovers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangeErrorKind {
    /// An operator must change a setting or a privilege, which the message names.
    Prerequisite,
    /// The server does not allow slot copies, so the cluster runs without a spare.
    CopyRefused,
    /// The slot no longer exists, or the server has invalidated it.
    SlotMissing,
    /// Open write transactions delayed the creation of a slot. A later attempt can succeed.
    Blocked,
    /// The WAL cannot be decoded. Every copy of the slot fails at the same position, so only a new slot helps.
    Unreadable,
    /// The server cannot be reached, or has failed the request. A new connection can succeed.
    Unavailable,
}

impl ChangeErrorKind {
    /// Creates an error of this kind that displays `message`.
    pub fn with(self, message: impl Into<String>) -> ChangeError {
        ChangeError {
            kind: self,
            message: message.into(),
        }
    }
}

impl ChangeError {
    pub(crate) fn from_login(failure: &ConnectError) -> Self {
        let message = &failure.error.message;
        if failure.is_pooled() {
            return Self::pooled();
        }
        // On another database, the reader must hand over as if the server were unreachable.
        if failure.is_rejected && !failure.is_full && !failure.is_other_database() {
            return ChangeErrorKind::Prerequisite.with(message.clone());
        }
        if failure.is_full && !failure.is_server_limit() {
            let remedy = "if this lasts, raise origin.connections with gcache settings set";
            return ChangeErrorKind::Unavailable.with(format!("{message}; {remedy}"));
        }
        ChangeErrorKind::Unavailable.with(message.clone())
    }

    /// Returns the error for a connection that passes through a pooler.
    pub fn pooled() -> Self {
        ChangeErrorKind::Prerequisite.with(
            "follow cannot use a connection pooler; set changes.url to the address of the primary itself",
        )
    }

    pub(crate) fn from_statement(error: &tokio_postgres::Error) -> Self {
        let message = statement_error(error).message;
        if error.code() == Some(&tokio_postgres::error::SqlState::INSUFFICIENT_PRIVILEGE) {
            let remedy = "GRANT the role EXECUTE on that function, or SELECT on that view";
            return ChangeErrorKind::Prerequisite.with(format!("{message}; {remedy}"));
        }
        ChangeErrorKind::Unavailable.with(message)
    }

    pub(super) fn from_io(error: &std::io::Error) -> Self {
        ChangeErrorKind::Unavailable.with(format!("the replication connection was lost: {error}"))
    }

    pub(super) fn unexpected_result(request: &str) -> Self {
        let message = format!("PostgreSQL returned an unexpected result for {request}");
        ChangeErrorKind::Unavailable.with(message)
    }
}

impl From<DecodeError> for ChangeError {
    fn from(error: DecodeError) -> Self {
        let kind = match &error {
            DecodeError::Server { code, .. } => match code.as_str() {
                // The slot is invalidated, or its WAL is removed.
                "55000" | "58P01" => ChangeErrorKind::SlotMissing,
                // Connection, transaction rollback, resources, locks and operator intervention.
                code if matches!(code.get(..2), Some("08" | "40" | "53" | "55" | "57")) => {
                    ChangeErrorKind::Unavailable
                }
                _ => ChangeErrorKind::Unreadable,
            },
            DecodeError::Ended | DecodeError::TooManyRelations => ChangeErrorKind::Unavailable,
            DecodeError::Malformed(_) | DecodeError::UnknownMessage(_) => {
                ChangeErrorKind::Unreadable
            }
        };
        kind.with(error.to_string())
    }
}

/// Runs `request` with a timeout. `name` identifies the request in the error message.
pub(crate) async fn with_timeout<T>(
    limit: Duration,
    name: &str,
    request: impl Future<Output = T>,
) -> Result<T, ChangeError> {
    timeout(limit, request).await.map_err(|_| {
        let message = format!("PostgreSQL did not respond to {name} within {limit:?}");
        ChangeErrorKind::Unavailable.with(message)
    })
}
