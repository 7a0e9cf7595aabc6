//! A frontend's pipelines, one per member for each core, and the view they belong to.
//!
//! Pipelines are opened when a member appears in the view, and closed when it leaves or changes its address. All are
//! reopened when the frontend switches to another cluster.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use metrics::Gauge;
use tokio::sync::watch;
use tokio::time::sleep;

use gcache_core::topology::model::member::{Member, MemberStatus};
use gcache_core::topology::view::{MemberIndex, View};
use gcache_rpc::near_cache::lease::NearCache;
use gcache_rpc::pipeline::flusher::Flusher;
use gcache_rpc::pipeline::local::{LocalNode, LocalService};
use gcache_rpc::pipeline::{Extras, Metrics, Pipeline, Settings, Target};
use gcache_runtime::metrics::Registry;
use gcache_runtime::net::{Caller, Cores};
use gcache_runtime::shutdown::Shutdown;
use gcache_types::ids::NodeId;

/// The time in which a healthy member completes most of its reads.
const GRACE: Duration = Duration::from_millis(500);

/// The routing snapshot of a request: a view, and one core's pipelines to its members.
pub(super) struct Routing {
    pub(super) view: Arc<View>,
    /// Parallel to the view's members.
    pipelines: Vec<Pipeline>,
    /// The pipelines of all cores, by member and then by core.
    all_pipelines: Arc<[Vec<Pipeline>]>,
    core: usize,
    /// The member that runs in this process, if any.
    local: Option<(MemberIndex, Arc<dyn LocalService>)>,
}

impl Routing {
    /// The member that runs in this process, if there is one and it accepts calls.
    #[inline]
    pub(super) fn local(&self) -> Option<(MemberIndex, &dyn LocalService)> {
        let (member, service) = self.local.as_ref()?;
        let is_reachable = self.pipelines[member.get()].is_reachable();
        is_reachable.then_some((*member, &**service))
    }

    /// The member's pipeline if the member is reachable.
    pub(super) fn reachable(&self, member: MemberIndex) -> Option<&Pipeline> {
        self.usable(member.get())
    }

    fn usable(&self, member: usize) -> Option<&Pipeline> {
        let pipeline = self.pipelines.get(member)?;
        if pipeline.is_reachable() {
            Some(pipeline)
        } else {
            self.substitute(member)
        }
    }

    /// Returns another core's pipeline to a member that refuses this core's pipeline. A pipeline that failed for any
    /// other reason has no substitute, because the other cores may simply not have detected yet that the member is
    /// down.
    #[cold]
    fn substitute(&self, member: usize) -> Option<&Pipeline> {
        self.pipelines[member].refusal()?;
        let (before, after) = self.all_pipelines[member].split_at(self.core);
        let mut others = after.iter().chain(before);
        others.find(|pipeline| pipeline.is_reachable())
    }

    /// Returns the reachable and total member counts.
    fn reachability(&self) -> (usize, usize) {
        let members = self.pipelines.len();
        let reachable = (0..members).filter_map(|member| self.usable(member));
        (reachable.count(), members)
    }

    /// Counts the members that this core reaches. Members that are down are excluded, because no frontend reaches them.
    pub(super) fn live_reachability(&self) -> Reachability {
        let mut reachability = Reachability::default();
        for (index, member) in self.view.members().iter().enumerate() {
            if member.status != MemberStatus::Down {
                reachability.members += 1;
                reachability.reachable += usize::from(self.usable(index).is_some());
                reachability.silent += usize::from(self.pipelines[index].is_silent());
            }
        }
        reachability
    }

    /// Completes when this core's pipeline to a member that is not down is unreachable. Cancel-safe.
    pub(super) async fn any_unreachable(&self) {
        let members = self.view.members().iter().zip(&self.pipelines);
        let mut waits = FuturesUnordered::new();
        for (member, pipeline) in members {
            if member.status != MemberStatus::Down {
                waits.push(pipeline.unreachable());
            }
        }
        waits.next().await;
    }

    pub(super) fn reachable_members(&self) -> impl Iterator<Item = &Member> {
        let members = self.view.members().iter().enumerate();
        members.filter_map(|(index, member)| self.usable(index).map(|_| member))
    }

    /// Whether each member's reachability has been determined at least once.
    fn all_probed(&self) -> bool {
        self.pipelines.iter().all(Pipeline::is_judged)
    }
}

/// The routing of each core, in core order.
#[derive(Clone)]
pub(super) struct Routings(Vec<watch::Receiver<Arc<Routing>>>);

impl Routings {
    pub(super) fn all(&self) -> impl Iterator<Item = watch::Receiver<Arc<Routing>>> {
        self.0.iter().cloned()
    }

