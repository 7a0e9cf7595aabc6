//! `gcache frontend`: runs a frontend.

use std::net::{IpAddr, Ipv4Addr};

use clap::Args as ClapArgs;

use super::process::Process;
use crate::admin::Asked;
use crate::cli::addresses::{advertised_host, advertised_port};
use crate::cli::args::common::{Advertise, Cluster, Common, flag};
use crate::cli::args::help::NETWORK;
use crate::cli::failure::Failure;
use crate::cli::security;
use crate::cli::setup::{Configured, bind, name, require};
use crate::clock::Clock;
use crate::config::{Flag, NodeAddress, PortChoice, RuntimeConfig, SEED_PORT, Seed};
use crate::frontend;
use crate::net::Cores;
use crate::rpc::control_proto;
use crate::security::Role;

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
fn bind_resp(
    config: &RuntimeConfig,
    host: IpAddr,
) -> Result<Option<tokio::net::TcpListener>, Failure> {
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
    } = configured;
    require(&config, false)?;
    let description = describe_process(&config)?;
    let security = security::for_process(&config, Role::Frontend)?;
    let client_security = security::for_client_ports(&config)?;
    let host = config
        .frontend
        .host
        .unwrap_or_else(|| config.process.address());
    let listener = bind(
        host,
        config.frontend.port,
        "HTTP (--port)",
        config.frontend.backlog,
    )?;
    let resp = bind_resp(&config, host)?;
    let process = Process::start(&config, &dropped_logs, &cores)?;
    security.keep(&process.registry, &process.shutdown);
    let address = listener.local_addr().map_err(anyhow::Error::from)?;
    let resp_address = resp.as_ref().map(tokio::net::TcpListener::local_addr);
    let resp_address = resp_address.transpose().map_err(anyhow::Error::from)?;
    tracing::info!(%address, resp = resp_address.map(tracing::field::display), version = %env!("CARGO_PKG_VERSION"), commit = %crate::version::COMMIT, "frontend started");
    let capacity = config.process.capacity.word();
    process.registry.describe_process(
        "frontend",
        config.process.zone(),
        (capacity, security.mode()),
    );
    let frontend = frontend::spawn(
        &config,
        frontend::FrontendContext {
            listener,
            cores,
            views: frontend::Views::Followed {
                seeds: frontend_seeds(&config),
                own: description,
            },
            security,
            entrance: client_security,
            registry: process.registry.clone(),
            clock: Clock::start(),
            shutdown: process.shutdown.clone(),

            dev_manifest: None,
            resp,
        },
    );
    let endpoints = Asked {
        who: format!("frontend {}", name(&config)),
        ready: frontend.ready,
        targets: None,
    };
    let delay = config
        .frontend
        .drain_delay
        .unwrap_or_else(security::drain_delay);
    let leave = frontend.drainer.drain(delay);
    process.run(&config, endpoints, leave).await
}

/// Builds the process description that this frontend sends to the nodes. If its host is empty, the nodes use the source
/// address of the connection.
fn describe_process(config: &RuntimeConfig) -> Result<control_proto::Process, Failure> {
    let admin_port = advertised_port(
        config.process.advertise_admin_port,
        config.process.admin_port,
    );
    Ok(control_proto::Process {
        name: name(config),
        role: "frontend".into(),
        zone: config.process.zone().into(),
        host: advertised_host(config)?.unwrap_or_default(),
        admin_port: admin_port.into(),
    })
}
