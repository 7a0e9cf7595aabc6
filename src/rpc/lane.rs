//! A second look at a node that leaves a ping of its pipeline unanswered: a ping that waits behind nothing.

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

/// The pause before the connection is opened again that the node has closed: one of an older release does so at once.
const PAUSE: Duration = Duration::from_secs(5);

/// How often a ping is sent without need, so that the connection is there when it is needed.
const KEEP_EVERY: Duration = Duration::from_secs(20);

/// How long a ping may be under way until the connection is taken to be lost.
const PATIENCE: Duration = Duration::from_secs(5);

/// Asks a node on a connection of its own whether its process lives. Clones ask on the same.
#[derive(Clone, Debug, Default)]
pub(super) struct Lane(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    asked: Notify,
    has_answered: AtomicBool,
}

impl Lane {
    /// Sends a ping, unless one is under way.
    pub(super) fn ask(&self) {
        self.0.asked.notify_one();
    }

    /// Whether the node has answered since the last look.
    pub(super) fn has_answered(&self) -> bool {
        self.0.has_answered.swap(false, Ordering::Relaxed)
    }

    /// Keeps the connection, for ever.
    pub(super) async fn keep(&self, target: &Target) -> Infallible {
        loop {
            let error = match self.converse(target).await {
                Ok(never) => match never {},
                Err(error) => error,
            };
            tracing::debug!(peer = %target, %error, "liveness ping connection failed");
            // One that was lost on its way is opened again at once.
            if error.kind() != ErrorKind::TimedOut {
                sleep(PAUSE).await;
            }
        }
    }

    async fn converse(&self, target: &Target) -> io::Result<Infallible> {
        let connecting = open(&target.host, target.port, target.from.address);
        let mut stream = timeout(PATIENCE, connecting).await??;
        loop {
            // The first goes unasked: by it the node knows what the connection is for.
            stream.write_all(&[PING]).await?;
            // An older node greets as HTTP/2 does.
            if timeout(PATIENCE, stream.read_u8()).await?? != PING {
                return Err(ErrorKind::InvalidData.into());
            }
            self.0.has_answered.store(true, Ordering::Relaxed);
            let _due = timeout(KEEP_EVERY, self.0.asked.notified()).await;
        }
    }
}
