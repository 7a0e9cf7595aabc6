//! Opens a single session on the primary, without a node's pool and read-only session settings.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;
use tokio_postgres::{Config, Error, SimpleQueryMessage};

use crate::pool::dial::connector::{Connected, Connector};
use crate::pool::dial::dedicated::Purpose;
use crate::pool::dial::login_error::LoginError;
use crate::pool::permits::Permits;
use crate::url::Endpoint;
use gcache_runtime::task::boxed;

/// The login timeout per host.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(10);

/// Connects to the first of `endpoints` that is not a standby.
///
/// # Errors
/// The message lists the address and the failure of each endpoint.
pub(super) async fn connect(
    config: &Config,
    endpoints: &[Endpoint],
    connector: &Connector,
) -> Result<Connected, String> {
    connect_for(Purpose::Sql, config, endpoints, connector).await
}

/// Like [`connect`], for SQL or for replication.
pub(super) async fn connect_for(
    purpose: Purpose,
    config: &Config,
    endpoints: &[Endpoint],
    connector: &Connector,
) -> Result<Connected, String> {
    let mut failures = Vec::new();
    for endpoint in endpoints {
        let login = boxed(connect_to_primary(purpose, config, endpoint, connector));
        let cause = match timeout(LOGIN_TIMEOUT, login).await {
            Ok(Ok(Some(session))) => return Ok(session),
            Ok(Ok(None)) => "the server is a standby; use the primary".to_owned(),
            Ok(Err(error)) => error.advice().unwrap_or_else(|| match error {
                LoginError::Transport(error) => error.to_string(),
                LoginError::Driver(error) => describe(&error),
            }),
            Err(_) => format!("no response within {LOGIN_TIMEOUT:?}"),
        };
        failures.push(format!("{}: {cause}", endpoint.describe()));
    }
    Err(format!("cannot connect to {}", failures.join("; ")))
}

/// Returns `None` if the server is a standby.
async fn connect_to_primary(
    purpose: Purpose,
    config: &Config,
    endpoint: &Endpoint,
    connector: &Connector,
) -> Result<Option<Connected>, LoginError> {
    let permit = Arc::new(Permits::new(1).take().await);
    let login = connector.log_in(config.clone(), endpoint, &permit, purpose);
    let session = login.await?;
    // A replication connection has only the simple protocol.
    let reply = session
        .client
        .simple_query("SELECT WHERE pg_catalog.pg_is_in_recovery()")
        .await?;
    let is_standby = reply
        .iter()
        .any(|it| matches!(it, SimpleQueryMessage::Row(_)));
    Ok((!is_standby).then_some(session))
}

/// The server's message with its detail, or the driver's with its cause.
pub(super) fn describe(error: &Error) -> String {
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
