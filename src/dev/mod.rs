//! `gcache dev`: a whole cluster in one process, for a laptop.
//!
//! Its nodes are the very nodes that `gcache node` runs: each has its own gRPC and Raft ports, they agree
//! with each other over them, and an operator's commands work on them. What they share is the process: an
//! origin, a data directory, one admin port.

mod form;
pub(crate) mod manifest;
#[cfg(test)]
mod tests;

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::bail;
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::net::TcpListener;
use tokio::time::{Instant, sleep, timeout_at};

use self::form::{Forming, POLL, name};
use self::manifest::Manifest;
use crate::admin::{self, Asked, Probe, Targets};
use crate::clock::Clock;
use crate::config::{Config, NodeAddress, Seed};
use crate::ids::Incarnation;
use crate::metrics::Registry;
use crate::net::{BACKLOG, Caller, Cores, listen};
use crate::origin::Origin;
use crate::raft::driver::Settings;
use crate::raft::latch::Root;
use crate::rpc::control_proto::Process;
use crate::rpc::pipeline::Target;
use crate::security::Security;
use crate::shutdown::Shutdown;
use crate::telemetry::LostLines;
use crate::topology::commands::{Agreed, COMMAND_VERSION, Joiner};
use crate::topology::model::group::GroupSpec;
use crate::topology::model::member::{MAX_WEIGHT, Zone};
use crate::{frontend, machine, node};

/// The most nodes one process takes.
pub const MAX_NODES: u16 = 32;

/// How long it may take until everything serves: a new cluster takes about a second, and one that was
/// killed waits besides for what its disks owe.
const START_DEADLINE: Duration = Duration::from_secs(30);

/// How long the start waits for followed groups to become current. They serve meanwhile, marked `behind`.
const FOLLOW_WAIT: Duration = Duration::from_secs(5);

/// Members are spread over this many made-up zones.
const ZONES: [&str; 3] = ["zone-a", "zone-b", "zone-c"];

/// What the frontend is called, in metrics too.
const FRONTEND: &str = "frontend";

/// Seeds that the banner names: one would do, and a few more may outlive it.
const SEEDS_SHOWN: usize = 3;

/// What to start.
pub struct Parts {
    /// How many nodes, 1 to [`MAX_NODES`].
    pub nodes: u16,
    /// What all of them load from.
    pub origin: Arc<dyn Origin>,
    /// The groups that there are to be; others that the cluster has already stay.
    pub groups: Vec<(String, GroupSpec)>,
    /// The directory of all nodes' logs: a cluster that is there goes on, else one is founded.
    pub data_dir: PathBuf,
    /// The date, as the revision of the groups keeps it for people.
    pub at_unix_ms: u64,
    /// The lines of the log that were lost.
    pub lost: LostLines,
    /// When to stop. Every task belongs to it.
    pub shutdown: Shutdown,
}

/// Where a running `dev` listens.
#[derive(Clone, Debug)]
pub struct Addresses {
    /// The frontend's HTTP.
    pub http: SocketAddr,
    /// Metrics and health of everything.
    pub admin: SocketAddr,
    /// The gRPC of each node, in their order.
    pub nodes: Vec<SocketAddr>,
}

/// The ports of one node.
struct Ports {
    grpc: TcpListener,
    raft: TcpListener,
}

impl Ports {
    fn bind(inside: IpAddr) -> anyhow::Result<Self> {
        Ok(Self {
            grpc: listen((inside, 0).into(), "gRPC", BACKLOG)?,
            raft: listen((inside, 0).into(), "Raft", BACKLOG)?,
        })
    }
}

