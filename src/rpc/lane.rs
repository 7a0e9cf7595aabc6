//! Out-of-band liveness pings on a separate connection, used when a pipeline's own ping is overdue.

use std::convert::Infallible;
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::connect::Target;
use crate::net::{PING, open};

/// Reconnect delay after the node closes the connection, which older releases do immediately.
const PAUSE: Duration = Duration::from_secs(5);

/// Interval between keepalive pings.
const KEEP_EVERY: Duration = Duration::from_secs(20);

/// Timeout for connecting and for each ping.
const PATIENCE: Duration = Duration::from_secs(5);

/// Checks that a node's process is alive over a dedicated connection. Clones share it.
#[derive(Clone, Debug, Default)]
pub(super) struct Lane(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    asked: Notify,
    has_answered: AtomicBool,
}

impl Lane {
    /// Triggers a ping. At most one is in flight.
    pub(super) fn ask(&self) {
        self.0.asked.notify_one();
    }

    /// Whether a pong was received since the last call.
    pub(super) fn has_answered(&self) -> bool {
        self.0.has_answered.swap(false, Ordering::Relaxed)
    }

    /// Maintains the connection until dropped.
    pub(super) async fn keep(&self, target: &Target) -> Infallible {
        loop {
            let error = match self.converse(target).await {
                Ok(never) => match never {},
                Err(error) => error,
            };
            tracing::debug!(peer = %target, %error, "liveness ping connection failed");
            // Reconnect immediately after a timeout.
            if error.kind() != ErrorKind::TimedOut {
                sleep(PAUSE).await;
            }
        }
    }

    async fn converse(&self, target: &Target) -> io::Result<Infallible> {
        let connecting = open(&target.host, target.port, target.from.address);
        let mut stream = timeout(PATIENCE, connecting).await??;
        loop {
            // The first ping is unconditional, because it identifies the protocol to the node.
            stream.write_all(&[PING]).await?;
            // An older node responds with an HTTP/2 frame.
            if timeout(PATIENCE, stream.read_u8()).await?? != PING {
                return Err(ErrorKind::InvalidData.into());
            }
            self.0.has_answered.store(true, Ordering::Relaxed);
            let _due = timeout(KEEP_EVERY, self.0.asked.notified()).await;
        }
    }
}
