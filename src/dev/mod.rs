//! `gcache dev`: a complete development cluster in one process.
//!
//! Its nodes run the same code as `gcache node`: each has its own gRPC and Raft ports, and operator commands work on
//! them. They share an origin, a data directory and an admin port.

mod banner;
mod formation;
pub(crate) mod manifest;
mod resp;
#[cfg(test)]
mod tests;

use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::bail;
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::net::TcpListener;
use tokio::time::{Instant, sleep, timeout_at};

pub(crate) use self::banner::{banner_for_statements, banner_with_examples};
use self::formation::{Formation, POLL_INTERVAL, name};
use self::manifest::Manifest;
use crate::startup::{
    NodeSite, PreparedFrontend, PreparedNode, Resources, Upstream, internal_address,
};
use gcache_core::topology::model::group::GroupDefinition;
use gcache_core::topology::model::member::Zone;
use gcache_postgres::Backend;
use gcache_raft::latch::Root;
use gcache_rpc::control_proto::Process;
use gcache_rpc::pipeline::Target;
use gcache_runtime::admin::{self, AdminContext, Probe, Targets};
use gcache_runtime::config::{NodeAddress, RuntimeConfig, Seed};
use gcache_runtime::net::{BACKLOG, Caller, Cores, listen};
use gcache_runtime::security::Security;
use gcache_runtime::shutdown::Shutdown;
use gcache_runtime::task::boxed;
use gcache_runtime::telemetry::LostLines;

/// The maximum number of nodes in one process.
pub(crate) const MAX_NODES: u16 = 32;

/// The startup timeout. A new cluster takes about a second, and one that was killed also waits for pending disk writes.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(30);

/// How long startup waits for followed groups to catch up. While they lag, their responses are marked `behind`.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);

/// The simulated zones that members are spread over.
const ZONES: [&str; 3] = ["zone-a", "zone-b", "zone-c"];

/// The frontend's name, which is also its `node` label in metrics.
const FRONTEND: &str = "frontend";

/// The number of seeds in the banner. One is enough; the others are fallbacks.
const MAX_LISTED_SEEDS: usize = 3;

/// The parameters of a development cluster.
pub(crate) struct DevContext {
    /// The number of nodes, 1 to [`MAX_NODES`].
    pub(crate) nodes: u16,
    /// The origin that all nodes share.
    pub(crate) origin: Arc<dyn Backend>,
    /// The groups to create or update. Other existing groups are kept.
    pub(crate) groups: Vec<(String, GroupDefinition)>,
    /// The directory for all nodes' Raft logs. An existing cluster is resumed; otherwise a new one is bootstrapped.
    pub(crate) data_dir: PathBuf,
    /// The timestamp to record in the revision of the groups.
    pub(crate) at_unix_ms: u64,
    /// The counter of dropped log lines.
    pub(crate) lost: LostLines,
    /// The shutdown token, which owns every task.
    pub(crate) shutdown: Shutdown,
    /// The worker threads, shared by all roles.
    pub(crate) cores: Cores,
}

/// The listening addresses of a running `gcache dev`.
#[derive(Clone, Debug)]
pub(crate) struct Endpoints {
    /// The frontend's HTTP address.
    http: SocketAddr,
    /// The frontend's Redis protocol address, unless that port is off.
    resp: Option<SocketAddr>,
    /// The shared admin address, for metrics and health checks.
    admin: SocketAddr,
    /// The nodes' gRPC addresses, ordered by node number.
    nodes: Vec<SocketAddr>,
}

/// Every port of the process, bound before anything starts.
struct Listeners {
    http: TcpListener,
    admin: TcpListener,
    resp: Option<TcpListener>,
    nodes: Vec<Ports>,
}

impl Listeners {
    fn bind(config: &RuntimeConfig, nodes: u16) -> anyhow::Result<Self> {
        let host = config.process.address();
        let frontend_host = config.frontend.host.unwrap_or(host);

        let http = (frontend_host, config.frontend.port).into();
        let admin = (host, config.process.admin_port).into();
        let nodes = (0..nodes).map(|_| Ports::bind(internal_address(host)));
        Ok(Self {
            http: listen(http, "HTTP (--port)", config.frontend.backlog)?,
            admin: listen(admin, "metrics (--admin-port)", BACKLOG)?,
            resp: resp::bind(config, frontend_host, config.resp.port)?,
            nodes: nodes.collect::<anyhow::Result<_>>()?,
        })
    }

