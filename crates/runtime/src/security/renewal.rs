//! Renews the process's mTLS certificate, and reloads its files when they change.

use std::sync::Arc;
use std::time::Duration;

use super::credentials::Credentials;
use super::metrics::Metrics;
use super::{Security, SecurityError, TlsState};
use crate::clock::calendar;
use crate::metrics::Registry;
use crate::shutdown::{Reloads, Shutdown};
use crate::task::spawn_blocking;

/// Maximum interval between checks of the files.
const RELOAD_INTERVAL: Duration = Duration::from_secs(10);

/// Number of checks per lifetime of a short-lived certificate.
const CHECKS_PER_LIFETIME: u32 = 30;

/// Upper limit for sleeps, because timers have a limited range.
pub(super) const MAX_SLEEP: Duration = Duration::from_secs(24 * 60 * 60);

impl Security {
    /// Registers the TLS metrics, and spawns a task that renews and reloads the certificate until `shutdown`.
    pub fn keep(&self, registry: &Registry, shutdown: &Shutdown) {
        let Some(shared) = &self.tls else {
            return;
        };
        let shared = Arc::clone(shared);
        let metrics = shared.metrics.get_or_init(|| Metrics::register(registry));
        let weak = Arc::downgrade(&shared);
        let (remaining_seconds, remaining_ratio) = (
            metrics.remaining_seconds.clone(),
            metrics.remaining_ratio.clone(),
        );
        let ca_remaining_seconds = registry.gauge("gcache_tls_ca_valid_seconds", &[]);
        registry.on_scrape(move || {
            let Some(shared) = weak.upgrade() else {
                return false;
            };
            let current = Arc::clone(&shared.current.borrow());
            let ca_remaining = current.ca_expires.duration_since(calendar());
            ca_remaining_seconds.set(ca_remaining.unwrap_or_default().as_secs_f64());
            let (not_before, expires) = current.validity_period;
            let seconds = expires.duration_since(calendar()).unwrap_or_default();
            let lifetime = expires.duration_since(not_before).unwrap_or_default();
            remaining_seconds.set(seconds.as_secs_f64());
            remaining_ratio.set((seconds.as_secs_f64() / lifetime.as_secs_f64()).clamp(0.0, 1.0));
            true
        });
        let reloads = shutdown.reloads();
        shutdown.spawn_critical_loop("mTLS certificate renewal", async move {
            refresh_loop(&shared, reloads).await;
        });
    }
}

async fn refresh_loop(shared: &Arc<TlsState>, mut reloads: Reloads) {
    let pause =
        (shared.lifetime / CHECKS_PER_LIFETIME).clamp(Duration::from_millis(100), RELOAD_INTERVAL);
    loop {
        reloads.tick(pause).await;
        let state = Arc::clone(shared);
        // File I/O can block.
        let result = spawn_blocking(move || refresh(&state)).await;
        let failed = match result {
            Ok(Ok(())) => None,
            Ok(Err(error)) => Some(error.to_string()),
            Err(error) => Some(error.to_string()),
        };
        shared.reload_error.lock().clone_from(&failed);
        if let Some(error) = failed {
            if let Some(metrics) = shared.metrics.get() {
                metrics.failed.increment(1);
            }
            tracing::error!(
                error,
                "failed to reload mTLS certificates, keeping the previous ones"
            );
        }
    }
}

/// Reloads the source if it has changed, and renews the certificate when due. If the source has become unusable,
/// renewal uses its previous contents.
pub(super) fn refresh(shared: &TlsState) -> Result<(), SecurityError> {
    let now = calendar();
    let build = |pem| Credentials::new(pem, &shared.identity, shared.lifetime, now);
    let (before, renew_at) = {
        let current = shared.current.borrow();
        (current.pem.clone(), current.renew_at)
    };
    let changed = match shared.source.read() {
        Ok(pem) if pem == before => Ok(None),
        Ok(pem) => build(pem).map(Some),
        Err(error) => Err(error),
    };
    let (next, outcome) = match changed {
        Ok(Some(next)) => {
            tracing::info!("mTLS certificates reloaded");
            (Some(next), Ok(()))
        }
        unchanged_or_failed => {
            let is_due = renew_at.is_some_and(|due| now >= due);
            let next = is_due.then(|| build(before)).transpose()?;
            (next, unchanged_or_failed.map(|_| ()))
        }
    };
    if let Some(next) = next {
        shared.current.send_replace(Arc::new(next));
    }
    outcome
}
