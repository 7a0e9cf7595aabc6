//! Loads for groups with `on_primary_down = "replica"`: keys that need an unreachable primary are read from a replica,
//! regardless of their fences.

use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::OriginState;
use super::batch::RowSink;
use super::execute::Routing;
use crate::error::{PgError, unavailable};
use crate::request::{FallbackRequest, MarkedRowCallback, Row};
use gcache_core::cache::{Fallback, LoadErrorKind};
use gcache_core::topology::model::group::CacheGroup;
use gcache_runtime::task;

/// The maximum interval between probes of the primary while a load waits for it.
const PROBE_INTERVAL: Duration = Duration::from_millis(100);

/// The interval at which a failed load polls for the result of a probe.
const RESULT_INTERVAL: Duration = Duration::from_millis(10);

/// How long the primary may be unresponsive before connections that predate the outage are closed. All groups share the
/// connections, so one group's short deadline must not lower this limit.
const CLOSE_AFTER_SILENCE: Duration = Duration::from_secs(2);

/// How long loads wait for a server after losing the last usable replica, which may have been promoted.
const RETRY_WINDOW: Duration = Duration::from_millis(2_500);

/// The interval between attempts within that window.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Whether an unreachable server can cause this error.
fn may_be_outage(error: &PgError) -> bool {
    matches!(
        error.kind,
        LoadErrorKind::Unavailable | LoadErrorKind::Timeout
    )
}

impl OriginState {
    /// Implements `Loading::load_with_fallback`.
    pub async fn load_with_fallback(
        self: &Arc<Self>,
        load: FallbackRequest<'_>,
        on_row: &mut MarkedRowCallback<'_>,
    ) -> Result<(), PgError> {
        let routing = Routing {
            needs: load.needs,
            max_silence: Some(load.max_silence),
        };
        // Attempts do not overlap, so a row belongs to the current one.
        let fallback = Mutex::new(Fallback::None);
        let mut on_row = |index: usize, row: Row| on_row(index, row, *fallback.lock());
        let sink = RowSink::new(load.keys, &mut on_row);
        let mut retry_until = None;
        loop {
            *fallback.lock() = Fallback::None;
            let error = match self.load_into(load.group, &sink, routing).await {
                Err(error) if may_be_outage(&error) => error,
                result => return result,
            };
            if self.confirm_outage(load.max_silence).await.is_none() {
                return Err(error);
            }
            if let Some(since) = self.outage(CLOSE_AFTER_SILENCE) {
                // The primary may return at another address, and each old connection would then hang one load.
                self.primary.retire_older(since);
            }
            if !self.replicas.has_seen_primary() {
                *fallback.lock() = Fallback::Unverified;
                sink.fail_remaining(&error);
                return Ok(());
            }
            *fallback.lock() = Fallback::Replica;
            match self.load_from_replicas(load.group, &sink).await {
                Ok(()) => return Ok(()),
                Err(cause) if !may_be_outage(&cause) => return Err(error),
                Err(_) => {}
            }
            let now = Instant::now();
            let is_timed_out = now >= *retry_until.get_or_insert(now + RETRY_WINDOW);
            if is_timed_out || !self.replicas.had_fallback(now, RETRY_WINDOW) {
                return Err(error);
            }
            self.replicas.request_poll();
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Tries each usable replica once, until all keys have a row.
    async fn load_from_replicas(
        self: &Arc<Self>,
        group: &CacheGroup,
        sink: &RowSink<'_, '_>,
    ) -> Result<(), PgError> {
        let mut error = unavailable("no read replica is usable");
        for replica in self.replicas.fallbacks() {
            match self.load_unfenced(group, sink, replica).await {
                Ok(()) => return Ok(()),
                Err(failure) => error = failure,
            }
            tracing::debug!(%error, "unfenced read from a replica failed");
        }
        Err(error)
    }

    /// Runs `work`, which needs the primary. With a `max_silence`, it is abandoned once the primary is unreachable.
    pub(super) async fn unless_primary_down<T>(
        self: &Arc<Self>,
        max_silence: Option<Duration>,
        work: Pin<&mut impl Future<Output = Result<T, PgError>>>,
    ) -> Result<T, PgError> {
        let Some(max_silence) = max_silence else {
            return work.await;
        };
        let outage = pin!(async {
            while self.outage(max_silence).is_none() {
                sleep(PROBE_INTERVAL.min(max_silence / 4)).await;
                self.probe_primary();
            }
        });
        tokio::select! {
            // Check for an outage first: a login that is started and dropped would waste the circuit breaker's probe.
            biased;
            () = outage => {
                let cause = self.primary.connections.last_error();
                Err(unavailable(cause.unwrap_or_else(|| "the database primary is not responding".to_owned())))
            }
            result = work => result,
        }
    }

    /// After a failed load, waits until the primary responds or proves unreachable. Returns when the outage began.
    async fn confirm_outage(self: &Arc<Self>, max_silence: Duration) -> Option<Instant> {
        let failed_at = Instant::now();
        loop {
            let (primary, now) = (self.replicas.reachability(), Instant::now());
            let outage = primary.outage(now, max_silence);
            let is_timed_out = now - failed_at > max_silence + PROBE_INTERVAL;
            if outage.is_some() || primary.has_responded(failed_at) || is_timed_out {
                return outage;
            }
            self.probe_primary();
            sleep(RESULT_INTERVAL).await;
        }
    }

    fn outage(&self, max_silence: Duration) -> Option<Instant> {
        let primary = self.replicas.reachability();
        primary.outage(Instant::now(), max_silence)
    }

    /// Probes the primary in a separate task, because cancelling the query would close its connection. One probe runs
    /// at a time, and ends within the query's timeout.
    fn probe_primary(self: &Arc<Self>) {
        if self.replicas.reachability().is_silent() || self.is_probing.swap(true, Ordering::AcqRel)
        {
            return;
        }
        let shared = Arc::clone(self);
        task::spawn(async move {
            shared.replicas.probe(&shared.primary).await;
            shared.is_probing.store(false, Ordering::Release);
        });
    }
}
