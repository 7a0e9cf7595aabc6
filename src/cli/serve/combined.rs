//! `gcache serve`: runs a node and a frontend in one process.

use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::sync::Arc;

use clap::Args as ClapArgs;
use tokio::sync::watch;

use super::control::grpc_address;
use super::frontend::{self, describe_process, drain};
use super::groups_file::{GroupsFile, Progress};
use super::node::{self, is_only_seed, keep_stored_name};
use super::process::Process;
use super::repair::check_data_dir;
use crate::cli::args::common::{Advertise, Cluster, Common, flag};
use crate::cli::args::help::NETWORK;
use crate::cli::failure::Failure;
use crate::cli::setup::{Configured, name};
use crate::startup::{DEFAULT_RESP_PORT, internal_address};
use gcache_frontend::Startup;
use gcache_rpc::pipeline::Target;
use gcache_runtime::admin::{AdminContext, Probe, with_checks};
use gcache_runtime::config::{
    Access, AdvertisedHost, BindHost, Flag, Host, PortChoice, RuntimeConfig, Seed,
};
use gcache_runtime::net::Cores;
use gcache_runtime::task::boxed_local;

const DEFAULT_DATA_DIR: &str = "gcache-data";

/// Distinguishes the frontend's metrics from those of the node.
const FRONTEND_SUFFIX: &str = "-frontend";

#[derive(Debug, ClapArgs)]
pub(in crate::cli) struct Serve {
    /// Origin to load values from: a postgres:// URL, or memory:FILE for rows from a file
    #[arg(long, value_name = "URL")]
    origin: Option<String>,
    /// Groups file. While this process is the only member, each start and SIGHUP applies it, and removes other groups
    #[arg(long, value_name = "FILE")]
    pub(in crate::cli) groups: Option<PathBuf>,
    /// Directory for persistent Raft state [default: gcache-data]
    #[arg(long, value_name = "DIR")]
    data_dir: Option<String>,
    /// Memory budget for cached entries, such as 1GiB, or auto [default: 256MiB]
    #[arg(long, value_name = "SIZE")]
    memory: Option<String>,
    /// Node name [default: the host name at the first start]
    #[arg(long, value_name = "NAME")]
    id: Option<String>,
    #[command(flatten)]
    cluster: Cluster,
    /// Number of initial members of a cluster of several hosts, each listed in --seeds
    #[arg(long, value_name = "N")]
    bootstrap_expect: Option<String>,
    /// HTTP port [default: 9999]
    #[arg(long, value_name = "PORT", help_heading = NETWORK)]
    port: Option<String>,
    /// Port for Redis clients, or off [default: 9379]
    #[arg(long, value_name = "PORT", help_heading = NETWORK)]
    resp_port: Option<String>,
    /// gRPC port, for operator commands and other hosts [default: 8001]
    #[arg(long, value_name = "PORT", help_heading = NETWORK)]
    grpc_port: Option<String>,
    /// Raft port [default: 7000]
    #[arg(long, value_name = "PORT", help_heading = NETWORK)]
    raft_port: Option<String>,
    #[command(flatten)]
    pub(in crate::cli) common: Common,
    #[command(flatten)]
    advertise: Advertise,
}

impl Serve {
    /// Returns the setting overrides from the flags.
    pub(in crate::cli) fn flags(&self) -> Vec<Flag> {
        let overrides = [
            flag("--origin", "origin.url", &self.origin),
            flag("--data-dir", "cluster.data_dir", &self.data_dir),
            flag("--memory", "node.memory", &self.memory),
            flag("--id", "process.id", &self.id),
            flag(
                "--bootstrap-expect",
                "cluster.bootstrap_expect",
                &self.bootstrap_expect,
            ),
            flag("--port", "frontend.port", &self.port),
            flag("--resp-port", "resp.port", &self.resp_port),
            flag("--grpc-port", "node.grpc_port", &self.grpc_port),
            flag("--raft-port", "node.raft_port", &self.raft_port),
        ];
        self.common
            .flags()
            .chain(self.advertise.flags())
            .chain(self.cluster.flags())
            .chain(overrides.into_iter().flatten())
            .collect()
    }
}

