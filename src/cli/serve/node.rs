//! `gcache node`: runs a cache node.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use clap::Args as ClapArgs;

use super::control;
use super::process::Process;
use crate::cli::args::common::{Advertise, Cluster, Common, flag};
use crate::cli::args::help::NETWORK;
use crate::cli::failure::Failure;
use crate::cli::security;
use crate::cli::setup::{Configured, bind, name, origin, require};
use crate::startup::PreparedNode;
use gcache_raft::directory::node_names;
use gcache_rpc::pipeline::local::LocalNode;
use gcache_runtime::admin::AdminContext;
use gcache_runtime::config::{Flag, NodeAddress, ProcessId, RuntimeConfig, Seed, is_same_host};
use gcache_runtime::net::{BACKLOG, Cores};
use gcache_runtime::security::Role;

#[derive(Debug, ClapArgs)]
pub(in crate::cli) struct Node {
    /// Origin to load values from: a postgres:// URL, or memory:FILE for rows from a file
    #[arg(long, value_name = "URL")]
    origin: Option<String>,
    /// Directory for persistent Raft state; nodes can share one
    #[arg(long, value_name = "DIR")]
    data_dir: Option<String>,
    #[command(flatten)]
    cluster: Cluster,
    /// Node name, from-hostname, or from-task-metadata for the ECS task ID [default: from-hostname]
    #[arg(long, value_name = "NAME")]
    id: Option<String>,
    /// Memory budget for cached entries, such as 1GiB, or auto [default: 256MiB]
    #[arg(long, value_name = "SIZE")]
    memory: Option<String>,
    /// Number of initial members, each listed in --seeds. They create the cluster once all have met and none has
    /// state. Use the same value on every node, and keep it set; 0 disables it [default: 0]
    #[arg(long, value_name = "N")]
    bootstrap_expect: Option<String>,
    /// Create a new cluster at once if no responding seed belongs to one. Use it on one node only, and only once;
    /// prefer --bootstrap-expect
    #[arg(long)]
    pub(in crate::cli) bootstrap: bool,
    /// gRPC port [default: 8001]
    #[arg(long, value_name = "PORT", help_heading = NETWORK)]
    grpc_port: Option<String>,
    /// Raft port [default: 7000]
    #[arg(long, value_name = "PORT", help_heading = NETWORK)]
    raft_port: Option<String>,
    #[command(flatten)]
    pub(in crate::cli) common: Common,
    #[command(flatten)]
    advertise: Advertise,
    /// gRPC port that others connect to; 0 means the same as --grpc-port [default: 0]
    #[arg(long, value_name = "PORT", help_heading = NETWORK)]
    advertise_grpc_port: Option<String>,
    /// Raft port that other nodes connect to; 0 means the same as --raft-port [default: 0]
    #[arg(long, value_name = "PORT", help_heading = NETWORK)]
    advertise_raft_port: Option<String>,
}

impl Node {
    /// Returns the setting overrides from the flags.
    pub(in crate::cli) fn flags(&self) -> Vec<Flag> {
        let overrides = [
            flag("--id", "process.id", &self.id),
            flag("--data-dir", "cluster.data_dir", &self.data_dir),
            flag(
                "--bootstrap-expect",
                "cluster.bootstrap_expect",
                &self.bootstrap_expect,
            ),
            flag("--grpc-port", "node.grpc_port", &self.grpc_port),
            flag("--raft-port", "node.raft_port", &self.raft_port),
            flag(
                "--advertise-grpc-port",
                "node.advertise_grpc_port",
                &self.advertise_grpc_port,
            ),
            flag(
                "--advertise-raft-port",
                "node.advertise_raft_port",
                &self.advertise_raft_port,
            ),
            flag("--memory", "node.memory", &self.memory),
            flag("--origin", "origin.url", &self.origin),
        ];
        self.common
            .flags()
            .chain(self.advertise.flags())
            .chain(self.cluster.flags())
            .chain(overrides.into_iter().flatten())
            .collect()
    }
}

pub(in crate::cli) async fn node(
    configured: Configured,
    has_bootstrap_flag: bool,
    cores: Cores,
) -> Result<(), Failure> {
    let Configured {
        mut config,
        dropped_logs,
        sources,
    } = configured;
    keep_stored_name(&mut config);
    let (prepared, address) = prepare(&config, has_bootstrap_flag)?;
    let security = prepared.control.from.security.clone();
    let process = Process::start(&config, &dropped_logs, sources, security, cores)?;
    let (node, _) = spawn(&config, &process, prepared, address);
    let endpoints = AdminContext {
        version: crate::version::WITH_COMMIT,
        who: format!("node {}", name(&config)),
        ready: node.ready,
        targets: node.targets,
    };
    let leave = node.leaver.leave(config.node.leave_timeout);
    process.run(&config, endpoints, leave).await
}

