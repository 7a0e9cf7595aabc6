//! `gcache node`: runs a cache node.

use clap::Args as ClapArgs;

use super::bootstrap::initial_members;
use super::control;
use super::process::Process;
use crate::admin::Asked;
use crate::cli::args::common::{Advertise, Cluster, Common, flag};
use crate::cli::args::help::NETWORK;
use crate::cli::failure::Failure;
use crate::cli::security;
use crate::cli::setup::{Configured, bind, origin, require};
use crate::clock::Clock;
use crate::config::{Flag, NodeAddress};
use crate::net::{BACKLOG, Cores};
use crate::node;
use crate::security::Role;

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
        config,
        dropped_logs,
    } = configured;
    require(&config, true)?;
    let initial_members = initial_members(
        config.cluster.bootstrap_expect,
        &config.cluster.seeds,
        has_bootstrap_flag,
    )?;
    control::check(&config)?;
    let security = security::for_process(&config, Role::Node)?;
    let origin = origin(&config)?.expect("`require` checked origin.url");
    let listener = bind(
        config.process.address(),
        config.node.grpc_port,
        "gRPC (--grpc-port)",
        BACKLOG,
    )?;
    let address = listener.local_addr().map_err(anyhow::Error::from)?;
    let control = control::parts(
        &config,
        address.port(),
        has_bootstrap_flag,
        security.clone(),
    )?;
    let (name, zone) = (control.own.name.clone(), control.own.zone.clone());
    let process = Process::start(&config, &dropped_logs, &cores)?;
    security.keep(&process.registry, &process.shutdown);
    let advertised = NodeAddress {
        host: control.own.host.to_string(),
        port: control.own.grpc_port,
    };
    tracing::info!(node = %name, %address, %advertised, origin = %origin.describe(), version = %env!("CARGO_PKG_VERSION"), commit = %crate::version::COMMIT, "node started");
    let capacity = config.process.capacity.word();
    process
        .registry
        .describe_process("node", zone.as_str(), (capacity, security.mode()));
    origin.register(&process.registry);
    let node = node::spawn(
        &config,
        node::NodeContext {
            initial_members,
            place: node::Place::Agreed(Box::new(control)),
            listener,
            cores,
            origin,
            registry: process.registry.clone(),
            clock: Clock::start(),
            shutdown: process.shutdown.clone(),
        },
    );
    let endpoints = Asked {
        who: format!("node {name}"),
        ready: node.ready,
        targets: node.targets,
    };
    let leave = node.leaver.leave(config.node.leave_timeout);
    process.run(&config, endpoints, leave).await
}
