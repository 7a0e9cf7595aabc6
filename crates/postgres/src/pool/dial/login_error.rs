//! Error messages for failed logins, and suppression of their logging.

use std::error::Error as _;
use std::io;
use std::time::Duration;

use tokio_postgres::Error;
use tokio_postgres::error::SqlState;

use crate::error::{ConnectError, unavailable};
use crate::pool::tls::explain;

const NO_PASSWORD: &str = "password missing; set GCACHE__ORIGIN__PASSWORD or PGPASSWORD, add a line to ~/.pgpass, \
    or run the command in a terminal, where it asks for the password";

/// The driver's message for that.
const PASSWORD_MISSING: &str = "password missing";

const NO_CHANNEL_BINDING: &str = "channel_binding=require is not met; it needs TLS, the method scram-sha-256 in \
    pg_hba.conf, and a server certificate that is signed with RSA PKCS #1, or with ECDSA and SHA-256 or SHA-384";

const NO_METHOD: &str = "the server asks for an authentication method that gcache lacks, such as GSSAPI or OAuth; \
    allow scram-sha-256 or cert for this user in pg_hba.conf";

tokio::task_local! {
    /// Set within [`unlogged`].
    static UNLOGGED: ();
}

pub(super) fn timeout_error(limit: Duration) -> ConnectError {
    let message = format!("PostgreSQL login timed out after {limit:?} (origin.connect_timeout)");
    unavailable(message).into()
}

/// Runs `connect` without logging a failed login, for a command that prints the error itself.
pub(crate) fn unlogged<F: Future>(connect: F) -> impl Future<Output = F::Output> {
    UNLOGGED.scope((), connect)
}

pub(super) fn is_logged() -> bool {
    UNLOGGED.try_with(|()| ()).is_err()
}

/// A failure to connect to one server or to authenticate.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LoginError {
    /// The kind is `InvalidData` if TLS was refused, and otherwise the network's.
    #[error(transparent)]
    Transport(#[from] io::Error),
    #[error(transparent)]
    Driver(#[from] Error),
}

impl LoginError {
    /// Whether no line of `pg_hba.conf` admits the connection. The file's name is in every translation of the message.
    pub(super) fn is_rejected_by_hba(&self) -> bool {
        let Self::Driver(error) = self else {
            return false;
        };
        error.as_db_error().is_some_and(|error| {
            *error.code() == SqlState::INVALID_AUTHORIZATION_SPECIFICATION
                && error.message().contains("pg_hba.conf")
        })
    }

    /// Whether the server has asked for a password, and there is none.
    pub(crate) fn is_password_missing(&self) -> bool {
        matches!(self, Self::Driver(error) if error.source().is_some_and(|it| it.to_string() == PASSWORD_MISSING))
    }

    /// Returns the cause and the remedy, if the client's settings do not fit the server.
    pub(crate) fn advice(&self) -> Option<String> {
        let cause = match self {
            Self::Transport(error) => {
                let is_refused = error.kind() == io::ErrorKind::InvalidData;
                return explain(error).or_else(|| is_refused.then(|| error.to_string()));
            }
            Self::Driver(error) => error.source()?,
        };
        // The driver has no error kinds for these.
        match cause.to_string().as_str() {
            PASSWORD_MISSING => Some(NO_PASSWORD.to_owned()),
            "server did not use channel binding" => Some(NO_CHANNEL_BINDING.to_owned()),
            "unsupported authentication method" | "unsupported SASL mechanism" => {
                Some(NO_METHOD.to_owned())
            }
            _ => explain(cause.downcast_ref()?),
        }
    }

    pub(super) fn classify(&self) -> ConnectError {
        match (self.advice(), self) {
            (Some(advice), _) => {
                ConnectError::misconfigured(format!("cannot connect to PostgreSQL: {advice}"))
            }
            (None, Self::Transport(error)) => {
                unavailable(format!("cannot connect to PostgreSQL: {error}")).into()
            }
            (None, Self::Driver(error)) => ConnectError::from_driver(error),
        }
    }
}
