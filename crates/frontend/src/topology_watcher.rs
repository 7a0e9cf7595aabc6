//! The topology watcher, which keeps a frontend's view up to date.
//!
//! It fetches the topology from the leader once, so that the first view includes every acknowledged change, and then
//! streams updates from any node. Without a leader, it starts with the newest topology that any node has. It keeps the
//! last view while no node responds. It accepts a newer epoch of the same cluster, or a cluster that supersedes it, and
//! switches away from a node that is unresponsive or isolated.
//!
//! Before the first topology it queries all seeds, and selects no cluster while they belong to several. It does so
//! again if its cluster has been replaced.

use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{self, Stream, StreamExt};
use metrics::Gauge;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::nodes::Routing;
use super::seeds::Seeds;
use gcache_core::membership::obstacle::listed;
use gcache_core::membership::orphan::Orphan;
use gcache_core::membership::split::Selection;
use gcache_core::topology::state::State;
use gcache_core::topology::state::versions::MIN_CLUSTER_VERSION;
use gcache_core::topology::view::View;
use gcache_rpc::control::leader::Search;
use gcache_rpc::control::seed_monitor::{NOT_JOINED, SeedMonitor};
use gcache_rpc::control::watch::{Topologies, follow};
use gcache_rpc::control::{RequestFailure, announce_stop, from_wire, reasons, watch as open};
use gcache_rpc::control_proto::{Process, Topology, WatchRequest};
use gcache_rpc::pipeline::Target;
use gcache_runtime::clock::Clock;
use gcache_runtime::discovery::Discovery;
use gcache_runtime::metrics::Registry;
use gcache_runtime::net::{Caller, jittered, race};
use gcache_runtime::shutdown::Shutdown;
use gcache_runtime::task::{boxed, join_all};
use gcache_types::ids::{ClusterId, Epoch};

/// How long a node may take to open a stream.
const OPEN_TIMEOUT: Duration = Duration::from_secs(1);

/// The delay before the next node is tried in parallel.
const STAGGER: Duration = Duration::from_millis(100);

/// The timeout of a request to the leader. It covers an election and a quorum round trip.
const LEADER_TIMEOUT: Duration = Duration::from_secs(4);

/// The timeout of the search for the leader, after which the newest topology of any node is used. It covers an
/// election, and keeps unresponsive nodes from blocking startup.
const PULL_TIMEOUT: Duration = Duration::from_secs(3);

/// The idle timeout of a stream. Nodes send a message every second.
const IDLE_TIMEOUT: Duration = Duration::from_secs(3);

/// The maximum number of consecutive messages in which a node may report that it is isolated.
const ISOLATED_MAX: u32 = 5;

/// The pause between two rounds. Jitter shortens it by up to half.
const PAUSE: Duration = Duration::from_millis(400);

/// Added to the pause between two queries of seeds that belong to different clusters.
const SPLIT_PAUSE: Duration = Duration::from_secs(1);

/// How long the selected cluster may yield no topology before the seeds are queried again.
const RESELECT_AFTER: Duration = Duration::from_secs(10);

/// The maximum time by which an unresponsive node can delay this frontend's shutdown.
const STOP_NOTICE_TIMEOUT: Duration = Duration::from_millis(500);

/// The maximum number of nodes that are tried in one round.
const ROUND_MAX: usize = 16;

/// The initial interval between warnings that no node responds. It doubles after each warning.
const WARN_AFTER: Duration = Duration::from_secs(5);

/// The maximum interval between those warnings.
const WARN_EVERY_MAX: Duration = Duration::from_secs(300);

/// Exponential backoff for the warning that no node provides the topology.
#[derive(Debug, Default)]
struct WarningBackoff {
    next: Option<(Instant, Duration)>,
}

impl WarningBackoff {
    /// Whether to log a round that failed at `now`. If so, advances the backoff.
    fn is_due(&mut self, now: Instant) -> bool {
        let (due, interval) = self.next.unwrap_or((now, WARN_AFTER));
        if now < due {
            return false;
        }
        self.next = Some((now + interval, (interval * 2).min(WARN_EVERY_MAX)));
        true
    }
}

/// Discovers nodes through the seeds, and publishes their topology as views.
pub(super) struct TopologyWatcher {
    seeds: Seeds,
    known_clusters: Gauge,
    caller: Caller,
    process: Process,
    /// The cluster that the first topology must come from.
    selected: Option<ClusterId>,
    /// Seeds that did not report the selected cluster. The first round skips them, so they delay the start only once.
    skipped: Vec<Target>,
    /// The cluster of the current view.
    cluster: watch::Sender<Option<ClusterId>>,
    /// The node whose stream ended most recently.
    previous: Option<Target>,
    /// Whether a node of an unrelated cluster has responded in this round.
    has_seen_other: bool,
    views: watch::Sender<Arc<View>>,
}

