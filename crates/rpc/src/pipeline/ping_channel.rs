//! Out-of-band liveness pings on a separate connection, used when a pipeline's own ping is overdue.

use std::convert::Infallible;
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use crate::connect::Target;
use gcache_runtime::net::{PING, open};

/// Reconnect delay after the node closes the connection.
const RECONNECT_DELAY: Duration = Duration::from_secs(5);

/// Interval between keepalive pings.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(20);

/// Timeout for connecting and for each ping.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Checks that a node's process is alive over a dedicated connection. Clones share it.
#[derive(Clone, Debug, Default)]
pub(crate) struct PingChannel(Arc<PingState>);

#[derive(Debug, Default)]
struct PingState {
    ping_requested: Notify,
    has_pong: AtomicBool,
}

impl PingChannel {
    /// Triggers a ping. At most one is in flight.
    pub(crate) fn ping(&self) {
        self.0.ping_requested.notify_one();
    }

    /// Whether a pong was received since the last call.
    pub(crate) fn take_pong(&self) -> bool {
        self.0.has_pong.swap(false, Ordering::Relaxed)
    }

    /// Maintains the connection until dropped.
    pub(crate) async fn run(&self, target: &Target) -> Infallible {
        loop {
            let error = match self.ping_loop(target).await {
                Ok(never) => match never {},
                Err(error) => error,
            };
            tracing::debug!(peer = %target, %error, "liveness ping connection failed");
            // Reconnect immediately after a timeout.
            if error.kind() != ErrorKind::TimedOut {
                sleep(RECONNECT_DELAY).await;
            }
        }
    }

    async fn ping_loop(&self, target: &Target) -> io::Result<Infallible> {
        let connecting = open(&target.host, target.port, target.from.address);
        let mut stream = timeout(TIMEOUT, connecting).await??;
        loop {
            // The first ping is unconditional, because it identifies the protocol to the node.
            stream.write_all(&[PING]).await?;
            if timeout(TIMEOUT, stream.read_u8()).await?? != PING {
                return Err(ErrorKind::InvalidData.into());
            }
            self.0.has_pong.store(true, Ordering::Relaxed);
            let _due = timeout(KEEPALIVE_INTERVAL, self.0.ping_requested.notified()).await;
        }
    }
}
