//! A connection to the primary outside the pool, with the session settings required for following changes.

use std::time::Duration;

use tokio::runtime::Handle;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout};
use tokio_postgres::{Client, SimpleQueryMessage, SimpleQueryRow};

use super::error::{ChangeError, ChangeErrorKind, with_timeout};
use crate::pool::catalog_path::use_catalog_path;
use crate::pool::dial::dedicated::STATEMENT_TIMEOUT;
use crate::timelines::Timelines;
use gcache_core::topology::model::databases::History;
use gcache_core::topology::model::identity::DatabaseIdentity;

/// The timeout for a request that normally completes in milliseconds.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// The timeout for sending Terminate when the connection closes.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(100);

/// Settings of every dedicated connection, which override those of the role, the database and the URL.
const SETTINGS: [(&str, &str); 5] = [
    ("default_transaction_isolation", "read committed"),
    // A frozen process must not keep table locks.
    ("idle_in_transaction_session_timeout", "10s"),
    // A WAL sender opens a transaction of its own to decode each replicated transaction.
    ("transaction_timeout", "0"),
    ("jit", "off"),
    ("standard_conforming_strings", "on"),
];

/// An open connection, which is closed when this is dropped.
pub struct Dedicated {
    pub client: Client,
    pub history: History,
    /// `None` if the role may not read it.
    pub identity: Option<DatabaseIdentity>,
    /// Taken only by `drop`.
    driver: Option<JoinHandle<()>>,
    pub timelines: Timelines,
    accepted_at: Instant,
}

impl Dedicated {
    pub fn new(
        client: Client,
        driver: JoinHandle<()>,
        history: History,
        identity: Option<DatabaseIdentity>,
        timelines: Timelines,
    ) -> Self {
        Self {
            client,
            history,
            identity,
            driver: Some(driver),
            timelines,
            accepted_at: Instant::now(),
        }
    }

    /// Applies the common settings and `extra_settings`, skipping any that the server's version lacks. The session keeps
    /// the catalog's search path. Returns the only row of `query`.
    pub(super) async fn configure(
        &self,
        extra_settings: &[(&str, &str)],
        query: &str,
    ) -> Result<SimpleQueryRow, ChangeError> {
        let settings = SETTINGS.iter().chain(extra_settings);
        let values: String = settings
            .map(|(name, value)| format!(", ('{name}', '{value}')"))
            .collect();
        let statement_timeout_ms = STATEMENT_TIMEOUT.as_millis();
        let text = format!(
            "{}; SELECT pg_catalog.set_config(name, value, false) \
             FROM (VALUES ('statement_timeout', '{statement_timeout_ms}'){values}) AS s (name, value) \
             WHERE pg_catalog.current_setting(name, true) IS NOT NULL; {query}",
            use_catalog_path(false)
        );
        let name = "the session setup";
        let result = with_timeout(REQUEST_TIMEOUT, name, self.client.simple_query(&text)).await?;
        let messages = result.map_err(|error| ChangeError::from_statement(&error))?;
        last_row(messages).ok_or_else(|| ChangeError::unexpected_result(name))
    }

    /// Fails if the node has observed a newer primary or a different database since the login.
    pub(super) fn check_current(&self) -> Result<(), ChangeError> {
        let highest = self.timelines.highest(self.history.system_id);
        if self.history.timeline < highest || self.accepted_at < self.timelines.valid_since() {
            let message = "the server of this connection may no longer be the current primary";
            return Err(ChangeErrorKind::Unavailable.with(message));
        }
        Ok(())
    }

    /// Records that the server has responded to a request from `asked_at`.
    pub(super) fn record_response(&self, asked_at: Instant) {
        self.timelines.record_response(self.accepted_at, asked_at);
    }

    /// Stops the task that performs the client's I/O.
    pub(super) fn stop_driver(&self) {
        if let Some(driver) = &self.driver {
            driver.abort();
        }
    }
}

impl Drop for Dedicated {
    fn drop(&mut self) {
        let (Some(mut driver), Ok(runtime)) = (self.driver.take(), Handle::try_current()) else {
            return;
        };
        // The driver ends the session once its client is dropped, but first waits for all outstanding responses, so it
        // is aborted after a timeout.
        runtime.spawn(async move {
            let _closed = timeout(CLOSE_TIMEOUT, &mut driver).await;
            driver.abort();
        });
    }
}

/// The last row of a simple query's results.
pub(super) fn last_row(messages: Vec<SimpleQueryMessage>) -> Option<SimpleQueryRow> {
    messages
        .into_iter()
        .rev()
        .find_map(|message| match message {
            SimpleQueryMessage::Row(row) => Some(row),
            _ => None,
        })
}