    fn endpoints(&self) -> std::io::Result<Endpoints> {
        let nodes = self.nodes.iter().map(|ports| ports.grpc.local_addr());
        let resp = self.resp.as_ref().map(TcpListener::local_addr);
        Ok(Endpoints {
            http: self.http.local_addr()?,
            admin: self.admin.local_addr()?,
            nodes: nodes.collect::<Result<_, _>>()?,
            resp: resp.transpose()?,
        })
    }
}

/// The ports of one node.
struct Ports {
    grpc: TcpListener,
    raft: TcpListener,
}

impl Ports {
    fn bind(internal_address: IpAddr) -> anyhow::Result<Self> {
        Ok(Self {
            grpc: listen((internal_address, 0).into(), "gRPC", BACKLOG)?,
            raft: listen((internal_address, 0).into(), "Raft", BACKLOG)?,
        })
    }
}

/// Starts nodes on free ports, a frontend and one admin port. Returns once all members are up and serve their share of
/// the partitions, there are enough voters, and the frontend serves the groups.
///
/// # Errors
/// A port is in use; the data directory belongs to a larger cluster or is locked by another process; tokens cannot be
/// loaded; or the cluster is not ready within 30 s, in which case the error names the unmet condition.
pub(crate) async fn spawn(config: &RuntimeConfig, params: DevContext) -> anyhow::Result<Endpoints> {
    let access = gcache_frontend::Access::from_config(&config.frontend)?;
    let listeners = Listeners::bind(config, params.nodes)?;
    let endpoints = listeners.endpoints()?;
    let internal_address = internal_address(config.process.address());
    let context = ProcessContext {
        config,
        resources: Resources::new(params.cores, params.shutdown),
        internal_address,
        security: Security::default()
            .checking_clients(config.checks_clients(internal_address))
            .checking_servers(config.checks_servers()),
        data_dir: &params.data_dir,
        origin: Arc::clone(&params.origin),
        endpoints: &endpoints,
        manifest: Manifest::encode(config.cluster.name.as_str(), &endpoints),
        node_probes: Mutex::default(),
    };
    let registry = &context.resources.registry;
    context.origin.register(registry);
    context.resources.monitor(registry, &params.lost);
    let formation = Formation {
        nodes: context.targets(),
        data_dir: &params.data_dir,
    };
    let deadline = Instant::now() + STARTUP_TIMEOUT;
    let mut ports = listeners.nodes.into_iter();
    // A new cluster is bootstrapped before the other nodes start, so that they join at the first attempt. The nodes of
    // an existing cluster start together, because they need a quorum.
    let is_bootstrapped = Root::peek(&params.data_dir)?.is_some();
    let bootstrap_ports = if is_bootstrapped { None } else { ports.next() };
    let next = if is_bootstrapped { 1 } else { 2 };
    let mut targets = None;
    if let Some(ports) = bootstrap_ports {
        // The other seeds are bound but not served yet, so requests to them would time out.
        let first_seed = context.seeds().into_iter().take(1).collect();
        targets = context.node(1, ports, first_seed)?;
        with_deadline(deadline, &formation, boxed(formation.wait_for_bootstrap())).await?;
    }
    for (number, ports) in (next..).zip(ports) {
        targets = context.node(number, ports, context.seeds())?;
    }
    let has_groups = Arc::new(AtomicBool::new(false));
    let ready = context.frontend(
        listeners.http,
        listeners.resp,
        access,
        Arc::clone(&has_groups),
    );
    let nodes = context.node_probes.lock().clone();
    // All nodes share the origin, so the first node's group checks apply to all.
    let node = nodes.first().cloned();
    let admin_probe = with_groups(Arc::clone(&ready), node, Arc::clone(&has_groups));
    context.admin(listeners.admin, admin_probe, targets);
    let startup = boxed(async {
        formation.wait_until_formed().await?;
        formation.apply(&params.groups, params.at_unix_ms).await?;
        formation.wait_until_serving(&ready).await
    });
    with_deadline(deadline, &formation, startup).await?;
    wait_until_current(&nodes).await;
    has_groups.store(true, Ordering::Relaxed);
    Ok(endpoints)
}

/// Waits until no node reports a followed group as behind, or warns after [`CATCH_UP_TIMEOUT`].
async fn wait_until_current(nodes: &[Probe]) {
    let deadline = Instant::now() + CATCH_UP_TIMEOUT;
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
        sleep(POLL_INTERVAL).await;
    }
}

/// Extends the frontend's probe to require that the initial groups are applied, and adds the group checks of `node`.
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

