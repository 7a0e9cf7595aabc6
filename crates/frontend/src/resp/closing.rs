//! Decides when the frontend closes a connection: in a drain, on isolation, at its maximum age and at shutdown.
//!
//! RESP has no equivalent of `Connection: close`. So each connection is closed at a random time, once it has no pending
//! reply, and clients do not all reconnect together.

use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use gcache_runtime::shutdown::Shutdown;

/// The fraction of the drain period over which closes are spread. The rest lets busy connections become idle.
const DRAIN_SHARE: f64 = 0.8;

/// The period over which an isolated frontend closes its connections, and the grace period of a busy connection.
const ISOLATION_SPREAD: Duration = Duration::from_millis(500);

/// Jitter: the maximum connection age is shortened by up to this fraction.
const AGE_JITTER: f64 = 0.1;

/// How long a connection past its maximum age may stay busy.
const AGE_GRACE: Duration = Duration::from_secs(10);

/// Signals a connection to close once it is idle.
pub(super) struct Close {
    /// The time after which even a busy connection stops reading.
    pub(super) grace: Option<Duration>,
}

/// A connection's pending signals. Each is polled only when it is woken, because they take process-wide locks.
pub(super) type Signals<'a> = FuturesUnordered<BoxFuture<'a, Close>>;

/// The sources of the signals.
#[derive(Clone)]
pub(crate) struct CloseSources {
    /// The end of the drain, once it has begun.
    pub(crate) drain: watch::Receiver<Option<Instant>>,
    /// Changes whenever the frontend becomes isolated.
    pub(crate) isolations: watch::Receiver<()>,
    /// The maximum connection age, or zero for no limit.
    pub(crate) max_age: Duration,
}

impl CloseSources {
    /// Returns the signals of a new connection. They ignore a drain or isolation that has already begun, because the
    /// client has just been routed here again and may have no other frontend.
    pub(super) fn signals<'a>(&self, shutdown: &'a Shutdown) -> Signals<'a> {
        let Self {
            mut drain,
            mut isolations,
            max_age,
        } = self.clone();
        drain.mark_unchanged();
        isolations.mark_unchanged();
        let close = |grace| Close { grace };
        let signals = Signals::new();
        signals.push(Box::pin(async move {
            shutdown.begun().await;
            close(Some(Duration::ZERO))
        }));
        signals.push(Box::pin(async move {
            changed(&mut drain).await;
            let now = Instant::now();
            let remaining = drain.borrow().unwrap_or(now).saturating_duration_since(now);
            sleep(remaining.mul_f64(DRAIN_SHARE * fastrand::f64())).await;
            close(None)
        }));
        signals.push(Box::pin(async move {
            changed(&mut isolations).await;
            sleep(ISOLATION_SPREAD.mul_f64(fastrand::f64())).await;
            close(Some(ISOLATION_SPREAD))
        }));
        if !max_age.is_zero() {
            signals.push(Box::pin(async move {
                sleep(max_age.mul_f64(1.0 - AGE_JITTER * fastrand::f64())).await;
                close(Some(AGE_GRACE))
            }));
        }
        signals
    }
}

/// Waits for a change; forever if the sender is gone.
async fn changed<T>(receiver: &mut watch::Receiver<T>) {
    if receiver.changed().await.is_err() {
        std::future::pending::<()>().await;
    }
}
