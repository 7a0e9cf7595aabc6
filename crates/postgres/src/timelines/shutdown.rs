//! Coordinates the detection of a smart shutdown, in which PostgreSQL refuses logins and waits for its sessions to end.
//!
//! An open session cannot see it, and each attempt to connect costs the server a process. So only the Raft leader's node
//! tries often, and the others when it has reported a shutdown.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

use super::{Inner, Timelines};

/// A server that has not been seen accepting logins for this long is checked.
pub(crate) const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The same for the other nodes, in case the leader's node cannot log in.
const DELEGATED_CHECK_INTERVAL: Duration = Duration::from_mins(1);

/// How long a process keeps checking after a report, in case a check times out.
const ALERT_TIME: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(super) struct ShutdownWatch {
    /// Whether another node checks regularly.
    is_delegated: bool,
    /// The cluster's count of reports; `None` until the replicated state is known.
    reports: Option<u64>,
    alert_until: Option<Instant>,
    is_unreported: bool,
}

impl ShutdownWatch {
    fn is_alerted(&self) -> bool {
        self.alert_until.is_some_and(|until| Instant::now() < until)
    }
}

impl Timelines {
    pub(super) fn learn_shutdowns(&self, inner: &mut Inner, reports: u64) {
        let watch = &mut inner.shutdown;
        if watch.reports.is_some_and(|known| known < reports) {
            (watch.alert_until, watch.is_unreported) = (Some(Instant::now() + ALERT_TIME), false);
            self.0.maintenance.notify_one();
        }
        watch.reports = Some(reports);
    }

    /// Sets whether another node checks the servers regularly.
    pub fn delegate_shutdown_checks(&self, is_delegated: bool) {
        self.0.inner.lock().shutdown.is_delegated = is_delegated;
    }

    /// How old the evidence that a server accepts logins may be.
    pub(crate) fn shutdown_check_interval(&self) -> Duration {
        let watch = &self.0.inner.lock().shutdown;
        if watch.is_alerted() {
            Duration::ZERO
        } else if watch.is_delegated {
            DELEGATED_CHECK_INTERVAL
        } else {
            CHECK_INTERVAL
        }
    }

    /// Records that a server is shutting down.
    pub(crate) fn record_shutdown(&self, is_primary: bool) {
        let watch = &mut self.0.inner.lock().shutdown;
        watch.is_unreported |= !watch.is_alerted();
        self.0.observed.send_replace(());
        if is_primary {
            self.0.primary_shutdown.send_replace(());
        }
    }

    /// Whether the other members have yet to be told of a shutdown.
    pub fn has_unreported_shutdown(&self) -> bool {
        self.0.inner.lock().shutdown.is_unreported
    }

    /// Notifies the receiver when the primary is found shutting down.
    pub(crate) fn primary_shutdowns(&self) -> watch::Receiver<()> {
        self.0.primary_shutdown.subscribe()
    }
}
