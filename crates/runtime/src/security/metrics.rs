//! mTLS metrics, and logging of rejected connections.

use std::net::SocketAddr;
use std::time::Duration;

use metrics::{Counter, Gauge};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::Port;
use super::trust::Refusal;
use crate::metrics::Registry;

/// Minimum interval between logged rejections, so that a port scan cannot flood the logs.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Metrics of incoming cluster connections and of the process's certificate.
pub(super) struct Metrics {
    registry: Registry,
    accepted: [[Counter; 2]; Port::ALL.len()],
    /// The certificate's remaining validity, in seconds.
    pub(super) remaining_seconds: Gauge,
    /// The remaining validity as a fraction of the lifetime.
    pub(super) remaining_ratio: Gauge,
    /// Failed renewals.
    pub(super) failed: Counter,
    last_logged: Mutex<Option<Instant>>,
}

impl Metrics {
    pub(super) fn register(registry: &Registry) -> Self {
        let accepted = |port: Port| {
            ["none", "tls"].map(|encryption| {
                let labels = [("port", port.label()), ("encryption", encryption)];
                registry.counter("gcache_tls_accepted_connections_total", &labels)
            })
        };
        Self {
            registry: registry.clone(),
            accepted: Port::ALL.map(accepted),
            remaining_seconds: registry.gauge("gcache_tls_certificate_valid_seconds", &[]),
            remaining_ratio: registry.gauge("gcache_tls_certificate_left_ratio", &[]),
            failed: registry.counter("gcache_tls_failed_renewals_total", &[]),
            last_logged: Mutex::new(None),
        }
    }

    pub(super) fn accepted(&self, port: Port, is_encrypted: bool) {
        self.accepted[port as usize][usize::from(is_encrypted)].increment(1);
    }

    pub(super) fn refused(&self, port: Port, refusal: Refusal, from: Option<SocketAddr>) {
        let labels = [("port", port.label()), ("reason", refusal.label())];
        let counter = self
            .registry
            .counter("gcache_tls_refused_connections_total", &labels);
        counter.increment(1);
        let mut last_logged = self.last_logged.lock();
        if last_logged.is_none_or(|last_logged| last_logged.elapsed() >= LOG_INTERVAL) {
            *last_logged = Some(Instant::now());
            let from = from.map(|from| from.ip().to_string()).unwrap_or_default();
            tracing::warn!(from, port = port.label(), reason = %refusal, "incoming connection rejected");
        }
    }
}