    /// Returns the routing that is updated last: once it has a view, all cores have it.
    pub(super) fn last(&self) -> watch::Receiver<Arc<Routing>> {
        self.0[self.0.len() - 1].clone()
    }

    /// Returns the newest view that all cores have received.
    pub(super) fn view(&self) -> Arc<View> {
        let last = &self.0[self.0.len() - 1];
        Arc::clone(&last.borrow().view)
    }

    /// Returns the reachable and total member counts of the core that reaches the fewest members, and whether every
    /// core has determined each member's reachability at least once.
    pub(super) fn reachability(&self) -> ((usize, usize), bool) {
        let routings = self.0.iter().map(|routing| Arc::clone(&routing.borrow()));
        let per_core = routings.map(|routing| (routing.reachability(), routing.all_probed()));
        let combined = per_core.reduce(|left, right| (left.0.min(right.0), left.1 && right.1));
        combined.expect("there is at least one core")
    }

    /// Describes the pipelines that nodes refuse, if there are any.
    pub(super) fn refusals(&self) -> Option<String> {
        let all_pipelines = Arc::clone(&self.0[0].borrow().all_pipelines);
        let reasons: Vec<_> = all_pipelines
            .iter()
            .flatten()
            .filter_map(Pipeline::refusal)
            .collect();
        let (refused, reason) = (reasons.len(), reasons.first()?);
        let pipelines: usize = all_pipelines.iter().map(Vec::len).sum();
        Some(format!("{refused} of {pipelines} refused: {reason}"))
    }
}

struct MemberPipelines {
    /// One pipeline per core.
    pipelines: Vec<Pipeline>,
    /// The member's address and expected cluster.
    endpoint: (Target, Arc<str>),
    stop: Shutdown,
}

/// The properties of this frontend that its pipelines need.
pub(super) struct LocalProcess {
    pub(super) caller: Caller,
    /// The frontend's zone, for counting cross-zone traffic separately.
    pub(super) zone: String,
    pub(super) near_cache: Arc<NearCache>,
    /// The node of this process, if it has one.
    pub(super) node: Option<LocalNode>,
}

impl LocalProcess {
    /// The service of `member`, if its address leads to this process.
    fn service_of(&self, member: &Member) -> Option<Arc<dyn LocalService>> {
        let node = self.node.as_ref()?;
        let (host, port) = &node.address;
        (member.host == *host && member.grpc_port == *port).then(|| Arc::clone(&node.service))
    }
}

/// Opens and closes pipelines as members join and leave.
struct PipelineManager {
    process: LocalProcess,
    epoch: Gauge,
    settings: Settings,
    registry: Registry,
    cores: Cores,
    /// One for each core.
    flushers: Vec<Flusher>,
    shutdown: Shutdown,
    open: HashMap<NodeId, MemberPipelines>,
}

/// Starts watching `views`. The result always holds routings for some view.
pub(super) fn start(
    mut views: watch::Receiver<Arc<View>>,
    process: LocalProcess,
    settings: Settings,
    registry: Registry,
    (cores, shutdown): (Cores, Shutdown),
) -> Routings {
    let flushers = cores.iter().map(|core| Flusher::start(core, &shutdown));
    let mut manager = PipelineManager {
        flushers: flushers.collect(),
        process,
        epoch: registry.epoch(),
        settings,
        registry,
        cores,
        shutdown: shutdown.clone(),
        open: HashMap::new(),
    };
    let first = manager.routings(&Arc::clone(&views.borrow_and_update()));
    let mut owners = Owners::of(&first[0].view);
    let (senders, routings): (Vec<_>, Vec<_>) = first.into_iter().map(watch::channel).unzip();
    let (spawner, current) = (shutdown.clone(), Routings(routings.clone()));
    spawner.spawn_critical("topology view watcher", async move {
        loop {
            tokio::select! {
                changed = views.changed() => if changed.is_err() {
                // The sender is gone, so the current view is final.
                return shutdown.begun().await;
            },
                () = shutdown.begun() => return,
            }
            let view = Arc::clone(&views.borrow_and_update());
            owners.update(&view, &current, &shutdown);
            for (sender, routing) in senders.iter().zip(manager.routings(&view)) {
                sender.send_replace(routing);
            }
        }
    });
    Routings(routings)
}

