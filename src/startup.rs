//! Starts the roles of a process. `gcache node`, `frontend`, `serve` and `dev` differ only in what they pass here.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use tokio::net::TcpListener;

use gcache_core::topology::commands::{COMMAND_VERSION, Joiner, SharedSettings};
use gcache_core::topology::model::member::{MAX_WEIGHT, Zone};
use gcache_frontend::{ClientSecurity, Frontend, FrontendContext, Startup, Views};
use gcache_node::{Node, NodeContext, TopologySource, control};
use gcache_postgres::Backend;
use gcache_raft::driver::Settings;
use gcache_rpc::control_proto;
use gcache_rpc::pipeline::local::LocalNode;
use gcache_runtime::clock::Clock;
use gcache_runtime::config::{NodeAddress, RuntimeConfig, Seed};
use gcache_runtime::machine;
use gcache_runtime::metrics::Registry;
use gcache_runtime::net::{Caller, Cores};
use gcache_runtime::security::Security;
use gcache_runtime::shutdown::Shutdown;
use gcache_runtime::telemetry::LostLines;
use gcache_types::ids::Incarnation;

/// The default RESP port of `serve` and `dev`. It avoids 6379, which a local Redis may use.
pub(crate) const DEFAULT_RESP_PORT: u16 = 9379;

/// The resources that all roles of a process share.
pub(crate) struct Resources {
    /// Unlabelled. Each role adds its name as the label `node`.
    pub(crate) registry: Registry,
    pub(crate) cores: Cores,
    pub(crate) shutdown: Shutdown,
    clock: Clock,
}

/// A node whose settings are valid and whose ports are bound.
pub(crate) struct PreparedNode {
    pub(crate) control: control::Parts,
    /// The gRPC port.
    pub(crate) listener: TcpListener,
    pub(crate) origin: Arc<dyn Backend>,
    /// The seeds, if `cluster.bootstrap_expect` is set.
    pub(crate) initial_members: Option<Vec<NodeAddress>>,
    /// Whether all members run in this process.
    pub(crate) shares_cores: bool,
}

/// A frontend whose secrets are loaded and whose ports are bound.
pub(crate) struct PreparedFrontend {
    /// What it tells the nodes about itself.
    pub(crate) description: control_proto::Process,
    pub(crate) entrance: ClientSecurity,
    /// The HTTP port.
    pub(crate) listener: TcpListener,
    pub(crate) resp: Option<TcpListener>,
    /// The body of `/dev.json`.
    pub(crate) dev_manifest: Option<Bytes>,
}

/// How a frontend reaches the nodes.
pub(crate) struct Upstream {
    pub(crate) seeds: Vec<Seed>,
    pub(crate) security: Security,
    /// The node of this process, which is then called in memory.
    pub(crate) local_node: Option<LocalNode>,
    /// Whether the rest of the process can serve its groups.
    pub(crate) startup: Option<Startup>,
}

impl Resources {
    pub(crate) fn new(cores: Cores, shutdown: Shutdown) -> Self {
        Self {
            registry: Registry::new(),
            cores,
            shutdown,
            clock: Clock::start(),
        }
    }

    /// Starts the tasks that measure the process and scale its workers. Their metrics go to `registry`.
    pub(crate) fn monitor(&self, registry: &Registry, dropped_logs: &LostLines) {
        dropped_logs.register(registry);
        // Timer lag is measured on the runtimes that serve requests.
        machine::watch(registry, &self.cores.everywhere(&self.shutdown));
        machine::scale_workers(&self.cores, registry, &self.shutdown);
    }