/// Starts nodes on free ports, a frontend and one admin port. Returns once all members are up, own their
/// share and may act for it, enough of them vote, the groups are there and the frontend serves them.
///
/// # Errors
/// A taken port; a data directory of a larger cluster, or one that another process holds; tokens that cannot be
/// loaded; or a cluster that does not come about within 30 s, with what it lacked.
pub async fn start(config: &Config, parts: Parts) -> anyhow::Result<Addresses> {
    let access = frontend::Access::open(&config.frontend)?;
    let host = config.process.address();
    let http = listen(
        (host, config.frontend.port).into(),
        "HTTP (--port)",
        config.frontend.backlog,
    )?;
    let admin = listen(
        (host, config.process.admin_port).into(),
        "metrics (--admin-port)",
        BACKLOG,
    )?;
    let inside = inside(host);
    let ports = (0..parts.nodes).map(|_| Ports::bind(inside));
    let ports: Vec<Ports> = ports.collect::<anyhow::Result<_>>()?;
    let nodes = ports.iter().map(|ports| ports.grpc.local_addr());
    let addresses = Addresses {
        http: http.local_addr()?,
        admin: admin.local_addr()?,
        nodes: nodes.collect::<Result<_, _>>()?,
    };
    let world = World {
        config,
        inside,
        data_dir: &parts.data_dir,
        origin: Arc::clone(&parts.origin),
        registry: Registry::new(),
        clock: Clock::start(),
        shutdown: parts.shutdown.clone(),
        addresses: &addresses,
        node_probes: Mutex::default(),
    };
    world.origin.register(&world.registry);
    parts.lost.register(&world.registry);
    machine::watch(&world.registry, std::slice::from_ref(&world.shutdown));
    let forming = Forming {
        nodes: world.targets(),
        data_dir: &parts.data_dir,
    };
    let deadline = Instant::now() + START_DEADLINE;
    let mut ports = ports.into_iter();
    // The founder is a cluster before the others ask for one, so that they need not ask twice. The nodes
    // of a cluster that is there already can do nothing before most of them are.
    let is_founded = Root::peek(&parts.data_dir)?.is_some();
    let first_of_all = if is_founded { None } else { ports.next() };
    let next = if is_founded { 1 } else { 2 };
    let mut targets = None;
    if let Some(ports) = first_of_all {
        // It would ask ports that nobody serves yet, and wait for them in vain.
        let own = world.seeds().into_iter().take(1).collect();
        targets = world.node(1, ports, own)?;
        by(deadline, &forming, Box::pin(forming.founded())).await?;
    }
    for (number, ports) in (next..).zip(ports) {
        targets = world.node(number, ports, world.seeds())?;
    }
    let ready = world.frontend(http, access);
    let has_groups = Arc::new(AtomicBool::new(false));
    let nodes = world.node_probes.lock().clone();
    // All nodes share the origin, so the first one speaks for them about groups.
    let node = nodes.first().cloned();
    let whole = with_groups(Arc::clone(&ready), node, Arc::clone(&has_groups));
    world.admin(admin, whole, targets);
    let rest = Box::pin(async {
        forming.formed().await?;
        forming.apply(&parts.groups, parts.at_unix_ms).await?;
        forming.served(&ready).await
    });
    by(deadline, &forming, rest).await?;
    wait_until_current(&nodes).await;
    has_groups.store(true, Ordering::Relaxed);
    Ok(addresses)
}

/// Waits until no node reports a followed group as behind, or warns after [`FOLLOW_WAIT`].
async fn wait_until_current(nodes: &[Probe]) {
    let deadline = Instant::now() + FOLLOW_WAIT;
    loop {
        let mut checks = nodes.iter().flat_map(|node| node().checks);
        let Some(behind) = checks.find(|check| check.name == "changes" && check.is_wrong) else {
            return;
        };
        if Instant::now() >= deadline {
            let reason = behind.note.unwrap_or_default();
            tracing::warn!(%reason, "followed groups are not current yet");
            return;
        }
        sleep(POLL).await;
    }
}

/// A frontend that is ready, and that has the groups it was started for. Includes what `node` reports about them.
fn with_groups(ready: Probe, node: Option<Probe>, has_groups: Arc<AtomicBool>) -> Probe {
    Arc::new(move || {
        let mut readiness = ready();
        if has_groups.load(Ordering::Relaxed) {
            let checks = node.iter().flat_map(|node| node().checks);
            let groups = checks.filter(|check| matches!(check.name, "groups" | "changes"));
            readiness.checks.extend(groups);
        } else {
            readiness.check("groups", Err("the groups are not applied yet".to_owned()));
        }
        readiness
    })
}