impl PipelineManager {
    /// Reconciles the pipelines with `view`, and returns the routing of each core.
    fn routings(&mut self, view: &Arc<View>) -> Vec<Arc<Routing>> {
        let cluster: Arc<str> = view.cluster().into();
        self.epoch.set(view.epoch().0 as f64);
        let endpoint = |member| {
            (
                Target::of(member, &self.process.caller),
                Arc::clone(&cluster),
            )
        };
        let members = view.members().iter();
        let endpoints: HashMap<NodeId, _> = members
            .map(|member| (member.id, endpoint(member)))
            .collect();
        self.open.retain(|id, open| {
            let is_unchanged = endpoints.get(id) == Some(&open.endpoint);
            if !is_unchanged {
                // Retire the near-cache entries before the new view is used: in another cluster, the same group ID
                // identifies a different group.
                for pipeline in &open.pipelines {
                    pipeline.lessee().retire();
                }
                open.stop.begin();
            }
            is_unchanged
        });
        let members = view.members().iter();
        let open: Arc<[_]> = members
            .map(|member| self.pipelines(member, &cluster))
            .collect();
        // A replaced member can have the same address, but is down.
        let members = view.members().iter();
        let mut live = members.filter(|member| member.status != MemberStatus::Down);
        let local = live.find_map(|member| {
            let service = self.process.service_of(member)?;
            Some((view.index_of(member.id)?, service))
        });
        let routing_for_core = |core: usize| {
            let pipelines = open.iter().map(|pipelines| pipelines[core].clone());
            Arc::new(Routing {
                view: Arc::clone(view),
                pipelines: pipelines.collect(),
                all_pipelines: Arc::clone(&open),
                core,
                local: local.clone(),
            })
        };
        let cores = self.cores.iter();
        cores.map(|core| routing_for_core(core.number())).collect()
    }

    /// Returns the member's pipelines, and opens them if the member is new.
    fn pipelines(&mut self, member: &Member, cluster: &Arc<str>) -> Vec<Pipeline> {
        let endpoint = (
            Target::of(member, &self.process.caller),
            Arc::clone(cluster),
        );
        let is_same_zone = member.zone.as_str() == self.process.zone;
        let open = self.open.entry(member.id).or_insert_with(|| {
            let stop = self.shutdown.branch();
            let metrics = Metrics::register(&self.registry, &member.name, is_same_zone);
            let pipelines = self.cores.iter().map(|core| {
                let (endpoint, settings) = (endpoint.clone(), self.settings.clone());
                let extras = match self.process.service_of(member) {
                    Some(service) => Extras {
                        local: Some(service),
                        ..Extras::default()
                    },
                    None => Extras {
                        near_cache: Some(Arc::clone(&self.process.near_cache)),
                        flusher: Some(self.flushers[core.number()].clone()),
                        local: None,
                    },
                };
                Pipeline::open_with(endpoint, settings, metrics.clone(), extras, &core.of(&stop))
            });
            MemberPipelines {
                pipelines: pipelines.collect(),
                endpoint: endpoint.clone(),
                stop,
            }
        });
        // A new view may mean that the member is back or that a network partition has healed, so skip the reconnect
        // backoff.
        open.pipelines.iter().for_each(Pipeline::hurry);
        open.pipelines.clone()
    }
}

/// The reachability of the members that are not down, as seen from one frontend.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Reachability {
    pub(super) members: usize,
    pub(super) reachable: usize,
    /// The number of members that time out. Refused connections are excluded, because they show that the network works.
    pub(super) silent: usize,
}

impl Reachability {
    pub(super) fn is_minority(self) -> bool {
        2 * self.reachable < self.members
    }

    pub(super) fn is_mostly_silent(self) -> bool {
        2 * self.silent > self.members
    }
}

/// The members that own a partition. Fails over the reads that still wait for a member that has lost all its partitions.
///
/// A member that is starved of CPU responds to pings, so its backlog of reads would otherwise wait until their deadline.
struct Owners(BTreeSet<NodeId>);

impl Owners {
    fn of(view: &View) -> Self {
        let mut owners = BTreeSet::new();
        owners.extend(
            view.routes()
                .filter_map(|route| Some(view.at(route.owner?).id)),
        );
        Self(owners)
    }

    /// Takes a new view.
    fn update(&mut self, view: &View, routings: &Routings, shutdown: &Shutdown) {
        let previous = std::mem::replace(self, Self::of(view));
        for &former in previous.0.difference(&self.0) {
            let (routings, stop) = (routings.clone(), shutdown.clone());
            shutdown.spawn(async move {
                tokio::select! {
                    () = sleep(GRACE) => {}
                    () = stop.begun() => return,
                }
                for receiver in routings.all() {
                    let routing = Arc::clone(&receiver.borrow());
                    abandon_reads(&routing, former);
                }
            });
        }
    }
}

/// A leaving member keeps its reads, because it is healthy and the new owners would repeat its loads.
fn abandon_reads(routing: &Routing, former: NodeId) {
    let Owners(owners) = Owners::of(&routing.view);
    if let Some(member) = routing.view.index_of(former)
        && routing.view.at(member).status != MemberStatus::Leaving
        && !owners.contains(&former)
        && routing
            .reachable_members()
            .any(|it| owners.contains(&it.id))
    {
        routing.pipelines[member.get()].abandon_reads();
    }
}