    /// Starts a node. Also returns the handle through which a frontend of this process can call it.
    pub(crate) fn spawn_node(
        &self,
        config: &RuntimeConfig,
        node: PreparedNode,
    ) -> (Node, LocalNode) {
        let own = &node.control.own;
        let registry = self.registry.labelled("node", &own.name);
        let labels = (
            config.process.capacity.word(),
            node.control.from.security.mode(),
        );
        registry.describe_process("node", own.zone.as_str(), crate::version::COMMIT, labels);
        let address = (Arc::clone(&own.host), own.grpc_port);
        let context = NodeContext {
            place: TopologySource::Agreed(Box::new(node.control)),
            listener: node.listener,
            cores: self.cores.clone(),
            origin: node.origin,
            registry,
            clock: self.clock,
            shutdown: self.shutdown.clone(),
            initial_members: node.initial_members,
            shares_cores: node.shares_cores,
        };
        let (node, service) = gcache_node::spawn(config, context);
        (node, LocalNode { address, service })
    }

    pub(crate) fn spawn_frontend(
        &self,
        config: &RuntimeConfig,
        frontend: PreparedFrontend,
        upstream: Upstream,
    ) -> Frontend {
        let registry = self.registry.labelled("node", &frontend.description.name);
        let labels = (config.process.capacity.word(), upstream.security.mode());
        registry.describe_process(
            "frontend",
            config.process.zone(),
            crate::version::COMMIT,
            labels,
        );
        let context = FrontendContext {
            listener: frontend.listener,
            cores: self.cores.clone(),
            views: Views::Followed {
                seeds: upstream.seeds,
                own: frontend.description,
            },
            security: upstream.security,
            entrance: frontend.entrance,
            registry,
            clock: self.clock,
            shutdown: self.shutdown.clone(),
            resp: frontend.resp,
            dev_manifest: frontend.dev_manifest,
            local_node: upstream.local_node,
            startup: upstream.startup,
        };
        gcache_frontend::spawn(config, context)
    }
}

/// The name of a node, and where it listens.
pub(crate) struct NodeSite {
    pub(crate) name: String,
    /// The advertised host and gRPC port.
    pub(crate) grpc: NodeAddress,
    /// The advertised admin port.
    pub(crate) admin_port: u16,
    pub(crate) raft: TcpListener,
    pub(crate) data_dir: PathBuf,
    /// Its identity for outgoing connections.
    pub(crate) from: Caller,
}

impl NodeSite {
    /// The control plane of a node that has the process to itself, and joins through `cluster.seeds`. Its weight is its
    /// cache memory in MiB.
    pub(crate) fn into_control(self, config: &RuntimeConfig) -> io::Result<control::Parts> {
        let mebibytes = machine::cache_bytes(config.node.memory) >> 20;
        let weight = u32::try_from(mebibytes).unwrap_or(u32::MAX);
        Ok(control::Parts {
            own: Joiner {
                name: self.name.into(),
                host: self.grpc.host.into(),
                raft_port: self.raft.local_addr()?.port(),
                grpc_port: self.grpc.port,
                admin_port: self.admin_port,
                zone: Zone::new(config.process.zone()),
                weight: weight.clamp(1, MAX_WEIGHT),
                incarnation: Incarnation(0),
                version: COMMAND_VERSION,
                settings: SharedSettings::ours(),
                nonce: 0,
                leaves_on_term: config.node.leave_on_term,
                cluster_name: Some(config.cluster.name.as_str().into()),
                votes_last: config.raft.votes_last(),
            },
            root: self.data_dir,
            seeds: config.cluster.seeds.clone(),
            is_founder: false,
            from: self.from,
            settings: Settings {
                snapshot_every: config.raft.snapshot_entries,
                keep: config.raft.kept_entries,
                election_ticks: config.raft.election_ticks,
                ..Settings::default()
            },
            voters: config.raft.voters,
            is_warm: config.transfer.enabled,
            listener: self.raft,
            hands_over: true,
            has_own_origin: true,
            agent: None,
        })
    }
}

/// Returns the address at which a process reaches its own listener: `host`, or loopback if that is a wildcard.
pub(crate) fn internal_address(host: IpAddr) -> IpAddr {
    match host {
        IpAddr::V4(host) if host.is_unspecified() => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V6(host) if host.is_unspecified() => Ipv6Addr::LOCALHOST.into(),
        host => host,
    }
}
