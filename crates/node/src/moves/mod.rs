//! Entry transfers for partition moves and for replication to standbys.
//!
//! `move_out` and `move_in` are the sending and receiving sides of a move; `copy_out` and `copy_in` are those of
//! replication. Both use `outgoing` and `stream`. This file starts and stops the streams on each new view. The protocol
//! is described in [`mod@gcache_core::topology::moves`] and `cache::feed`, and simulated in `tests/sim/ownership`.

mod copy_in;
mod copy_out;
mod move_in;
mod move_out;
mod outgoing;
mod stream;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use metrics::Counter;
use parking_lot::{Mutex, RwLock};
use tokio::sync::{Semaphore, watch};

use self::copy_out::Copier;
use self::move_in::Link;
pub(super) use self::move_in::Peek;
use self::move_out::{MovedPartitions, Source};
use self::stream::SentCounters;
use super::member::Renewer;
use crate::state::LocalId;
use crate::state::fencing::Fencing;
use crate::state::throttle::Throttle;
use gcache_core::cache::{Cache, PartitionSet};
use gcache_core::ownership::streams;
use gcache_core::topology::model::member::Member;
use gcache_core::topology::model::partitions::partitions;
use gcache_core::topology::moves::MoveReport;
use gcache_core::topology::view::View;
use gcache_rpc::pipeline::Target;
use gcache_runtime::clock::Clock;
use gcache_runtime::metrics::Registry;
use gcache_runtime::net::Caller;
use gcache_runtime::shutdown::Shutdown;
use gcache_types::ids::{NodeId, Partition, Tenure};

/// How long after a move the new owner can query the previous one for missing keys.
const PEEK_WINDOW: Duration = Duration::from_secs(10);

/// Transfer limits.
#[derive(Clone, Copy, Debug)]
pub(super) struct Settings {
    /// Maximum bytes of keys and values per second for one transfer.
    pub(super) max_rate: u64,
    /// Maximum message size in bytes.
    pub(super) max_message: usize,
}

/// The dependencies of transfers.
pub(super) struct MovesContext {
    pub(super) me: LocalId,
    pub(super) cache: Cache,
    pub(super) view: watch::Receiver<Arc<View>>,
    pub(super) clock: Clock,
    /// Carries reports on the progress of moves to the leader.
    pub(super) renewer: Arc<Renewer>,
    /// This process's identity for outgoing connections.
    pub(super) from: Caller,
    pub(super) settings: Settings,
    pub(super) shutdown: Shutdown,
    /// A shutdown handle for each runtime, used to measure scheduling delay for throttling.
    pub(super) runtimes: Arc<[Shutdown]>,
    pub(super) fencing: Fencing,
}

/// The moves of one node. Cheap to clone.
#[derive(Clone)]
pub(super) struct Moves(Arc<MovesState>);

struct MovesState {
    context: MovesContext,
    metrics: Metrics,
    /// The transfers that this node sends, by receiver and new tenure.
    sources: Mutex<BTreeMap<(NodeId, Tenure), Source>>,
    /// Permits for incoming transfers.
    transfers: Arc<Semaphore>,
    has_links: AtomicBool,
    /// The number of streams that this node has opened.
    stream_count: AtomicU64,
    /// The link to the sender of each incoming partition.
    links: RwLock<HashMap<Partition, Link>>,
    /// The senders that have completed their initial scan, by new tenure.
    warm: Mutex<BTreeMap<Tenure, BTreeSet<NodeId>>>,
    report: Mutex<MoveReport>,
    throttle: Throttle,
    /// The replication streams, by standby.
    copiers: Mutex<BTreeMap<NodeId, Copier>>,
}

struct Metrics {
    registry: Registry,
    sent_entries: Counter,
    copies_stored: Counter,
    copies_discarded: Counter,
    copies_broken: Counter,
    stored_entries: Counter,
    discarded_entries: Counter,
    completed: Counter,
    broken: Counter,
    found: Counter,
    missing: Counter,
    late: Counter,
}

impl Metrics {
    fn register(registry: &Registry) -> Self {
        let entries = |direction| {
            registry.counter(
                "gcache_node_transfer_entries_total",
                &[("direction", direction)],
            )
        };
        let transfers =
            |outcome| registry.counter("gcache_node_moves_total", &[("outcome", outcome)]);
        let peeks =
            |outcome| registry.counter("gcache_node_peeked_keys_total", &[("outcome", outcome)]);
        let copies = |direction| copied_entries(registry, direction);
        Self {
            registry: registry.clone(),
            copies_stored: copies("kept"),
            copies_discarded: copies("passed"),
            copies_broken: registry.counter("gcache_node_unheard_copies_events_total", &[]),
            stored_entries: entries("kept"),
            discarded_entries: entries("passed"),
            sent_entries: entries("sent"),
            completed: transfers("over"),
            broken: transfers("broken"),
            found: peeks("found"),
            missing: peeks("missing"),
            late: peeks("late"),
        }
    }
}