impl TopologyWatcher {
    /// Creates a watcher with an empty view, and the receiver of its views. `process` is reported to the nodes.
    pub(super) fn new(
        discovery: Discovery,
        caller: Caller,
        process: Process,
        registry: &Registry,
    ) -> (Self, watch::Receiver<Arc<View>>) {
        let empty = State::unknown(ClusterId::default()).view();
        let empty = empty.expect("an empty topology has a valid view");
        let (views, view) = watch::channel(Arc::new(empty));
        let cluster = watch::Sender::new(None);
        let watcher = Self {
            seeds: Seeds {
                discovery,
                monitor: SeedMonitor::default(),
                caller: caller.clone(),
                cluster: cluster.subscribe(),
            },
            known_clusters: SeedMonitor::gauge(registry),
            caller,
            process,
            selected: None,
            skipped: Vec::new(),
            cluster,
            previous: None,
            has_seen_other: false,
            views,
        };
        (watcher, view)
    }

    pub(super) fn seeds(&self) -> Seeds {
        self.seeds.clone()
    }

    fn cluster(&self) -> Option<ClusterId> {
        *self.cluster.borrow()
    }

    /// Watches the topology until shutdown, and reports the epoch of `routing` to the watched node.
    pub(super) async fn run(mut self, routing: watch::Receiver<Arc<Routing>>, shutdown: Shutdown) {
        let gauge = self.known_clusters.clone();
        let monitoring = boxed(self.seeds().watch(gauge, routing.clone()));
        tokio::select! {
            () = self.watch(&routing) => {}
            () = monitoring => {}
            () = shutdown.begun() => {}
        }
        // A shutdown caused by a failed critical task is a crash, and is not announced.
        if shutdown.failure().is_none() {
            self.announce_stop().await;
        }
    }

    /// Notifies all members that this frontend is stopping, so that none reports it as lost. Best effort.
    async fn announce_stop(&self) {
        let targets = self.members();
        let mut notices = Vec::new();
        for target in &targets {
            notices.push(announce_stop(
                target,
                self.process.clone(),
                STOP_NOTICE_TIMEOUT,
            ));
        }
        let _timed_out = timeout(STOP_NOTICE_TIMEOUT, join_all(notices)).await;
    }

    async fn watch(&mut self, routing: &watch::Receiver<Arc<Routing>>) {
        let mut is_current = false;
        let mut backoff = WarningBackoff::default();
        self.seeds.discovery.settled().await;
        let mut select_at = Instant::now();
        let (mut orphan, clock) = (Orphan::default(), Clock::start());
        loop {
            if std::mem::take(&mut self.has_seen_other) {
                let view = Arc::clone(&self.views.borrow());
                if boxed(self.seeds.is_orphaned(&mut orphan, &view, clock)).await {
                    tracing::warn!("the cluster has been replaced, selecting one again");
                    self.cluster.send_replace(None);
                    (is_current, select_at) = (false, Instant::now());
                }
            }
            if self.cluster().is_none() && Instant::now() >= select_at {
                self.select_cluster(&mut backoff).await;
                select_at = Instant::now() + RESELECT_AFTER;
            }
            is_current = is_current || timeout(PULL_TIMEOUT, self.pull()).await == Ok(true);
            if !is_current && self.cluster().is_none() {
                self.start_with_newest().await;
            }
            let targets = self.targets();
            self.skipped.clear();
            match self.open(&targets, routing).await {
                Ok((target, first, topologies)) => {
                    backoff = WarningBackoff::default();
                    if let Err(error) = self.stream(&target, first, topologies).await {
                        tracing::debug!(%error, "topology stream failed");
                    }
                    tracing::info!(%target, "topology stream ended");
                    self.previous = Some(target);
                }
                Err(errors) => self.warn(&mut backoff, &targets, &reasons(&errors)),
            }
            tokio::time::sleep(jittered(PAUSE)).await;
        }
    }

    /// Waits until the seeds identify one cluster.
    async fn select_cluster(&mut self, backoff: &mut WarningBackoff) {
        let (monitor, began) = (self.seeds.monitor.clone(), Instant::now());
        loop {
            let (mut targets, started) = (self.seeds.targets(), Instant::now());
            let errors = monitor.refresh(&targets).await;
            monitor.export(&self.known_clusters, None);
            let clusters = monitor.known();
            // Slow seeds may be overloaded, so they lengthen the pause.
            let pause = PAUSE + started.elapsed();
            let (reason, pause) = match clusters.select() {
                Selection::One(cluster) => {
                    targets.retain(|seed| clusters.cluster_of(&seed.to_string()) != Some(cluster));
                    (self.selected, self.skipped) = (Some(cluster), targets);
                    return;
                }
                Selection::Ambiguous(split) => (split.to_string(), pause + SPLIT_PAUSE),
                Selection::Unknown => (reasons(&errors), pause),
            };
            // Nodes that start together with this frontend need a moment to form their cluster.
            if began.elapsed() >= WARN_AFTER || !reason.ends_with(NOT_JOINED) {
                self.warn(backoff, &targets, &reason);
            }
            tokio::time::sleep(jittered(pause)).await;
        }
    }

