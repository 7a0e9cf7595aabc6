//! The flags shared by commands that read the configuration.

use std::path::PathBuf;

use clap::Args as ClapArgs;

use super::help::{CONFIGURATION, NETWORK};
use gcache_runtime::config::Flag;

/// Flags of every long-running command.
#[derive(Debug, ClapArgs)]
pub(in crate::cli) struct Common {
    /// IP address or host name to listen on and connect from; auto is the ECS task's address, or 127.0.0.1 outside ECS
    /// [default: auto]
    #[arg(long, value_name = "HOST", help_heading = NETWORK)]
    host: Option<String>,
    /// Port for metrics and health checks [default: 2112]
    #[arg(long, value_name = "PORT", help_heading = NETWORK)]
    admin_port: Option<String>,
    /// Availability zone; detected automatically in an ECS task
    #[arg(long, value_name = "NAME", help_heading = NETWORK)]
    zone: Option<String>,
    /// TOML configuration file
    #[arg(long, value_name = "FILE", help_heading = CONFIGURATION)]
    pub(in crate::cli) config: Option<PathBuf>,
    /// Override for one setting, such as node.memory=1GiB; repeatable
    #[arg(long, value_name = "SECTION.KEY=VALUE", help_heading = CONFIGURATION)]
    pub(in crate::cli) set: Vec<String>,
    /// Print the effective settings and their sources, then exit
    #[arg(long, help_heading = CONFIGURATION)]
    pub(in crate::cli) print_config: bool,
    /// Log filter, such as warn,gcache=debug [default: info]
    #[arg(long, value_name = "FILTER", help_heading = CONFIGURATION)]
    log: Option<String>,
}

/// Flags for the address that a node or frontend announces.
#[derive(Debug, ClapArgs)]
pub(in crate::cli) struct Advertise {
    /// Host name or IP address that others connect to, or from-hostname, if it differs from --host
    #[arg(long, value_name = "HOST", help_heading = NETWORK)]
    advertise_host: Option<String>,
    /// Admin port that others connect to; 0 means the same as --admin-port [default: 0]
    #[arg(long, value_name = "PORT", help_heading = NETWORK)]
    advertise_admin_port: Option<String>,
}

/// Flags that name the cluster.
#[derive(Debug, ClapArgs)]
pub(in crate::cli) struct Cluster {
    /// Seed nodes: addresses, DNS names or cloudmap:NAMESPACE/SERVICE [env: GCACHE_SEEDS]
    #[arg(long, value_name = "HOST[:PORT],…")]
    seeds: Option<String>,
    /// Cluster name, identical on all processes [env: GCACHE_CLUSTER_NAME] [default: gcache]
    #[arg(long, value_name = "NAME")]
    cluster_name: Option<String>,
}

/// Returns the setting override for a flag, if the flag was passed.
pub(in crate::cli) fn flag(
    name: &'static str,
    setting: &'static str,
    value: &Option<String>,
) -> Option<Flag> {
    let value = value.clone()?;
    Some(Flag {
        name,
        setting,
        value,
    })
}

impl Common {
    pub(in crate::cli) fn flags(&self) -> impl Iterator<Item = Flag> {
        [
            flag("--host", "process.host", &self.host),
            flag("--zone", "process.zone", &self.zone),
            flag("--admin-port", "process.admin_port", &self.admin_port),
            flag("--log", "process.log", &self.log),
        ]
        .into_iter()
        .flatten()
    }
}

impl Advertise {
    pub(in crate::cli) fn flags(&self) -> impl Iterator<Item = Flag> {
        let (host, port) = (&self.advertise_host, &self.advertise_admin_port);
        [
            flag("--advertise-host", "process.advertise_host", host),
            flag(
                "--advertise-admin-port",
                "process.advertise_admin_port",
                port,
            ),
        ]
        .into_iter()
        .flatten()
    }
}

impl Cluster {
    pub(in crate::cli) fn flags(&self) -> impl Iterator<Item = Flag> {
        let name = flag("--cluster-name", "cluster.name", &self.cluster_name);
        flag("--seeds", "cluster.seeds", &self.seeds)
            .into_iter()
            .chain(name)
    }
}