/// The counter of copied entries in one direction.
fn copied_entries(registry: &Registry, direction: &'static str) -> Counter {
    registry.counter(
        "gcache_node_copied_entries_total",
        &[("direction", direction)],
    )
}

impl Moves {
    pub(super) fn new(context: MovesContext, registry: &Registry) -> Self {
        Self(Arc::new(MovesState {
            context,
            metrics: Metrics::register(registry),
            sources: Mutex::default(),
            transfers: Arc::new(Semaphore::new(move_in::MAX_TRANSFERS)),
            has_links: AtomicBool::new(false),
            stream_count: AtomicU64::new(0),
            links: RwLock::default(),
            warm: Mutex::default(),
            report: Mutex::default(),
            throttle: Throttle::default(),
            copiers: Mutex::default(),
        }))
    }

    /// Applies a new view. On return, changes are forwarded for moving partitions, and no longer for completed moves.
    /// Only then may the node report the view as applied.
    pub(super) fn apply_view(&self, before: &View, view: &View) {
        if view.cluster() != before.cluster() {
            self.reset_cluster_state();
        }
        self.start_transfers(view);
        self.end_transfers(before, view);
        let me = self.0.context.me.get();
        let should_stop = |partition, tenure, _| !streams::expects(view, me, partition, tenure);
        self.0.context.cache.expect_no_more(should_stop);
        self.update_replication(view);
        self.report_if_warm(view);
    }

    /// Replicates to the current standbys, and stops accepting copies of partitions for which this node is not the
    /// standby.
    fn update_replication(&self, view: &View) {
        let shared = &self.0;
        let (me, cache) = (shared.context.me.get(), &shared.context.cache);
        let should_stop =
            |partition, stamp, _| !streams::expects_copies(view, me, partition, stamp);
        cache.expect_no_more_copies(should_stop);
        let (groups, wanted) = streams::copies_out(view, me, partitions());
        let mut copiers = shared.copiers.lock();
        copiers.retain(|to, copier| {
            let is_wanted = wanted
                .get(to)
                .is_some_and(|stamps| !copier.can_restart_with(stamps));
            if !is_wanted {
                copier.end(cache);
            }
            is_wanted
        });
        for (to, stamps) in wanted {
            let Some(member) = view.member(to) else {
                continue;
            };
            let copier = copiers.entry(to).or_insert_with(|| {
                let copier = Copier::new(to);
                let run = copier.clone().run(
                    self.clone(),
                    Target::of(member, &self.0.context.from),
                    SentCounters {
                        entries: copied_entries(&self.0.metrics.registry, "sent"),
                        bytes: self.bytes_to("gcache_node_copied_bytes_total", view, member),
                    },
                );
                shared.context.shutdown.spawn(run);
                copier
            });
            copier.assign(cache, stamps, &groups);
        }
        drop(copiers);
        self.report_unresponsive();
    }

    /// Reports unresponsive standbys to the leader, up to the capacity of a report.
    fn report_unresponsive(&self) {
        // Read and report under one lock, so that an older state is never reported after a newer one.
        self.report(|report| {
            let copiers = self.0.copiers.lock();
            // Visit every stream, even if the report is full: the call also updates the stream's failed stamp.
            let failures: Vec<_> = copiers
                .values()
                .filter_map(Copier::failure_report)
                .collect();
            report.unheard = std::array::from_fn(|index| failures.get(index).copied());
        });
    }

    /// The counter of bytes sent to `to`, labeled by whether it is in this node's zone.
    fn bytes_to(&self, name: &'static str, view: &View, to: &Member) -> Counter {
        let local = view.member(self.0.context.me.get());
        let zone = if local.is_some_and(|local| local.zone == to.zone) {
            "same"
        } else {
            "other"
        };
        let registry = &self.0.metrics.registry;
        registry.counter(name, &[("zone", zone)])
    }

    /// The number of the next stream from this node.
    fn next_stream_number(&self) -> u64 {
        self.0.stream_count.fetch_add(1, Ordering::Relaxed)
    }

