//! What is counted of connections between processes, and told of those that are refused.

use std::net::SocketAddr;
use std::time::Duration;

use metrics::{Counter, Gauge};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::Port;
use super::trust::Refusal;
use crate::metrics::Registry;

/// How often refusals are told: whoever scans ports is not to fill the log.
const TOLD_EVERY: Duration = Duration::from_secs(10);

/// Counts what comes to the ports between processes.
pub(super) struct Metrics {
    registry: Registry,
    accepted: [[Counter; 2]; Port::ALL.len()],
    /// For how long the own certificate is still valid.
    pub(super) valid: Gauge,
    /// The same as a part of its life.
    pub(super) left: Gauge,
    /// Attempts to renew it that failed.
    pub(super) failed: Counter,
    told: Mutex<Option<Instant>>,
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
            valid: registry.gauge("gcache_tls_certificate_valid_seconds", &[]),
            left: registry.gauge("gcache_tls_certificate_left_ratio", &[]),
            failed: registry.counter("gcache_tls_failed_renewals_total", &[]),
            told: Mutex::new(None),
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
        let mut told = self.told.lock();
        if told.is_none_or(|told| told.elapsed() >= TOLD_EVERY) {
            *told = Some(Instant::now());
            let from = from.map(|from| from.ip().to_string()).unwrap_or_default();
            tracing::warn!(from, port = port.label(), reason = %refusal, "incoming connection rejected");
        }
    }
}
