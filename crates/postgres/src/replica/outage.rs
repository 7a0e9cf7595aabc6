//! Tracks whether the primary is reachable, and which replicas are eligible as fallbacks.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, timeout};

use super::fallback::Comparison;
use super::lineage::PrimaryWal;
use super::reachability::{QueryOutcome, Reachability};
use super::{LOGIN_TIMEOUT, Replica, ReplicaStatus, Replicas, history, wal};
use crate::error::{PgError, unavailable};
use crate::pool::server::Server;
use gcache_core::cache::LoadErrorKind;

impl Replicas {
    /// Reads the primary's WAL position, and updates its reachability from the outcome.
    ///
    /// # Errors
    /// The primary does not respond, or is a former primary.
    pub(super) async fn sample_primary(&self, primary: &Server) -> Result<PrimaryWal, PgError> {
        let (started, limit) = (Instant::now(), primary.response_timeout(LOGIN_TIMEOUT));
        // A starting node delays its own logins, and a shared connection delays the query behind loads.
        let may_log_in =
            primary.timelines().is_released() && primary.connections.permits.limit() > 0;
        if may_log_in && limit == LOGIN_TIMEOUT {
            self.reachability.lock().begin(started);
        }
        let result = timeout(limit, query(primary)).await;
        let outcome = match (&result, primary.connections.dialer().is_rejected()) {
            (Ok(Ok(_)), _) | (Ok(Err(_)), Some(true)) => QueryOutcome::Responded,
            (Err(_), _) | (Ok(Err(_)), Some(false)) if may_log_in => QueryOutcome::Unreachable,
            _ => QueryOutcome::Inconclusive,
        };
        self.reachability.lock().end(started, outcome);
        result.unwrap_or_else(|_| {
            let message = format!("the primary did not report its WAL position within {limit:?}");
            Err(PgError::new(LoadErrorKind::Timeout, message))
        })
    }

    /// Samples the primary only to update its [`reachability`](Self::reachability).
    pub async fn probe(&self, primary: &Server) {
        let _recorded = self.sample_primary(primary).await;
    }

    pub fn reachability(&self) -> Reachability {
        *self.reachability.lock()
    }

    /// Whether there is a sample of the primary to verify replicas against.
    pub(crate) fn has_seen_primary(&self) -> bool {
        self.primary.lock().is_some()
    }

    /// The replicas that may serve unfenced reads, the least busy first.
    pub fn fallbacks(&self) -> Vec<Arc<Replica>> {
        let usable = self
            .all
            .iter()
            .filter(|replica| *replica.is_fallback.borrow());
        let mut usable: Vec<_> = usable.cloned().collect();
        fastrand::shuffle(&mut usable);
        usable.sort_by_cached_key(|replica| replica.server.lanes.counts().in_flight);
        usable
    }

    /// Whether any replica was eligible for unfenced reads within `window` before `now`.
    pub(crate) fn had_fallback(&self, now: Instant, window: Duration) -> bool {
        let times = self
            .all
            .iter()
            .filter_map(|replica| replica.status.lock().fallback_at);
        times
            .max()
            .is_some_and(|at| now.saturating_duration_since(at) < window)
    }

    /// Whether a replica is eligible for unfenced reads, based on the latest replica and primary samples.
    pub(super) fn may_fall_back(&self, replica: &Replica, status: &mut ReplicaStatus) -> bool {
        let primary = self.primary.lock().clone();
        let (Some((wal, replica_sampled_at)), Some(primary)) = (&status.sample, primary) else {
            return false;
        };
        let (timelines, sampled_at) = (replica.server.timelines(), wal::sampled_at(&primary));
        let lag = self
            .flushes
            .lock()
            .lag(wal.replayed.lsn, sampled_at.min(*replica_sampled_at));
        let comparison = Comparison {
            is_consistent: status.lineage.is_consistent(wal, &primary),
            timeline: wal.replayed.timeline,
            primary_timeline: primary.inserted.timeline,
            highest_timeline: timelines.highest(wal.identity.system_id),
            is_primary_superseded: timelines.valid_since() > sampled_at,
            lag,
            replayed_lsn: wal.replayed.lsn,
            primary_flushed_lsn: primary.flushed,
        };
        status
            .eligibility
            .update(comparison, self.max_lag, Instant::now())
    }
}

impl Replica {
    pub(super) fn set_fallback(&self, status: &mut ReplicaStatus, is_fallback: bool) {
        let was_fallback = self.is_fallback.send_replace(is_fallback);
        if is_fallback || was_fallback {
            status.fallback_at = Some(Instant::now());
        }
    }

    /// Waits until the replica is no longer eligible for unfenced reads.
    pub(crate) async fn excluded_as_fallback(&self) {
        let mut is_fallback = self.is_fallback.subscribe();
        // The sender lives as long as `self`.
        let _excluded = is_fallback.wait_for(|is_fallback| !*is_fallback).await;
    }
}

async fn query(primary: &Server) -> Result<PrimaryWal, PgError> {
    let sample = primary.query_monitor(async |connection| {
        let wal = wal::primary(connection).await?;
        if connection.is_superseded() {
            return Err(unavailable("the database primary has changed"));
        }
        Ok(wal)
    });
    let wal = sample.await?;
    primary.verify(history(&wal.identity, wal.inserted))?;
    Ok(wal)
}