/// Runs one startup step. If `deadline` passes, the error names the unmet condition.
async fn with_deadline(
    deadline: Instant,
    formation: &Formation<'_>,
    step: impl Future<Output = anyhow::Result<()>>,
) -> anyhow::Result<()> {
    match timeout_at(deadline, step).await {
        Ok(result) => result,
        Err(_) => bail!(
            "not ready after {STARTUP_TIMEOUT:?}: {}",
            formation.not_ready_reason().await
        ),
    }
}

/// What the nodes and the frontend are started with.
struct ProcessContext<'a> {
    config: &'a RuntimeConfig,
    resources: Resources,
    /// The address that nodes listen on and connect from.
    internal_address: IpAddr,
    /// Traffic within one process needs no mTLS, but other users can reach the nodes' ports.
    security: Security,
    data_dir: &'a Path,
    origin: Arc<dyn Backend>,
    endpoints: &'a Endpoints,
    /// The document that the HTTP and admin ports publish.
    manifest: Bytes,
    /// The readiness of each node that has been started.
    node_probes: Mutex<Vec<Probe>>,
}

impl ProcessContext<'_> {
    fn node_addresses(&self) -> impl Iterator<Item = NodeAddress> {
        let nodes = self.endpoints.nodes.iter();
        nodes.map(|address| NodeAddress {
            host: address.ip().to_string(),
            port: address.port(),
        })
    }

    fn seeds(&self) -> Vec<Seed> {
        self.node_addresses().map(Seed::At).collect()
    }

    fn targets(&self) -> Vec<Target> {
        let from = self.caller();
        let node_addresses = self.node_addresses();
        node_addresses
            .map(|address| Target::at(address, &from))
            .collect()
    }

    fn caller(&self) -> Caller {
        Caller {
            address: self.internal_address,
            cluster: self.config.cluster.name.as_str().into(),
            security: self.security.clone(),
        }
    }

    /// Starts a node, and returns its provider of Prometheus scrape targets.
    fn node(&self, number: u16, ports: Ports, seeds: Vec<Seed>) -> anyhow::Result<Option<Targets>> {
        let site = NodeSite {
            name: name(number),
            grpc: NodeAddress {
                host: self.internal_address.to_string(),
                port: ports.grpc.local_addr()?.port(),
            },
            admin_port: self.endpoints.admin.port(),
            raft: ports.raft,
            data_dir: self.data_dir.to_owned(),
            from: self.caller(),
        };
        let mut control = site.into_control(self.config)?;
        control.own.zone = Zone::new(ZONES[usize::from(number - 1) % ZONES.len()]);
        control.seeds = seeds;
        control.is_founder = number == 1;
        control.has_own_origin = false;
        // All nodes stop together, so none could take over partitions.
        control.hands_over = false;
        control.own.leaves_on_term = false;
        let node = PreparedNode {
            control,
            listener: ports.grpc,
            origin: Arc::clone(&self.origin),
            initial_members: None,
            shares_cores: true,
        };
        // Startup waits for the whole cluster, not for the readiness of single nodes.
        let (started, _) = self.resources.spawn_node(self.config, node);
        self.node_probes.lock().push(started.ready);
        Ok(started.targets)
    }

    fn admin(&self, listener: TcpListener, ready: Probe, targets: Option<Targets>) {
        let endpoints = AdminContext {
            version: crate::version::WITH_COMMIT,
            who: "dev".into(),
            ready: admin::with_peer_authentication(ready, self.security.clone()),
            targets,
        };
        let Resources {
            registry, shutdown, ..
        } = &self.resources;
        let manifest = Some(self.manifest.clone());
        let server = admin::run_with(
            listener,
            registry.clone(),
            endpoints,
            manifest,
            shutdown.clone(),
        );
        shutdown.spawn_critical("admin port", server);
    }

    fn frontend(
        &self,
        listener: TcpListener,
        resp: Option<TcpListener>,
        access: gcache_frontend::Access,
        has_groups: Arc<AtomicBool>,
    ) -> Probe {
        let frontend = PreparedFrontend {
            description: Process {
                name: FRONTEND.into(),
                role: "frontend".into(),
                zone: self.config.process.zone().into(),
                host: self.internal_address.to_string(),
                admin_port: self.endpoints.admin.port().into(),
            },
            entrance: gcache_frontend::ClientSecurity {
                access,
                front: None,
            },
            listener,
            resp,
            dev_manifest: Some(self.manifest.clone()),
        };
        let upstream = Upstream {
            seeds: self.seeds(),
            security: Security::default().checking_servers(self.config.checks_servers()),
            local_node: None,
            startup: Some(Box::new(move |_| has_groups.load(Ordering::Relaxed))),
        };
        self.resources
            .spawn_frontend(self.config, frontend, upstream)
            .ready
    }
}
