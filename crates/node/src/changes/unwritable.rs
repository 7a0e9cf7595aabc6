//! Reports published tables on which UPDATE and DELETE fail, in the reader's log and in a gauge.
//!
//! The check uses a connection of the loads, so it delays no invalidation and also works without a stream.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::Duration;

use tokio::time::timeout;

use super::context::Context;
use crate::diagnostics::audit::abridged;
use gcache_core::changes::Snapshot;
use gcache_core::topology::view::View;
use gcache_postgres::Administration;

/// The longest pause between checks, which is otherwise half of the lowest `max_staleness`.
const MAX_INTERVAL: Duration = Duration::from_secs(30);

/// Timeout for one check, including the wait for a connection.
const CHECK_TIMEOUT: Duration = Duration::from_secs(15);

/// Checks the publication whenever this node is the reader.
pub(super) async fn run(context: &Context, origin: &dyn Administration) -> Infallible {
    loop {
        context.until_view(|view| context.is_reader(view)).await;
        let mut monitor = Monitor::default();
        // Sampling the role keeps the state across consecutive terms.
        while context.is_reader(&context.view()) {
            monitor.check(context, origin).await;
            let pause = interval(&context.view());
            let shortened = context.until_view(|view| interval(view) < pause);
            let _elapsed = timeout(pause, shortened).await;
        }
        context.metrics.unwritable_tables.set(0.0);
    }
}

fn interval(view: &View) -> Duration {
    view.cache_groups()
        .filter_map(|group| Some(group.definition.follow.as_ref()?.max_staleness / 2))
        .fold(MAX_INTERVAL, Duration::min)
}

#[derive(Default)]
struct Monitor {
    problems: BTreeSet<String>,
    /// The snapshots that preceded the last two checks. One is not enough: a commit is visible to snapshots just before
    /// it reaches the catalog caches.
    checked: [Option<Snapshot>; 2],
    has_warned: bool,
}

impl Monitor {
    /// Reads the catalog, unless the reader has seen that nothing was committed since the last checks.
    async fn check(&mut self, context: &Context, origin: &dyn Administration) {
        let snapshot = context.probed_snapshot.lock().take();
        if snapshot.is_some() && self.checked.iter().all(|it| *it == snapshot) {
            return;
        }
        let error = match timeout(CHECK_TIMEOUT, origin.unwritable_tables()).await {
            Ok(Ok(problems)) => {
                self.checked = [self.checked[1].take(), snapshot];
                self.has_warned = false;
                context.metrics.unwritable_tables.set(problems.len() as f64);
                return self.log_changes(problems.into_iter().collect());
            }
            Ok(Err(error)) => error.message,
            Err(_) => format!("PostgreSQL did not respond within {CHECK_TIMEOUT:?}"),
        };
        // Without a snapshot, the reader has logged its own failure.
        if snapshot.is_some() && !self.has_warned {
            self.has_warned = true;
            tracing::warn!(%error, "failed to check whether the published tables are writable");
        }
    }

    fn log_changes(&mut self, problems: BTreeSet<String>) {
        for problem in abridged(problems.difference(&self.problems).cloned().collect()) {
            tracing::error!(%problem, "a published table is unwritable");
        }
        if problems.len() < self.problems.len() {
            tracing::info!(
                remaining = problems.len(),
                "unwritable tables have been repaired"
            );
        }
        self.problems = problems;
    }
}