/// Returns where nodes listen of a process that listens at `host`: an address that they can give each other.
fn inside(host: IpAddr) -> IpAddr {
    match host {
        IpAddr::V4(host) if host.is_unspecified() => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V6(host) if host.is_unspecified() => Ipv6Addr::LOCALHOST.into(),
        host => host,
    }
}

/// Waits for one step of the start.
async fn by(
    deadline: Instant,
    forming: &Forming<'_>,
    step: impl Future<Output = anyhow::Result<()>>,
) -> anyhow::Result<()> {
    match timeout_at(deadline, step).await {
        Ok(done) => done,
        Err(_) => bail!(
            "not ready after {START_DEADLINE:?}: {}",
            forming.lacks().await
        ),
    }
}

/// What every role of the process shares.
struct World<'a> {
    config: &'a Config,
    /// Where its nodes listen and connect from.
    inside: IpAddr,
    data_dir: &'a Path,
    origin: Arc<dyn Origin>,
    registry: Registry,
    clock: Clock,
    shutdown: Shutdown,
    addresses: &'a Addresses,
    /// The readiness of each node that has been started.
    node_probes: Mutex<Vec<Probe>>,
}

impl World<'_> {
    fn places(&self) -> impl Iterator<Item = NodeAddress> {
        let nodes = self.addresses.nodes.iter();
        nodes.map(|address| NodeAddress {
            host: address.ip().to_string(),
            port: address.port(),
        })
    }

    fn seeds(&self) -> Vec<Seed> {
        self.places().map(Seed::At).collect()
    }

    fn targets(&self) -> Vec<Target> {
        let from = self.caller();
        let places = self.places();
        places.map(|place| Target::at(place, &from)).collect()
    }

    fn caller(&self) -> Caller {
        Caller {
            address: self.inside,
            cluster: self.config.cluster.name.as_str().into(),
            // All of it is one process.
            security: Security::default(),
        }
    }

    /// Starts a node; returns where it says that processes are.
    fn node(&self, number: u16, ports: Ports, seeds: Vec<Seed>) -> anyhow::Result<Option<Targets>> {
        let own = self.own(number, &ports)?;
        let registry = self.registry.labelled("node", &own.name);
        let capacity = self.config.process.capacity.word();
        registry.describe_process("node", own.zone.as_str(), (capacity, "off"));
        let parts = node::Parts {
            place: node::Place::Agreed(Box::new(self.control(own, ports.raft, seeds))),
            listener: ports.grpc,
            cores: Cores::default(),
            origin: Arc::clone(&self.origin),
            registry,
            clock: self.clock,
            shutdown: self.shutdown.clone(),
        };
        // What the process waits for at its start is more than a node alone can say.
        let started = node::start(self.config, parts);
        self.node_probes.lock().push(started.ready);
        Ok(started.targets)
    }

    /// Returns what a node says of itself.
    fn own(&self, number: u16, ports: &Ports) -> anyhow::Result<Joiner> {
        let mebibytes =
            u32::try_from(machine::cache_bytes(self.config.node.memory) >> 20).unwrap_or(u32::MAX);
        Ok(Joiner {
            name: name(number).into(),
            host: self.inside.to_string().into(),
            raft_port: ports.raft.local_addr()?.port(),
            grpc_port: ports.grpc.local_addr()?.port(),
            admin_port: self.addresses.admin.port(),
            zone: Zone::new(ZONES[usize::from(number - 1) % ZONES.len()]),
            weight: mebibytes.clamp(1, MAX_WEIGHT),
            incarnation: Incarnation(0),
            version: COMMAND_VERSION,
            settings: Agreed::ours(),
            nonce: 0,
            leaves_on_term: false,
            cluster_name: Some(self.config.cluster.name.as_str().into()),
            votes_last: self.config.raft.votes_last(),
        })
    }

    fn control(
        &self,
        own: Joiner,
        listener: TcpListener,
        seeds: Vec<Seed>,
    ) -> node::control::Parts {
        node::control::Parts {
            is_founder: *own.name == *name(1),
            own,
            root: self.data_dir.to_owned(),
            seeds,
            from: self.caller(),
            settings: Settings {
                snapshot_every: self.config.raft.snapshot_entries,
                keep: self.config.raft.kept_entries,
                election_ticks: self.config.raft.election_ticks,
                ..Settings::default()
            },
            voters: self.config.raft.voters,
            is_warm: self.config.transfer.enabled,
            listener,
            // All of them stop at once.
            hands_over: false,
            has_own_origin: false,
            agent: None,
        }
    }

    fn manifest(&self) -> Bytes {
        Manifest::encode(self.config.cluster.name.as_str(), self.addresses)
    }

    fn admin(&self, listener: TcpListener, ready: Probe, targets: Option<Targets>) {
        let who = "dev".into();
        let asked = Asked {
            who,
            ready,
            targets,
        };
        let shutdown = self.shutdown.clone();
        let manifest = Some(self.manifest());
        let serving = admin::run_with(listener, self.registry.clone(), asked, manifest, shutdown);
        self.shutdown.spawn_critical("admin port", serving);
    }

    fn frontend(&self, listener: TcpListener, access: frontend::Access) -> Probe {
        let registry = self.registry.labelled("node", FRONTEND);
        let capacity = self.config.process.capacity.word();
        registry.describe_process("frontend", self.config.process.zone(), (capacity, "off"));
        let parts = frontend::Parts {
            listener,
            cores: Cores::default(),
            security: Security::default(),
            entrance: frontend::Entrance {
                access,
                front: None,
            },
            views: frontend::Views::Followed {
                seeds: self.seeds(),
                own: Process {
                    name: FRONTEND.into(),
                    role: "frontend".into(),
                    zone: self.config.process.zone().into(),
                    host: self.inside.to_string(),
                    admin_port: self.addresses.admin.port().into(),
                },
            },
            registry,
            clock: self.clock,
            shutdown: self.shutdown.clone(),
        };
        frontend::start_with(self.config, parts, Some(self.manifest())).ready
    }
}

