//! A connection between its login and the decision to keep or close it.

use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_postgres::{Client, Connection};

// A cycle: a replication login returns a driver.
use super::replication::Handover;
use crate::timelines::ObservedIdentity;
use gcache_core::topology::model::databases::History;
use gcache_runtime::task;

/// The timeout for sending Terminate when the connection closes.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(100);

/// A new connection, with its server's role and timeline.
pub(crate) struct Opened {
    pub(crate) client: Client,
    pub(super) driver: Driver,
    pub(super) is_standby: bool,
    pub(super) is_encrypted: bool,
    pub(crate) history: Option<History>,
    /// `None` if the role may not read the database's identity.
    pub(crate) observed: Option<ObservedIdentity>,
    pub(super) user: Option<String>,
    /// The transport of a replication connection.
    pub(crate) handover: Option<Handover>,
}

impl Opened {
    pub(crate) fn keep(self) -> (Client, JoinHandle<()>) {
        (self.client, self.driver.keep())
    }

    /// Ends the session cleanly, so that the server does not log a lost connection.
    pub(crate) async fn close(self) {
        drop(self.client);
        self.driver.finish().await;
    }
}

/// The task that performs a connection's I/O. Dropping this aborts it.
pub(super) struct Driver(Option<JoinHandle<()>>);

impl Driver {
    /// Runs `connection` until its client is dropped or the server closes it.
    pub(super) fn spawn<S, T>(connection: Connection<S, T>) -> Self
    where
        S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
        T: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    {
        Self(Some(task::spawn(async move {
            if let Err(error) = connection.await {
                tracing::debug!(%error, "connection to PostgreSQL lost");
            }
        })))
    }

    /// Waits for the task to close the connection, whose client must have been dropped.
    pub(super) async fn finish(mut self) {
        if let Some(task) = &mut self.0 {
            let _closed = timeout(CLOSE_TIMEOUT, task).await;
        }
    }

    fn keep(mut self) -> JoinHandle<()> {
        self.0.take().expect("the task is taken only once")
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        if let Some(task) = &self.0 {
            task.abort();
        }
    }
}
