//! Asks a server whether it is shutting down, as `pg_isready` does: by starting a login and abandoning it.
//!
//! PostgreSQL answers before authentication, and logs no error if the client then leaves.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use parking_lot::Mutex;
use postgres_protocol::message::frontend;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{Instant, timeout};
use tokio_postgres::config::SslMode;

use super::Dialer;
use super::opened::Opened;
use super::replication::Transport;
use crate::pool::permits::Permits;
use crate::url::Endpoint;
use gcache_runtime::task::boxed;

const CHECK_TIMEOUT: Duration = Duration::from_secs(2);

/// The limit of what is read from the server.
const MAX_RESPONSE_BYTES: u64 = 8 << 10;

/// The SQLSTATE field of an error response for `cannot_connect_now`.
const CANNOT_CONNECT_NOW: &[u8] = b"C57P03";

/// The server of the last accepted login. Clones share it.
#[derive(Clone, Default)]
pub(super) struct LastLogin(Arc<Mutex<Option<Target>>>);

#[derive(Clone)]
struct Target {
    endpoint: Endpoint,
    user: Option<String>,
    is_encrypted: bool,
    /// When the server last accepted a login or was checked.
    seen_at: Instant,
}

impl LastLogin {
    pub(super) fn record(&self, endpoint: &Endpoint, opened: &Opened) {
        *self.0.lock() = Some(Target {
            endpoint: endpoint.clone(),
            user: opened.user.clone(),
            is_encrypted: opened.is_encrypted,
            seen_at: Instant::now(),
        });
    }
}

impl Dialer {
    /// Whether the server of the last login has stopped accepting logins because it is shutting down or restarting.
    /// True at most once per successful login. Checks only if that login or the last check is at least `interval` old.
    /// Cancel-safe.
    pub(crate) async fn detect_shutdown(&self, interval: Duration) -> bool {
        let (last_login, started_at) = (&self.0.last_login.0, Instant::now());
        let target = last_login.lock().as_mut().and_then(|target| {
            let is_due = started_at >= target.seen_at + interval;
            target.seen_at = if is_due { started_at } else { target.seen_at };
            is_due.then(|| target.clone())
        });
        let Some(target) = target else {
            return false;
        };
        let is_refused = timeout(CHECK_TIMEOUT, boxed(self.is_refused_by(&target))).await;
        // A later login proves that the server is back.
        let is_unchanged = |target: &mut Target| target.seen_at == started_at;
        is_refused == Ok(Some(true)) && last_login.lock().take_if(is_unchanged).is_some()
    }

    async fn is_refused_by(&self, target: &Target) -> Option<bool> {
        let mut config = self.0.address.config.clone();
        // pg_hba.conf may accept only the kind of connection that the login used.
        if !target.is_encrypted {
            config.ssl_mode(SslMode::Disable);
        }
        let user = target.user.as_deref().or(config.get_dbname())?;
        let mut parameters = vec![("user", user)];
        parameters.extend(config.get_dbname().map(|name| ("database", name)));
        parameters.extend((config.get_application_name()).map(|name| ("application_name", name)));
        let mut startup = BytesMut::new();
        frontend::startup_message(parameters, &mut startup).ok()?;
        // This ends before any query, so it is outside the node's share.
        let permit = Arc::new(Permits::new(1).take().await);
        let channel = self
            .0
            .connector
            .open(&config, &target.endpoint, &permit)
            .await;
        let transport = channel.ok()?.into_transport().await;
        exchange(transport.ok()?, &startup).await.ok()
    }
}

/// Sends the startup message, and returns whether the response is SQLSTATE 57P03.
async fn exchange(mut transport: Transport, startup: &[u8]) -> io::Result<bool> {
    transport.write_all(startup).await?;
    transport.flush().await?;
    let (tag, length) = (transport.read_u8().await?, transport.read_u32().await?);
    let limit = MAX_RESPONSE_BYTES.min(length.saturating_sub(4).into());
    let mut body = Vec::new();
    (&mut transport).take(limit).read_to_end(&mut body).await?;
    if tag == b'E' {
        let mut fields = body.split(|byte| *byte == 0);
        return Ok(fields.any(|field| field == CANNOT_CONNECT_NOW));
    }
    // The server needs no password.
    if (tag, &body[..]) == (b'R', &[0; 4]) {
        let mut terminate = BytesMut::new();
        frontend::terminate(&mut terminate);
        transport.write_all(&terminate).await?;
    }
    // The server would log a reset connection, or a TLS session without its closing message.
    transport.shutdown().await?;
    let mut rest = transport.take(MAX_RESPONSE_BYTES);
    rest.read_to_end(&mut body).await?;
    Ok(false)
}