    /// Logs that a round yielded no topology, unless that was logged recently.
    fn warn(&self, backoff: &mut WarningBackoff, targets: &[Target], reason: &str) {
        if backoff.is_due(Instant::now()) {
            let candidates: Vec<_> = targets.iter().map(ToString::to_string).collect();
            tracing::warn!(
                asked = listed(&candidates),
                reason,
                has_topology = self.cluster().is_some(),
                "failed to get the topology from any node"
            );
        }
    }

    /// Opens a stream to the first node that sends a message. A stopping node may accept a stream and close it at once.
    async fn open(
        &self,
        targets: &[Target],
        routing: &watch::Receiver<Arc<Routing>>,
    ) -> Result<(Target, Topology, Topologies), Vec<RequestFailure>> {
        let request = WatchRequest {
            epoch: self.views.borrow().epoch().0,
            follower: Some(self.process.clone()),
            ..WatchRequest::default()
        };
        race(targets, STAGGER, async |target| {
            let routing = routing.clone();
            let epochs = move || epochs(routing.clone());
            let mut topologies = follow(target, request.clone(), OPEN_TIMEOUT, epochs).await?;
            let first = next(target, &mut topologies, OPEN_TIMEOUT).await?;
            if let Ok(state) = State::decode(&first.state) {
                let checked = state.check_minimum_version();
                checked.map_err(|reason| RequestFailure::new(target, reason))?;
            }
            Ok((target.clone(), first, topologies))
        })
        .await
    }

    /// The members of the current view.
    fn members(&self) -> Vec<Target> {
        let view = Arc::clone(&self.views.borrow());
        let target = |member| Target::of(member, &self.caller);
        view.members().iter().map(target).collect()
    }

    /// Returns the nodes to try, in order.
    fn targets(&self) -> Vec<Target> {
        let mut members = self.members();
        fastrand::shuffle(&mut members);
        let mut seeds = self.seeds.targets();
        seeds.retain(|seed| !self.skipped.contains(seed));
        round(members, seeds.into_iter(), self.previous.as_ref())
    }

    /// Fetches and applies the leader's topology. Returns false if no leader responds.
    async fn pull(&mut self) -> bool {
        let mut targets = self.targets();
        fastrand::shuffle(&mut targets);
        let mut search = Search::new(targets, ROUND_MAX, self.caller.clone());
        while let Some(target) = search.next() {
            let request = WatchRequest {
                linearizable: true,
                ..WatchRequest::default()
            };
            let first = match first(&target, request, LEADER_TIMEOUT).await {
                Ok(first) => first,
                Err(error) => {
                    tracing::debug!(%error, "failed to fetch the topology");
                    search.record_failure(target);
                    continue;
                }
            };
            if let Some(redirect) = &first.redirect {
                search.follow(redirect);
            } else if self.accept(&target, &first) {
                return true;
            }
        }
        false
    }

    /// Fetches and applies the newest topology that any node has.
    async fn start_with_newest(&mut self) {
        let candidates = self.targets().into_iter().map(async |target| {
            let request = WatchRequest::default();
            let first = first(&target, request, OPEN_TIMEOUT).await.ok()?;
            Some((first.epoch, target, first))
        });
        let responses = join_all(candidates).await;
        let newest = responses
            .into_iter()
            .flatten()
            .max_by_key(|(epoch, ..)| *epoch);
        if let Some((_, target, topology)) = newest {
            self.accept(&target, &topology);
        }
    }

    /// Applies one node's updates until the stream times out or closes, or the node is isolated.
    async fn stream(
        &mut self,
        target: &Target,
        first: Topology,
        mut topologies: Topologies,
    ) -> Result<(), RequestFailure> {
        let (mut isolated, mut topology) = (0, first);
        loop {
            if from_wire(&topology.cluster).map(ClusterId) != self.cluster() {
                return self.check_other_cluster(target).await;
            }
            isolated = if topology.is_isolated {
                isolated + 1
            } else {
                0
            };
            let is_accepted = topology.state.is_empty() || self.accept(target, &topology);
            if !is_accepted || isolated > ISOLATED_MAX {
                return Ok(());
            }
            topology = next(target, &mut topologies, IDLE_TIMEOUT).await?;
        }
    }

