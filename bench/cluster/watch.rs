//! Interruptible waits, limited by a scenario's deadline.

use std::time::Duration;

use anyhow::bail;
use gcache::shutdown::Shutdown;
use tokio::time::Instant;

use crate::testkit::process::Process;
use crate::testkit::wait::pause;

/// Interval between checks of the condition and for an interrupt.
const PAUSE: Duration = Duration::from_millis(20);

/// Timeout for a process to exit after a stop request. It exceeds the time that a node needs to leave.
const END_PATIENCE: Duration = Duration::from_secs(30);

/// A scenario's deadline.
pub(crate) struct Watch {
    shutdown: Shutdown,
    end: Instant,
}

impl Watch {
    /// Sets the deadline to `bound` from now.
    pub(crate) fn new(shutdown: &Shutdown, bound: Duration) -> Self {
        Self {
            shutdown: shutdown.clone(),
            end: Instant::now() + bound,
        }
    }

    /// The time until the deadline.
    pub(crate) fn left(&self) -> Duration {
        self.end.saturating_duration_since(Instant::now())
    }

    /// Sleeps for `time`.
    ///
    /// # Errors
    /// The run was interrupted, or the deadline has passed.
    pub(crate) fn pause(&self, time: Duration) -> anyhow::Result<()> {
        let end = Instant::now() + time;
        loop {
            self.check()?;
            let left = end.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return Ok(());
            }
            pause(left.min(PAUSE));
        }
    }

    /// Polls until `look` succeeds, with the timeout `patience`.
    ///
    /// # Errors
    /// The last error of `look`, or an error of [`Watch::pause`].
    pub(crate) fn until<T>(
        &self,
        claim: &str,
        patience: Duration,
        mut look: impl FnMut() -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let end = Instant::now() + patience;
        loop {
            match look() {
                Ok(found) => return Ok(found),
                Err(seen) if Instant::now() >= end => {
                    return Err(seen.context(format!("not within {patience:?}: {claim}")));
                }
                Err(_) => self.pause(PAUSE)?,
            }
        }
    }

    /// Waits until a process has exited.
    ///
    /// # Errors
    /// See [`Watch::until`].
    pub(crate) fn ended(&self, process: &mut Process) -> anyhow::Result<()> {
        let claim = format!("{} ends", process.name());
        self.until(&claim, END_PATIENCE, || match process.status() {
            Some(_) => Ok(()),
            None => bail!("it runs"),
        })
    }

    fn check(&self) -> anyhow::Result<()> {
        if self.shutdown.has_begun() {
            bail!("interrupted");
        }
        if self.left().is_zero() {
            bail!("the scenario timed out");
        }
        Ok(())
    }
}
