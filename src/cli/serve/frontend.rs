//! `gcache frontend`: runs a frontend.

use std::net::{IpAddr, Ipv4Addr};

use clap::Args as ClapArgs;
use tokio::net::TcpListener;

use super::process::Process;
use crate::cli::addresses::{advertised_host, advertised_port};
use crate::cli::args::common::{Advertise, Cluster, Common, flag};
use crate::cli::args::help::NETWORK;
use crate::cli::failure::Failure;
use crate::cli::security;
use crate::cli::setup::{Configured, bind, name};
use crate::startup::{PreparedFrontend, Upstream};
use gcache_rpc::control_proto;
use gcache_rpc::pipeline::local::LocalNode;
use gcache_runtime::admin::AdminContext;
use gcache_runtime::config::{Flag, NodeAddress, PortChoice, RuntimeConfig, SEED_PORT, Seed};
use gcache_runtime::net::Cores;
use gcache_runtime::security::Role;

#[derive(Debug, ClapArgs)]
pub(in crate::cli) struct Frontend {
    #[command(flatten)]
    cluster: Cluster,
    /// HTTP port [default: 9999]
    #[arg(long, value_name = "PORT", help_heading = NETWORK)]
    port: Option<String>,
    /// Port for Redis clients, such as 9379; auto is off for this command [default: auto]
    #[arg(long, value_name = "PORT", help_heading = NETWORK)]
    resp_port: Option<String>,
    #[command(flatten)]
    pub(in crate::cli) common: Common,
    #[command(flatten)]
    advertise: Advertise,
}

impl Frontend {
    /// Returns the setting overrides from the flags.
    pub(in crate::cli) fn flags(&self) -> Vec<Flag> {
        let port = flag("--port", "frontend.port", &self.port);
        self.common
            .flags()
            .chain(self.advertise.flags())
            .chain(self.cluster.flags())
            .chain(port)
            .chain(flag("--resp-port", "resp.port", &self.resp_port))
            .collect()
    }
}

/// Returns the configured seeds, or else the default address of a node on the frontend's own host.
fn frontend_seeds(config: &RuntimeConfig) -> Vec<Seed> {
    if !config.cluster.seeds.is_empty() {
        return config.cluster.seeds.clone();
    }
    let local_node = NodeAddress {
        host: match config.process.address() {
            any if any.is_unspecified() => Ipv4Addr::LOCALHOST.to_string(),
            address => address.to_string(),
        },
        port: SEED_PORT,
    };
    tracing::warn!(node = %local_node, "no seeds configured, looking for a node on this frontend's host");
    vec![Seed::At(local_node)]
}

/// Binds the Redis protocol port, which is off unless a number is given.
fn bind_resp(config: &RuntimeConfig, host: IpAddr) -> Result<Option<TcpListener>, Failure> {
    let PortChoice::Number(port) = config.resp.port else {
        return Ok(None);
    };
    let listener = bind(host, port, "RESP (--resp-port)", config.frontend.backlog)?;
    Ok(Some(listener))
}

pub(in crate::cli) async fn frontend(configured: Configured, cores: Cores) -> Result<(), Failure> {
    let Configured {
        config,
        dropped_logs,
        sources,
    } = configured;
    let description = describe_process(&config, name(&config))?;
    let security = security::for_process(&config, Role::Frontend)?;
    let prepared = prepare(&config, description)?;
    let process = Process::start(&config, &dropped_logs, sources, security, cores)?;
    let frontend = spawn(&config, &process, prepared, None, None);
    let endpoints = AdminContext {
        version: crate::version::WITH_COMMIT,
        who: format!("frontend {}", name(&config)),
        ready: frontend.ready,
        targets: None,
    };
    process
        .run(&config, endpoints, drain(&config, frontend.drainer))
        .await
}

/// Keeps serving until load balancers have noticed that the frontend is stopping.
pub(super) async fn drain(config: &RuntimeConfig, drainer: gcache_frontend::Drainer) {
    let delay = config.frontend.drain_delay;
    drainer
        .drain(delay.unwrap_or_else(security::drain_delay))
        .await;
}

/// Loads a frontend's secrets, and binds its ports.
pub(super) fn prepare(
    config: &RuntimeConfig,
    description: control_proto::Process,
) -> Result<PreparedFrontend, Failure> {
    let settings = &config.frontend;
    let host = settings.host.unwrap_or_else(|| config.process.address());
    Ok(PreparedFrontend {
        description,
        entrance: security::for_client_ports(config)?,
        listener: bind(host, settings.port, "HTTP (--port)", settings.backlog)?,
        resp: bind_resp(config, host)?,
        dev_manifest: None,
    })
}

pub(super) fn spawn(
    config: &RuntimeConfig,
    process: &Process,
    frontend: PreparedFrontend,
    local_node: Option<LocalNode>,
    startup: Option<gcache_frontend::Startup>,
) -> gcache_frontend::Frontend {
    let bound = |listener: &TcpListener| listener.local_addr().ok().map(tracing::field::display);
    tracing::info!(address = bound(&frontend.listener), resp = frontend.resp.as_ref().and_then(bound), version = %env!("CARGO_PKG_VERSION"), commit = %crate::version::COMMIT, "frontend started");
    let upstream = Upstream {
        seeds: frontend_seeds(config),
        security: process.security.clone(),
        local_node,
        startup,
    };
    process.resources.spawn_frontend(config, frontend, upstream)
}

/// Builds the process description that this frontend sends to the nodes. If its host is empty, the nodes use the source
/// address of the connection.
pub(super) fn describe_process(
    config: &RuntimeConfig,
    name: String,
) -> Result<control_proto::Process, Failure> {
    let admin_port = advertised_port(
        config.process.advertise_admin_port,
        config.process.admin_port,
    );
    Ok(control_proto::Process {
        name,
        role: "frontend".into(),
        zone: config.process.zone().into(),
        host: advertised_host(config)?.unwrap_or_default(),
        admin_port: admin_port.into(),
    })
}