    /// Fetches the full topology from a node of another cluster, which may supersede the current one. Epochs are not
    /// comparable across clusters.
    async fn check_other_cluster(&mut self, target: &Target) -> Result<(), RequestFailure> {
        let request = WatchRequest::default();
        let topology = first(target, request, OPEN_TIMEOUT).await?;
        self.accept(target, &topology);
        Ok(())
    }

    /// Applies a topology if it is newer. Returns false if it is invalid, too old, or belongs to an unrelated cluster.
    fn accept(&mut self, target: &Target, topology: &Topology) -> bool {
        // The node has not joined a cluster yet.
        if topology.state.is_empty() {
            return false;
        }
        let state = match State::decode(&topology.state) {
            Ok(state) => state,
            Err(error) => {
                tracing::error!(%target, %error, "failed to decode the topology");
                return false;
            }
        };
        // `open` reports this.
        if state.version() < MIN_CLUSTER_VERSION {
            return false;
        }
        let current_epoch = self.views.borrow().epoch();
        if let Some(cluster) = self.cluster().or(self.selected) {
            let other = state.cluster();
            if self.cluster() == Some(other) && state.epoch() <= current_epoch {
                return true;
            }
            if other != cluster && !state.supersedes().contains(&cluster) {
                tracing::error!(%target, %cluster, %other, "ignoring a node that belongs to another cluster");
                self.has_seen_other = true;
                return false;
            }
        }
        match state.view() {
            Ok(view) => {
                tracing::info!(cluster = %state.cluster(), epoch = %state.epoch(), "topology updated");
                self.cluster.send_replace(Some(state.cluster()));
                self.views.send_replace(Arc::new(view));
                true
            }
            Err(error) => {
                tracing::error!(%target, %error, "failed to build a routing view from the topology");
                false
            }
        }
    }
}

/// Streams the current routing epoch and its updates.
fn epochs(routing: watch::Receiver<Arc<Routing>>) -> impl Stream<Item = Epoch> {
    stream::unfold((routing, true), async |(mut routing, is_first)| {
        if !is_first {
            routing.changed().await.ok()?;
        }
        let epoch = routing.borrow_and_update().view.epoch();
        Some((epoch, (routing, false)))
    })
}

/// The first topology that a node sends.
async fn first(
    target: &Target,
    request: WatchRequest,
    timeout_duration: Duration,
) -> Result<Topology, RequestFailure> {
    let mut topologies = open(target, request, timeout_duration).await?.boxed();
    next(target, &mut topologies, timeout_duration).await
}

/// The next topology that a node sends.
async fn next(
    target: &Target,
    topologies: &mut Topologies,
    timeout_duration: Duration,
) -> Result<Topology, RequestFailure> {
    let next = timeout(timeout_duration, topologies.next()).await;
    let next = next.map(Option::transpose);
    let next =
        next.map_err(|_| RequestFailure::new(target, "timed out waiting for the topology"))?;
    let next = next.map_err(|status| RequestFailure::new(target, status.message()))?;
    next.ok_or_else(|| RequestFailure::new(target, "the node closed the topology stream"))
}

/// Orders the targets of one round: some members, then seeds that are not members, then the other members, because
/// either list may be largely outdated. The node whose stream just ended comes last, as it is probably unhealthy.
fn round<T: PartialEq>(
    mut members: Vec<T>,
    seeds: impl Iterator<Item = T>,
    previous: Option<&T>,
) -> Vec<T> {
    let seeds: Vec<_> = seeds.filter(|seed| !members.contains(seed)).collect();
    let others = members.split_off(members.len().min(ROUND_MAX / 2));
    let mut candidates: Vec<_> = members.into_iter().chain(seeds).chain(others).collect();
    let index =
        previous.and_then(|previous| candidates.iter().position(|target| target == previous));
    let last = index.map(|index| candidates.remove(index));
    candidates.truncate(ROUND_MAX - usize::from(last.is_some()));
    candidates.extend(last);
    candidates
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_round_tries_members_and_seeds_and_the_previous_node_last() {
        let candidates = |members: std::ops::Range<u32>, seeds: std::ops::Range<u32>, previous| {
            round(members.collect(), seeds, previous)
        };
        for (members, seeds, previous, expected) in [
            (0..0, 0..0, None, vec![]),
            (0..1, 0..1, Some(&0), vec![0]),
            (0..3, 2..5, Some(&1), vec![0, 2, 3, 4, 1]),
            (0..3, 0..0, Some(&9), vec![0, 1, 2]),
            (
                0..30,
                50..53,
                None,
                [0..8, 50..53, 8..13].into_iter().flatten().collect(),
            ),
            (
                0..30,
                50..90,
                Some(&3),
                [0..3, 4..8, 50..58, 3..4].into_iter().flatten().collect(),
            ),
        ] {
            assert_eq!(candidates(members, seeds, previous), expected);
        }
    }
}
