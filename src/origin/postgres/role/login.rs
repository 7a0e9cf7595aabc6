//! Opens a single session on the primary, without a node's pool and read-only session settings.

use std::time::Duration;

use tokio::time::timeout;
use tokio_postgres::config::Host;
use tokio_postgres::{Client, Config, Error};
use tokio_postgres_rustls::MakeRustlsConnect;
use tokio_util::task::AbortOnDropHandle;

use crate::origin::postgres::pool::dial::login_error::password_advice;
use crate::origin::postgres::url::Endpoint;

/// The login timeout per host.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(10);

/// A connection that closes when dropped.
pub(super) struct Session {
    pub(super) client: Client,
    driver: AbortOnDropHandle<Result<(), Error>>,
}

impl Session {
    /// Ends the session cleanly, so that the server logs no lost connection.
    pub(super) async fn close(self) {
        drop(self.client);
        let _closed = timeout(LOGIN_TIMEOUT, self.driver).await;
    }
}

/// Connects to the first of `endpoints` that is not a standby.
///
/// # Errors
/// The message lists the address and the failure of each endpoint.
pub(super) async fn connect(
    config: &Config,
    endpoints: &[Endpoint],
    tls: &MakeRustlsConnect,
) -> Result<Session, String> {
    let mut failures = Vec::new();
    for endpoint in endpoints {
        let mut config = config.clone();
        config.port(endpoint.port);
        let mut host = match &endpoint.host {
            Host::Tcp(name) => {
                config.host(name);
                name.clone()
            }
            Host::Unix(path) => {
                config.host_path(path);
                path.display().to_string()
            }
        };
        if let Some(address) = endpoint.address {
            config.hostaddr(address);
            host = address.to_string();
        }
        let cause = match timeout(LOGIN_TIMEOUT, connect_to_primary(&config, tls)).await {
            Ok(Ok(Some(session))) => return Ok(session),
            Ok(Ok(None)) => "the server is a standby; use the primary".to_owned(),
            Ok(Err(error)) => describe(&error),
            Err(_) => format!("no response within {LOGIN_TIMEOUT:?}"),
        };
        failures.push(format!("{host} port {}: {cause}", endpoint.port));
    }
    Err(format!("cannot connect to {}", failures.join("; ")))
}

/// Returns `None` if the server is a standby.
async fn connect_to_primary(
    config: &Config,
    tls: &MakeRustlsConnect,
) -> Result<Option<Session>, Error> {
    let (client, connection) = config.connect(tls.clone()).await?;
    let driver = AbortOnDropHandle::new(tokio::spawn(connection));
    let session = Session { client, driver };
    let rows = session
        .client
        .query_typed("SELECT WHERE pg_catalog.pg_is_in_recovery()", &[])
        .await?;
    Ok(rows.is_empty().then_some(session))
}

/// The server's message with its detail, or the driver's with its cause.
pub(super) fn describe(error: &Error) -> String {
    if let Some(advice) = password_advice(error) {
        return advice.to_owned();
    }
    let (message, detail) = match error.as_db_error() {
        Some(db_error) => (
            db_error.message().to_owned(),
            db_error.detail().map(str::to_owned),
        ),
        None => (
            error.to_string(),
            std::error::Error::source(error).map(ToString::to_string),
        ),
    };
    match detail {
        Some(detail) => format!("{message}: {detail}"),
        None => message,
    }
}