pub(in crate::cli) async fn serve(
    configured: Configured,
    groups: Option<PathBuf>,
    cores: Cores,
) -> Result<(), Failure> {
    let Configured {
        mut config,
        dropped_logs,
        sources,
    } = configured;
    let is_standalone = config.cluster.seeds.is_empty();
    apply_defaults(&mut config)?;
    keep_stored_name(&mut config);
    let open = |path: &PathBuf| GroupsFile::open(path.clone(), &config, is_standalone);
    let (groups_path, groups) = (groups.clone(), groups.as_ref().map(open).transpose()?);
    // The ports are bound first, so that a second process with the same settings leaves the directory alone.
    let (node, address) = node::prepare(&config, false)?;
    if is_only_seed(&config) {
        check_data_dir(&node.control.root, &name(&config), groups_path.as_deref())?;
    }
    let description = describe_process(&config, name(&config) + FRONTEND_SUFFIX)?;
    let frontend = frontend::prepare(&config, description)?;
    let security = node.control.from.security.clone();
    let process = Process::start(&config, &dropped_logs, sources, security, cores)?;
    let local_host = internal_address(address.ip()).to_string();
    let own_target = Target::new(local_host, address.port(), node.control.from.clone());
    let (node, local_node) = node::spawn(&config, &process, node, address);
    let (progress, observed) = watch::channel(Progress::Starting);
    let awaited = groups.is_some().then(|| observed.clone());
    let startup = startup(
        is_only_seed(&config).then(|| Arc::clone(&node.ready)),
        awaited,
    );
    let frontend = frontend::spawn(&config, &process, frontend, Some(local_node), Some(startup));
    let mut ready = merge(node.ready, frontend.ready);
    if groups.is_some() {
        ready = with_checks(ready, move |readiness| observed.borrow().report(readiness));
    }
    let endpoints = AdminContext {
        version: crate::version::WITH_COMMIT,
        who: format!("node and frontend {}", name(&config)),
        ready,
        targets: node.targets,
    };
    let leave = async {
        let leaving = node.leaver.leave(config.node.leave_timeout);
        tokio::join!(leaving, drain(&config, frontend.drainer));
    };
    let shutdown = process.resources.shutdown.clone();
    let applying = async {
        match groups {
            Some(groups) => {
                boxed_local(Arc::new(groups).run(own_target, progress, &shutdown)).await
            }
            None => std::future::pending().await,
        }
    };
    tokio::select! {
        result = boxed_local(process.run(&config, endpoints, leave)) => result,
        failure = applying => {
            shutdown.finish(config.process.shutdown_grace).await;
            Err(failure)
        }
    }
}

/// Applies the defaults that differ from those of `node` and `frontend`. Without seeds, the process is its own cluster.
fn apply_defaults(config: &mut RuntimeConfig) -> Result<(), Failure> {
    config
        .cluster
        .data_dir
        .get_or_insert_with(|| DEFAULT_DATA_DIR.into());
    if config.resp.port == PortChoice::Auto {
        config.resp.port = PortChoice::Number(DEFAULT_RESP_PORT);
    }
    let host = config.process.address();
    let is_open = matches!(config.frontend.access, Access::Open | Access::Delete);
    if is_open && !config.frontend.host.unwrap_or(host).is_loopback() {
        tracing::warn!(
            "every client that reaches the HTTP or RESP port can read all groups: set frontend.access to \"all\""
        );
    }
    if !config.cluster.seeds.is_empty() {
        return Ok(());
    }
    if config.cluster.bootstrap_expect > 1 || config.node.grpc_port == 0 {
        let reason = "without --seeds, cluster.bootstrap_expect must be at most 1, and --grpc-port must not be 0";
        return Err(Failure::Usage(reason.into()));
    }
    let has_mtls = config.tls.bundle.is_some() || config.tls.certificate.is_some();
    if !host.is_loopback() && !has_mtls && config.process.advertise_host == AdvertisedHost::Unset {
        // Only clients come from other hosts, so the unauthenticated gRPC and Raft ports stay on loopback.
        config.frontend.host.get_or_insert(host);
        if host.is_unspecified() {
            config.process.admin_host.get_or_insert(host);
        }
        config.process.host = BindHost::Address(Host::Literal(Ipv4Addr::LOCALHOST.into()));
    }
    config.cluster.seeds = vec![Seed::At(grpc_address(config)?)];
    config.cluster.bootstrap_expect = 1;
    Ok(())
}

/// The condition for clients: the groups file has been applied, and `only_node` is ready. In a cluster, any groups will
/// do, because other nodes serve them even if this one cannot.
fn startup(only_node: Option<Probe>, groups: Option<watch::Receiver<Progress>>) -> Startup {
    Box::new(move |view| {
        let is_applied = groups
            .as_ref()
            .is_none_or(|it| !matches!(*it.borrow(), Progress::Starting | Progress::Empty(_)));
        match &only_node {
            Some(ready) => is_applied && ready().is_ready(),
            None => is_applied || view.cache_groups().len() > 0,
        }
    })
}

/// Reports the node's checks, and those of the frontend that add to them.
fn merge(node: Probe, frontend: Probe) -> Probe {
    with_checks(node, move |readiness| {
        for check in frontend().checks {
            match readiness.checks.iter_mut().find(|it| it.name == check.name) {
                Some(same) if same.lacks.is_none() && check.lacks.is_some() => *same = check,
                Some(_) => {}
                None => readiness.checks.push(check),
            }
        }
    })
}
