//! Builds a node's member record and control-plane settings from its configuration.

use crate::cli::addresses::{advertised_host, advertised_port};
use crate::cli::failure::Failure;
use crate::cli::setup::{bind, name};
use crate::startup::NodeSite;
use gcache_core::topology::commands::COMMAND_VERSION;
use gcache_core::topology::model::rules::is_name;
use gcache_node::control::Parts;
use gcache_runtime::config::{NodeAddress, RuntimeConfig};
use gcache_runtime::identity::protection::{self, Agent};
use gcache_runtime::net::{BACKLOG, Caller};
use gcache_runtime::security::Security;

/// Validates the node's name and advertised address.
pub(super) fn check(config: &RuntimeConfig) -> Result<(), Failure> {
    let name = name(config);
    if !is_name(&name) {
        return Err(Failure::Usage(format!(
            "{name:?} is not a valid node name: pass --id NAME with 1 to 63 characters from a-z 0-9 . -, starting and ending with a letter or digit"
        )));
    }
    node_host(config).map(drop)
}

/// The host that a node advertises.
fn node_host(config: &RuntimeConfig) -> Result<String, Failure> {
    advertised_host(config)?.ok_or_else(|| {
        Failure::Usage(format!(
            "--host {} is a wildcard address; a node needs an address that other processes can connect to: add \
             --advertise-host with this machine's name or IP address",
            config.process.address()
        ))
    })
}

/// The gRPC address that a node advertises, unless it binds an ephemeral port.
pub(super) fn grpc_address(config: &RuntimeConfig) -> Result<NodeAddress, Failure> {
    Ok(NodeAddress {
        host: node_host(config)?,
        port: advertised_port(config.node.advertise_grpc_port, config.node.grpc_port),
    })
}

/// Builds the control-plane parts of a node that serves gRPC on `grpc_port`.
///
/// # Errors
/// The Raft port is in use.
///
/// # Panics
/// If `cluster.data_dir` is not set. `require` checks that beforehand.
pub(super) fn parts(
    config: &RuntimeConfig,
    grpc_port: u16,
    should_bootstrap: bool,
    security: Security,
) -> Result<Parts, Failure> {
    let address = config.process.address();
    let root = config.cluster.data_dir.clone();
    let site = NodeSite {
        raft: bind(
            address,
            config.node.raft_port,
            "Raft (--raft-port)",
            BACKLOG,
        )?,
        name: name(config),
        grpc: NodeAddress {
            host: node_host(config)?,
            port: advertised_port(config.node.advertise_grpc_port, grpc_port),
        },
        admin_port: advertised_port(
            config.process.advertise_admin_port,
            config.process.admin_port,
        ),
        data_dir: root.expect("`require` checked cluster.data_dir"),
        from: Caller {
            address,
            cluster: config.cluster.name.as_str().into(),
            security,
        },
    };
    let mut parts = site.into_control(config).map_err(anyhow::Error::from)?;
    parts.own.raft_port = advertised_port(config.node.advertise_raft_port, parts.own.raft_port);
    parts.own.version = command_version();
    parts.is_founder = should_bootstrap;
    let agent = std::env::var(protection::VARIABLE).ok();
    parts.agent = agent.map(|uri| Agent::at(&uri));
    Ok(parts)
}

/// The highest command version that this node advertises.
#[cfg(not(feature = "simulation"))]
fn command_version() -> u32 {
    COMMAND_VERSION
}

/// The highest command version that this node advertises. Tests can lower it to simulate an older release.
#[cfg(feature = "simulation")]
fn command_version() -> u32 {
    let version = std::env::var("GCACHE_SIMULATED_VERSION").ok();
    version
        .and_then(|version| version.parse().ok())
        .unwrap_or(COMMAND_VERSION)
}
