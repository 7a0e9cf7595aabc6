//! A connection between its login and the decision to keep or close it.

use std::time::Duration;

use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_postgres::Client;

use crate::topology::model::databases::History;

/// How long a connection that is not kept may take to tell the server that it ends.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(100);

/// A new connection, and what its server has reported.
pub(super) struct Opened {
    pub(super) client: Client,
    pub(super) driver: Driver,
    pub(super) is_standby: bool,
    pub(super) history: Option<History>,
}

impl Opened {
    pub(super) fn keep(self) -> (Client, JoinHandle<()>) {
        (self.client, self.driver.keep())
    }

    /// Ends the session properly, so that the server logs no lost connection.
    pub(super) async fn close(self) {
        let Self {
            client, mut driver, ..
        } = self;
        drop(client);
        if let Some(task) = &mut driver.0 {
            let _closed = timeout(CLOSE_TIMEOUT, task).await;
        }
    }
}

/// The task that carries a connection. It ends if the connection is not kept.
pub(super) struct Driver(pub(super) Option<JoinHandle<()>>);

impl Driver {
    fn keep(mut self) -> JoinHandle<()> {
        self.0.take().expect("it is kept once")
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        if let Some(task) = &self.0 {
            task.abort();
        }
    }
}
