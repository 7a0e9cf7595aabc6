//! Error messages for failed logins, and suppression of their logging.

use std::error::Error as _;
use std::time::Duration;

use tokio_postgres::Error;

use crate::origin::postgres::error::{ConnectError, unavailable};

const NO_PASSWORD: &str = "password missing; set GCACHE__ORIGIN__PASSWORD, \
    or put it in the URL as postgres://USER:PASSWORD@HOST/DATABASE";

tokio::task_local! {
    /// Set within [`unlogged`].
    static UNLOGGED: ();
}

pub(super) fn timeout_error(limit: Duration) -> ConnectError {
    let message = format!("PostgreSQL login timed out after {limit:?} (origin.connect_timeout)");
    unavailable(message).into()
}

/// Runs `connect` without logging a failed login, for a command that prints the error itself.
pub(in crate::origin::postgres) fn unlogged<F: Future>(
    connect: F,
) -> impl Future<Output = F::Output> {
    UNLOGGED.scope((), connect)
}

pub(super) fn is_logged() -> bool {
    UNLOGGED.try_with(|()| ()).is_err()
}

/// Returns advice on supplying a password, if the server required one and none is configured.
pub(in crate::origin::postgres) fn password_advice(error: &Error) -> Option<&'static str> {
    // The driver has no error kind for this.
    (error.source()?.to_string() == "password missing").then_some(NO_PASSWORD)
}

/// Classifies an error of the startup handshake.
pub(super) fn classify(error: &Error) -> ConnectError {
    match password_advice(error) {
        Some(advice) => {
            ConnectError::misconfigured(format!("cannot connect to PostgreSQL: {advice}"))
        }
        None => ConnectError::from_driver(error),
    }
}
