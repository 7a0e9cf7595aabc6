//! Why a client gets no session, and the error that tells it.

use std::io;
use std::time::Duration;

use tokio::io::AsyncWriteExt;
use tokio::time::timeout;

use super::client::Client;
use crate::protocol::wire;

/// With this error, libpq and other drivers try the next host of their connection string.
pub(super) const CANNOT_CONNECT_NOW: &str = "57P03";
pub(super) const PROTOCOL_VIOLATION: &str = "08P01";
pub(super) const TOO_MANY_CONNECTIONS: &str = "53300";
pub(super) const INVALID_AUTHORIZATION: &str = "28000";

pub(super) const LOGIN_TIMED_OUT: &str =
    "gcache proxy cannot connect to PostgreSQL: the login has timed out";

const NEEDS_PASSWORD: &str = "gcache proxy relays a login without a password only for root and for its own \
    user, because PostgreSQL has identified only the proxy; require a password in pg_hba.conf";

const SEND_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) enum Failure {
    /// The SQLSTATE and the message for the client.
    Refused(&'static str, String),
    /// The body of the server's `ErrorResponse`.
    Server(Vec<u8>),
    Client(io::Error),
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        Self::Client(error)
    }
}

impl Failure {
    pub(super) fn refused(code: &'static str, message: impl Into<String>) -> Self {
        Self::Refused(code, message.into())
    }

    pub(super) fn cannot_connect(reason: impl std::fmt::Display) -> Self {
        let message = format!("gcache proxy cannot connect to PostgreSQL: {reason}");
        Self::Refused(CANNOT_CONNECT_NOW, message)
    }

    pub(super) fn timed_out() -> Self {
        Self::refused(CANNOT_CONNECT_NOW, LOGIN_TIMED_OUT)
    }

    pub(super) fn shutting_down() -> Self {
        Self::refused(CANNOT_CONNECT_NOW, "gcache proxy is shutting down")
    }

    pub(super) fn needs_password() -> Self {
        Self::refused(INVALID_AUTHORIZATION, NEEDS_PASSWORD)
    }

    pub(super) async fn report(self, client: &mut Client) {
        let (mut error, stream) = (Vec::new(), client.stream());
        match self {
            Self::Client(error) => {
                return tracing::debug!(%error, "a connection has ended before its session");
            }
            Self::Server(body) => wire::write(&mut error, b'E', &[&body]),
            Self::Refused(code, message) => wire::write_error(&mut error, "FATAL", code, &message),
        }
        let send = async {
            stream.write_all(&error).await?;
            stream.shutdown().await
        };
        let _is_gone = timeout(SEND_TIMEOUT, send).await;
    }
}
