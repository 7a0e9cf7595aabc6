//! Counts the connections and misses of each token, and enforces its connection limit.

use std::num::NonZeroUsize;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use metrics::{Counter, Gauge};

use crate::request::problem::Problem;
use gcache_runtime::metrics::Registry;

/// The users of one entry of `frontend.tokens`, over both protocols.
pub(super) struct Client {
    name: String,
    max_connections: usize,
    connections: AtomicUsize,
    connections_gauge: Gauge,
    refused_connections: Counter,
    misses: Counter,
}

/// Counts a connection against its token until it is dropped.
pub(crate) struct ConnectionPermit(Arc<Client>);

impl Client {
    pub(super) fn new(
        name: &str,
        max_connections: Option<NonZeroUsize>,
        registry: &Registry,
    ) -> Self {
        let labels = [("token", name)];
        Self {
            name: name.to_owned(),
            max_connections: max_connections.map_or(usize::MAX, NonZeroUsize::get),
            connections: AtomicUsize::new(0),
            connections_gauge: registry.gauge("gcache_frontend_token_connections", &labels),
            refused_connections: registry
                .counter("gcache_frontend_token_refused_connections_total", &labels),
            misses: registry.counter("gcache_frontend_token_misses_total", &labels),
        }
    }

    pub(super) fn connect(self: &Arc<Self>) -> Result<ConnectionPermit, Problem> {
        let add = |open| (open < self.max_connections).then_some(open + 1);
        if self
            .connections
            .fetch_update(Relaxed, Relaxed, add)
            .is_err()
        {
            self.refused_connections.increment(1);
            return Err(Problem::too_many_connections(
                &self.name,
                self.max_connections,
            ));
        }
        self.connections_gauge.increment(1.0);
        Ok(ConnectionPermit(Arc::clone(self)))
    }

    pub(super) fn is_full(&self) -> bool {
        self.connections.load(Relaxed) >= self.max_connections
    }

    pub(super) fn count_misses(&self, misses: u64) {
        self.misses.increment(misses);
    }
}

impl ConnectionPermit {
    pub(super) fn is_for(&self, client: &Arc<Client>) -> bool {
        Arc::ptr_eq(&self.0, client)
    }

    /// Counts misses of the connection's token.
    pub(crate) fn count_misses(&self, misses: u64) {
        self.0.count_misses(misses);
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        self.0.connections.fetch_sub(1, Relaxed);
        self.0.connections_gauge.decrement(1.0);
    }
}
