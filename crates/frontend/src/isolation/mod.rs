//! Watches for a network partition that isolates this frontend.
//!
//! A load balancer needs two health checks to remove a target, and until then least-outstanding-requests routing favors
//! a target that fails fast. So the frontend holds the requests that it cannot serve, and reports unready quickly.

mod detector;

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};

use self::detector::Detector;
use super::nodes::{Reachability, Routing};
use gcache_rpc::control::probe::{ORIGIN_TIMEOUT, reaches_origin};
use gcache_rpc::pipeline::Target;
use gcache_runtime::net::Caller;
use gcache_runtime::shutdown::Shutdown;

/// How often the pipelines are inspected while one of them is unreachable.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// How often the origin is probed while most nodes are unreachable.
const PROBE_INTERVAL: Duration = Duration::from_millis(500);

/// The maximum number of nodes that probe the origin concurrently.
const PROBING_NODES_MAX: usize = 3;

/// The frontend's isolation state, shared between clones.
#[derive(Clone)]
pub(super) struct Isolation {
    detector: Arc<Mutex<Detector>>,
    onsets: watch::Sender<()>,
    started: Instant,
    shutdown: Shutdown,
}

impl Isolation {
    /// Starts watching `routing` until shutdown.
    pub(super) fn start(
        routing: watch::Receiver<Arc<Routing>>,
        caller: Caller,
        shutdown: &Shutdown,
    ) -> Self {
        let isolation = Self {
            detector: Arc::default(),
            onsets: watch::Sender::new(()),
            started: Instant::now(),
            shutdown: shutdown.clone(),
        };
        let watcher = isolation.clone();
        shutdown.spawn_critical_loop("isolation watcher", async move {
            watcher.watch(&routing, &caller).await;
        });
        isolation
    }

    /// Whether most nodes and the origin are unreachable.
    pub(super) fn is_isolated(&self) -> bool {
        self.detector.lock().is_isolated()
    }

    /// Returns a receiver that changes whenever the frontend becomes isolated, or all nodes stop responding.
    pub(super) fn onsets(&self) -> watch::Receiver<()> {
        self.onsets.subscribe()
    }

    /// Whether a request that has just failed should be held.
    pub(super) fn holds(&self, routing: &Routing) -> bool {
        let reachability = routing.live_reachability();
        self.detector
            .lock()
            .holds(self.started.elapsed(), reachability)
    }

    /// Completes when held requests must end: the frontend has drained, and would cancel them without a response.
    pub(super) async fn released(&self) {
        self.shutdown.begun().await;
    }

    async fn watch(&self, routing: &watch::Receiver<Arc<Routing>>, caller: &Caller) {
        let current = || Arc::clone(&routing.borrow());
        loop {
            let (started_at, mut reaches_origin) = (Instant::now(), None);
            if current().live_reachability().is_minority() {
                let routing = current();
                let members = routing.reachable_members().take(PROBING_NODES_MAX);
                let targets = members.map(|member| Target::of(member, caller)).collect();
                reaches_origin = probe(targets).await;
            }
            let mut routings = routing.clone();
            let observed = Arc::clone(&routings.borrow_and_update());
            let reachability = observed.live_reachability();
            let detector = self.observe(reachability, reaches_origin);
            match reaches_origin {
                // A refused probe fails immediately, so back-to-back probes would not be independent samples.
                Some(_) if detector.is_undecided() => {
                    sleep_until(started_at + ORIGIN_TIMEOUT).await
                }
                Some(_) => sleep(PROBE_INTERVAL).await,
                None => sleep(CHECK_INTERVAL).await,
            }
            if reachability.reachable == reachability.members && !detector.is_partitioned() {
                tokio::select! {
                    () = observed.any_unreachable() => {}
                    _ = routings.changed() => {}
                }
            }
        }
    }

    fn observe(&self, reachability: Reachability, reaches_origin: Option<bool>) -> Detector {
        let mut detector = self.detector.lock();
        let (was_isolated, was_partitioned) = (detector.is_isolated(), detector.is_partitioned());
        detector.observe(self.started.elapsed(), reachability, reaches_origin);
        if detector.is_partitioned() && !was_partitioned {
            self.onsets.send_replace(());
        }
        let Reachability {
            reachable, members, ..
        } = reachability;
        match (was_isolated, detector.is_isolated()) {
            (false, true) => tracing::warn!(
                reachable,
                members,
                "frontend is isolated: most nodes and the origin are unreachable"
            ),
            (true, false) => tracing::info!(reachable, members, "frontend is no longer isolated"),
            _ => {}
        }
        *detector
    }
}

/// Whether any of these nodes reaches the origin; `None` if none responds.
async fn probe(targets: Vec<Target>) -> Option<bool> {
    let mut probes: FuturesUnordered<_> = targets.into_iter().map(reaches_origin).collect();
    let mut result = None;
    while result != Some(true)
        && let Some(next) = probes.next().await
    {
        result = result.max(next);
    }
    result
}
