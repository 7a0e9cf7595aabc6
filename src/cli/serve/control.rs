//! Builds a node's member record and control-plane settings from its configuration.

use std::net::SocketAddr;

use crate::cli::addresses::{advertised_host, advertised_port};
use crate::cli::failure::Failure;
use crate::cli::setup::{bind, name};
use crate::config::{NodeAddress, RuntimeConfig};
use crate::identity::protection::{self, Agent};
use crate::ids::Incarnation;
use crate::machine::cache_bytes;
use crate::net::{BACKLOG, Caller};
use crate::node::control::Parts;
use crate::raft::driver::Settings;
use crate::security::Security;
use crate::topology::commands::{COMMAND_VERSION, Joiner, SharedSettings};
use crate::topology::model::member::{MAX_WEIGHT, Zone};
use crate::topology::model::rules::is_name;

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

/// Builds the control-plane parts of a node that serves gRPC on `grpc_port`. Its weight is its cache memory in MiB.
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
    let listener = bind(
        address,
        config.node.raft_port,
        "Raft (--raft-port)",
        BACKLOG,
    )?;
    let raft: SocketAddr = listener.local_addr().map_err(anyhow::Error::from)?;
    let mebibytes = u32::try_from(cache_bytes(config.node.memory) >> 20).unwrap_or(u32::MAX);
    Ok(Parts {
        own: Joiner {
            name: name(config).into(),
            host: node_host(config)?.into(),
            raft_port: advertised_port(config.node.advertise_raft_port, raft.port()),
            grpc_port: advertised_port(config.node.advertise_grpc_port, grpc_port),
            admin_port: advertised_port(
                config.process.advertise_admin_port,
                config.process.admin_port,
            ),
            zone: Zone::new(config.process.zone()),
            weight: mebibytes.clamp(1, MAX_WEIGHT),
            incarnation: Incarnation(0),
            version: command_version(),
            settings: SharedSettings::ours(),
            nonce: 0,
            leaves_on_term: config.node.leave_on_term,
            cluster_name: Some(config.cluster.name.as_str().into()),
            votes_last: config.raft.votes_last(),
        },
        root: root.expect("`require` checked cluster.data_dir"),
        seeds: config.cluster.seeds.clone(),
        is_founder: should_bootstrap,
        from: Caller {
            address,
            cluster: config.cluster.name.as_str().into(),
            security,
        },
        settings: Settings {
            snapshot_every: config.raft.snapshot_entries,
            keep: config.raft.kept_entries,
            election_ticks: config.raft.election_ticks,
            ..Settings::default()
        },
        voters: config.raft.voters,
        is_warm: config.transfer.enabled,
        listener,
        hands_over: true,
        has_own_origin: true,
        agent: std::env::var(protection::VARIABLE)
            .ok()
            .map(|uri| Agent::at(&uri)),
    })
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
