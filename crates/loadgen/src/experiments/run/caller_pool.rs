//! A pool of callers that send requests simultaneously, each on its own connection.

use std::sync::Arc;

use futures_util::stream::{self, StreamExt};
use http::Method;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::load_target::LoadTarget;
use crate::connection::{AttemptResult, Connection, Route};
use crate::keys::Keys;
use crate::{Client, routes};
use gcache_runtime::client::{OF_COMMANDS, ask_as, key_url};

/// The maximum number of concurrent connection attempts.
const MAX_CONCURRENT_CONNECTS: usize = 64;

/// The maximum number of concurrent deletes.
const MAX_CONCURRENT_DELETES: usize = 16;

/// The callers for one cache group.
pub(super) struct CallerPool {
    target: LoadTarget,
    group: String,
    routes: Vec<Route>,
    keys: Arc<Keys>,
    connections: Vec<Connection>,
}

/// The results of a wave's requests.
#[derive(Clone, Debug, Default)]
pub(super) struct Responses {
    /// The latencies of the 200 and 404 responses, in microseconds.
    pub(super) latencies_us: Vec<u64>,
    /// Requests rejected with 429 or 503.
    pub(super) refused: u64,
    /// Requests that got another error or no response.
    pub(super) failed: u64,
}

impl CallerPool {
    /// Creates an empty pool.
    ///
    /// # Errors
    /// No frontend can be reached.
    pub(super) async fn new(target: &LoadTarget, group: &str) -> anyhow::Result<Self> {
        let plan = target.plan(group)?;
        let keys = Arc::new(Keys::new(&plan));
        Ok(Self {
            routes: routes(Client::NoRetries, &plan, &target.visitor, &keys, false).await?,
            target: target.clone(),
            group: plan.group,
            keys,
            connections: Vec::new(),
        })
    }

    /// Grows the pool to `callers` connections. A failed connection is retried on its first request.
    pub(super) async fn grow(&mut self, callers: usize) {
        let missing = self.connections.len()..callers;
        let opened = missing.map(|number| {
            let mut connection = Connection::new(self.routes[number % self.routes.len()].clone());
            async move {
                connection.open().await;
                connection
            }
        });
        let opened = stream::iter(opened).buffer_unordered(MAX_CONCURRENT_CONNECTS);
        self.connections.extend(opened.collect::<Vec<_>>().await);
    }

    /// Sends `callers` concurrent requests, round-robin over `keys` keys starting at `first`. All latencies are
    /// measured from the same instant.
    ///
    /// Not cancel-safe: cancellation drops the pool's connections.
    pub(super) async fn send_wave(&mut self, callers: usize, first: u64, keys: u64) -> Responses {
        self.grow(callers).await;
        let rest = self.connections.split_off(callers);
        let mut tasks = JoinSet::new();
        let start = Instant::now();
        for (number, mut connection) in self.connections.drain(..).enumerate() {
            let (names, index) = (Arc::clone(&self.keys), first + number as u64 % keys);
            tasks.spawn(async move {
                let outcome = connection.get(&names, index).await;
                (connection, outcome)
            });
        }
        let mut responses = Responses::default();
        while let Some(result) = tasks.join_next().await {
            // The panic hook has already reported any panic.
            if let Ok((connection, outcome)) = result {
                responses.count(start, &outcome);
                self.connections.push(connection);
            }
        }
        self.connections.extend(rest);
        responses
    }

    /// Reads each of the first `keys` keys once, `callers` at a time.
    pub(super) async fn read_each(&mut self, callers: usize, keys: u64) {
        for first in (1..=keys).step_by(callers) {
            self.send_wave(callers, first, callers as u64).await;
        }
    }

    /// Deletes keys or, with `is_expired`, marks them for a refresh on the next read.
    ///
    /// # Errors
    /// A `DELETE` request failed.
    pub(super) async fn delete(
        &self,
        first: u64,
        keys: u64,
        is_expired: bool,
    ) -> anyhow::Result<()> {
        let query = if is_expired { "?expire" } else { "" };
        let deletes = (first..first + keys).map(async |key| {
            let url = &self.target.urls[0];
            let url = key_url(url, &self.group, &self.keys.key(key)) + query;
            let credentials = &self.target.visitor;
            let response = ask_as(credentials, Method::DELETE, &url, OF_COMMANDS).await?;
            anyhow::ensure!(response.status.is_success(), "{url}: {}", response.status);
            Ok(())
        });
        let mut deletes = stream::iter(deletes).buffer_unordered(MAX_CONCURRENT_DELETES);
        while let Some(result) = deletes.next().await {
            result?;
        }
        Ok(())
    }
}

impl Responses {
    fn count(&mut self, start: Instant, outcome: &AttemptResult) {
        match outcome.result.as_ref().map(|reply| reply.status) {
            Ok(200 | 404) => {
                let wait = outcome.ended.saturating_duration_since(start);
                self.latencies_us
                    .push(u64::try_from(wait.as_micros()).unwrap_or(u64::MAX));
            }
            Ok(429 | 503) => self.refused += 1,
            Ok(_) | Err(_) => self.failed += 1,
        }
    }

    /// Merges the results of another round.
    pub(super) fn add(&mut self, other: Self) {
        self.latencies_us.extend(other.latencies_us);
        self.refused += other.refused;
        self.failed += other.failed;
    }

    /// The latency at quantile `fraction`, in milliseconds; 0 if no request was served.
    pub(super) fn quantile_ms(&mut self, fraction: f64) -> f64 {
        self.latencies_us.sort_unstable();
        let rank = (self.latencies_us.len() as f64 * fraction).ceil() as usize;
        let found = self.latencies_us.get(rank.saturating_sub(1));
        found.map_or(0.0, |us| *us as f64 / 1e3)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quantile_is_the_wait_of_one_caller() {
        let mut responses = Responses {
            latencies_us: (1..=200).rev().map(|n| n * 1000).collect(),
            ..Responses::default()
        };
        let quantiles = [0.5, 0.99, 1.0].map(|fraction| responses.quantile_ms(fraction));
        assert_eq!(quantiles, [100.0, 198.0, 200.0]);
        assert_eq!(Responses::default().quantile_ms(0.5), 0.0);
    }
}