/// Returns what a person who started it wants to know. `sample` is a path that has a value, `data` says where
/// the nodes' logs are.
#[must_use]
pub fn banner(origin: &str, addresses: &Addresses, sample: Option<&str>, data: &str) -> String {
    banner_with_examples(origin, addresses, sample.as_slice(), data)
}

/// As [`banner`], with a command for each of several `GROUP/KEY` paths.
pub(crate) fn banner_with_examples(
    origin: &str,
    addresses: &Addresses,
    paths: &[&str],
    data: &str,
) -> String {
    let Addresses { http, admin, nodes } = addresses;
    let path = paths.first().copied().unwrap_or("{group}/{key}");
    let mut others = String::new();
    if paths.len() > 1 {
        others.push_str("Other groups (`gcache group list` shows all):\n");
        let commands = paths[1..].iter();
        others.extend(
            commands.map(|path| ["  curl http://", &http.to_string(), "/v1/", path, "\n"].concat()),
        );
        others.push('\n');
    }
    let plural = if nodes.len() == 1 { "" } else { "s" };
    let seeds = nodes.iter().take(SEEDS_SHOWN).map(SocketAddr::to_string);
    let seeds = seeds.collect::<Vec<_>>().join(",");
    format!(
        "gcache dev: {count} node{plural} and a frontend, origin {origin}

  HTTP     http://{http}/v1/{path}
  API      http://{http}/openapi.json
  metrics  http://{admin}/metrics
  data     {data}

Try:
  curl -i http://{http}/v1/{path}              # a miss: loaded from the origin
  curl -i http://{http}/v1/{path}              # a hit: see Cache-Status
  curl -i -X DELETE http://{http}/v1/{path}    # invalidate the key
  gcache cluster status --seeds {seeds}    # show the members and the Raft leader

{others}Ctrl-C stops the cluster.
",
        count = nodes.len(),
    )
}