    /// Discards all state of the previous cluster, because a recovered cluster may reuse its tenures.
    fn reset_cluster_state(&self) {
        let shared = &self.0;
        for (_, source) in std::mem::take(&mut *shared.sources.lock()) {
            source.end(MovedPartitions::default());
            shared.context.cache.untap(source.feed());
        }
        shared.context.cache.expect_no_more(|_, _, _| true);
        for (_, copier) in std::mem::take(&mut *shared.copiers.lock()) {
            copier.end(&shared.context.cache);
        }
        shared.context.cache.expect_no_more_copies(|_, _, _| true);
        shared.warm.lock().clear();
        self.report(|report| *report = MoveReport::default());
    }

    /// Begins transfers of the partitions that move away from this node.
    fn start_transfers(&self, view: &View) {
        let shared = &self.0;
        let me = shared.context.me.get();
        for ((to, tenure), partitions) in streams::moves_out(view, me) {
            let mut sources = shared.sources.lock();
            let Some(member) = view.members().iter().find(|member| member.id == to) else {
                continue;
            };
            if sources.contains_key(&(to, tenure)) {
                continue;
            }
            let target = Target::of(member, &self.0.context.from);
            let set: PartitionSet = partitions.into_iter().collect();
            tracing::debug!(%to, %tenure, partitions = set.len(), "partition transfer started");
            let source = Source::new(to, tenure, set);
            let cache = &shared.context.cache;
            cache.tap(to, source.partitions().clone(), source.feed().clone());
            sources.insert((to, tenure), source.clone());
            let sent = SentCounters {
                entries: shared.metrics.sent_entries.clone(),
                bytes: self.bytes_to("gcache_node_transfer_sent_bytes_total", view, member),
            };
            let run = source.run(self.clone(), target, sent);
            shared.context.shutdown.spawn(run);
        }
    }

    /// Ends the transfers of completed or aborted moves.
    fn end_transfers(&self, before: &View, view: &View) {
        let shared = &self.0;
        let me = shared.context.me.get();
        let mut sources = shared.sources.lock();
        sources.retain(|(to, tenure), source| {
            if streams::is_moving(view, (me, *to), *tenure) {
                return true;
            }
            let has_moved =
                |partition: &Partition| streams::has_moved(view, *to, *tenure, *partition);
            let moved: Vec<_> = source.partitions().iter().filter(has_moved).collect();
            let moved = moved.into_iter().map(|partition| {
                let route = before.route_of(partition);
                (partition, (route.tenure, route.inherits))
            });
            source.end(MovedPartitions(moved.collect()));
            shared.context.cache.untap(source.feed());
            false
        });
    }

    /// Reports that the transfer for `tenure` has failed on this side.
    fn report_failure(&self, tenure: Tenure) {
        self.report(|report| report.broken = report.broken.max(tenure));
    }

    fn report(&self, change: impl FnOnce(&mut MoveReport)) {
        let mut report = self.0.report.lock();
        change(&mut report);
        self.0.context.renewer.report_moves(*report);
    }

    /// Records that `from` has completed its initial scan for `tenure`.
    fn record_warmed(&self, from: NodeId, tenure: Tenure) {
        let mut warm = self.0.warm.lock();
        warm.entry(tenure).or_default().insert(from);
        drop(warm);
        let view = Arc::clone(&self.0.context.view.borrow());
        self.report_if_warm(&view);
    }

    /// Reports a move as warm once all its senders have completed their initial scan.
    fn report_if_warm(&self, view: &View) {
        let me = self.0.context.me.get();
        let senders = streams::moves_in(view, me);
        let mut warm = self.0.warm.lock();
        // Earlier tenures were activated or aborted; later ones may not be in this view yet.
        let oldest = senders.keys().next().copied();
        warm.retain(|tenure, _| oldest.is_none_or(|oldest| *tenure >= oldest));
        let is_warm = |(tenure, senders): &(&Tenure, &BTreeSet<NodeId>)| {
            let sent = warm.get(tenure);
            sent.is_some_and(|sent| senders.is_subset(sent))
        };
        let warmed = senders.iter().take_while(is_warm).last();
        let warmed = warmed.map(|(tenure, _)| *tenure);
        drop(warm);
        if let Some(tenure) = warmed {
            self.report(|report| report.warmed = report.warmed.max(tenure));
        }
    }

    fn settings(&self) -> Settings {
        self.0.context.settings
    }

    fn set_has_links(&self, links: &HashMap<Partition, Link>) {
        self.0.has_links.store(!links.is_empty(), Ordering::Release);
    }
}
