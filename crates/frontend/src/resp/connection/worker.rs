//! Switches a connection to the request core of the worker thread that it has moved to.
//!
//! Until then its commands use the pipelines of the previous worker, which is correct but wakes another thread. The
//! executor can be replaced only while it is idle, so a connection that always has commands in flight pauses its input.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use crate::request::Core;
use crate::resp::executor::Executor;
use crate::resp::record::Recorder;
use gcache_runtime::net::Affinity;

/// The maximum duration of an input pause. A slow load or a client that is not reading must not delay later commands.
const PAUSE_MAX: Duration = Duration::from_millis(20);

/// The interval between pauses, if a pause ends before the executor is idle.
const PAUSE_INTERVAL: Duration = Duration::from_secs(1);

pub(in crate::resp) struct Worker<'a> {
    affinity: &'a Affinity,
    request_cores: &'a [Arc<Core>],
    client: Option<SocketAddr>,
    read_timeout: Duration,
    /// The worker that the executor belongs to.
    number: usize,
    /// When the latest pause began, while the executor belongs to another worker.
    paused_at: Option<Instant>,
    /// Set while the connection must not accept commands.
    pub(super) paused_until: Option<Instant>,
}

impl<'a> Worker<'a> {
    pub(in crate::resp) fn new(
        affinity: &'a Affinity,
        request_cores: &'a [Arc<Core>],
        client: Option<SocketAddr>,
        read_timeout: Duration,
    ) -> Self {
        Self {
            affinity,
            request_cores,
            client,
            read_timeout,
            number: affinity.worker(),
            paused_at: None,
            paused_until: None,
        }
    }

    pub(super) fn core(&self) -> &'a Core {
        &self.request_cores[self.number]
    }

    /// Returns an executor for the current request core.
    pub(super) fn executor(&self) -> Executor<'a> {
        let (core, client) = (self.core(), self.client);
        Executor::new(Recorder { core, client }, self.read_timeout)
    }

    /// Replaces an idle `executor` if the connection has moved, and updates [`Self::paused_until`].
    ///
    /// The new executor starts with no backlog and no value size estimates. The connection must not have discarded any
    /// reply.
    pub(super) fn switch(&mut self, executor: &mut Executor<'a>, now: Instant) {
        let number = self.affinity.worker();
        if number != self.number && executor.schedule.is_idle() {
            self.number = number;
            *executor = self.executor();
        }
        if number == self.number {
            (self.paused_at, self.paused_until) = (None, None);
            return;
        }
        self.paused_at.take_if(|at| *at + PAUSE_INTERVAL <= now);
        let until = *self.paused_at.get_or_insert(now) + PAUSE_MAX;
        self.paused_until = (now < until).then_some(until);
    }
}
