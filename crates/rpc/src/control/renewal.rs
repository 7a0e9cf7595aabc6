//! Opens long-lived connections to nodes, and their replacements before a certificate expires.

use std::time::Duration;

use tokio::time::{sleep, timeout};

use crate::connect::{Activity, Target, connect};
use gcache_runtime::net::{Connection, Expiry, chain, jittered};

/// Maximum delay between attempts to replace a connection.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Connects to `target` within `limit`. Returns the connection and the time at which to replace it. Cancel-safe.
///
/// # Errors
/// Returns the reason if the connection cannot be opened.
pub async fn open(target: &Target, limit: Duration) -> Result<(Connection, Expiry), String> {
    let activity = Activity::default();
    let connection = timeout(limit, connect(target, limit, &activity))
        .await
        .map_err(|_| format!("connection timed out after {limit:?}"))?
        .map_err(|error| chain(&error))?;
    let expiry = Expiry::new(&target.from.security, activity.cert_expiry());
    Ok((connection, expiry))
}

/// Logs a failed attempt to replace a connection, and waits until the next one is due. The old connection stays in use.
pub async fn back_off(target: &Target, reason: &str) {
    tracing::debug!(peer = %target, reason, "failed to replace a connection");
    sleep(jittered(RETRY_INTERVAL)).await;
}