/// Keeps a single node's name after its host name has changed, as in a recreated container.
///
/// With other seeds, the only log in the directory could be that of a node that shares it.
pub(super) fn keep_stored_name(config: &mut RuntimeConfig) {
    if let Some(root) = &config.cluster.data_dir
        && is_only_seed(config)
        && config.process.id == ProcessId::FromHostname
        && let [stored] = &node_names(root)[..]
        && *stored != name(config)
    {
        tracing::info!(
            name = stored,
            "keeping the node name that the data directory belongs to"
        );
        config.process.id = ProcessId::Literal(stored.clone());
    }
}

/// Whether the node is its own only seed, and creates a cluster by itself.
pub(super) fn is_only_seed(config: &RuntimeConfig) -> bool {
    let [Seed::At(seed)] = &config.cluster.seeds[..] else {
        return false;
    };
    config.cluster.bootstrap_expect == 1
        && control::grpc_address(config)
            .is_ok_and(|own| own.port == seed.port && is_same_host(&own.host, &seed.host))
}

/// Validates a node's settings, and binds its ports. Also returns the bound gRPC address.
pub(super) fn prepare(
    config: &RuntimeConfig,
    has_bootstrap_flag: bool,
) -> Result<(PreparedNode, SocketAddr), Failure> {
    require(config)?;
    let initial_members = initial_members(
        config.cluster.bootstrap_expect,
        &config.cluster.seeds,
        has_bootstrap_flag,
    )?;
    control::check(config)?;
    let security = security::for_process(config, Role::Node)?;
    let origin = origin(config)?.expect("`require` checked origin.url");
    let listener = bind(
        config.process.address(),
        config.node.grpc_port,
        "gRPC (--grpc-port)",
        BACKLOG,
    )?;
    let address = listener.local_addr().map_err(anyhow::Error::from)?;
    let node = PreparedNode {
        control: control::parts(config, address.port(), has_bootstrap_flag, security)?,
        listener,
        origin,
        initial_members,
        shares_cores: false,
    };
    Ok((node, address))
}

/// Starts a node that listens on `address`.
pub(super) fn spawn(
    config: &RuntimeConfig,
    process: &Process,
    node: PreparedNode,
    address: SocketAddr,
) -> (gcache_node::Node, LocalNode) {
    let own = &node.control.own;
    let advertised = NodeAddress {
        host: own.host.to_string(),
        port: own.grpc_port,
    };
    tracing::info!(node = %own.name, %address, %advertised, origin = %node.origin.describe(), version = %env!("CARGO_PKG_VERSION"), commit = %crate::version::COMMIT, "node started");
    node.origin.register(&process.registry);
    process.resources.spawn_node(config, node)
}

/// Returns the initial members, or None if `expect` is 0.
///
/// This check is not part of configuration validation, because frontends ignore the setting and may share it while
/// using different seeds.
///
/// # Errors
/// Fails unless the seeds list exactly `expect` distinct nodes, or if `--bootstrap` was also passed.
fn initial_members(
    expect: usize,
    seeds: &[Seed],
    has_bootstrap_flag: bool,
) -> Result<Option<Vec<NodeAddress>>, Failure> {
    if expect == 0 {
        return Ok(None);
    }
    let conflict = |problem: &str| {
        Failure::Usage(format!(
            "cluster.bootstrap_expect is {expect}, but {problem}"
        ))
    };
    if has_bootstrap_flag {
        return Err(conflict(
            "--bootstrap creates a cluster without waiting for other nodes: remove --bootstrap",
        ));
    }
    let (mut members, mut seen) = (Vec::new(), BTreeSet::new());
    for seed in seeds {
        let Seed::At(address) = seed else {
            return Err(conflict(&format!(
                "seed {seed} is a Cloud Map service: list the address or host name of each initial member"
            )));
        };
        if !seen.insert(address.canonical()) {
            return Err(conflict(&format!(
                "cluster.seeds lists {seed} twice: list each initial member once"
            )));
        }
        members.push(address.clone());
    }
    if members.len() != expect {
        return Err(conflict(&format!(
            "cluster.seeds lists {}: list exactly the initial members, each by its own address or host name",
            members.len()
        )));
    }
    Ok(Some(members))
}
