//! `gcache healthcheck`: probes the admin port of a process.

use std::net::Ipv4Addr;
use std::time::Duration;

use clap::Args as ClapArgs;
use http::{Method, StatusCode};
use tokio::time::timeout;

use super::args::duration;
use super::args::help::TARGET;
use super::failure::Failure;
use super::identity::listening_host;
use super::key::describe;
use gcache_runtime::client::{OF_COMMANDS, RequestLimits, ask_within};
use gcache_runtime::config::{BindHost, Host, NodeAddress};

#[derive(Debug, ClapArgs)]
pub(super) struct Healthcheck {
    /// Check that the process is ready to serve
    #[arg(long)]
    pub(super) ready: bool,
    /// Check that the process is alive and has been ready at least once
    #[arg(long, conflicts_with = "ready")]
    pub(super) started: bool,
    /// Timeout for the check
    #[arg(long, value_name = "TIME", default_value = "5s", value_parser = duration)]
    pub(super) timeout: Duration,
    /// The process's --host: an IP address, a host name, from-task-metadata, or auto, which uses
    /// GCACHE__PROCESS__HOST or the process's default
    #[arg(long, value_name = "HOST", default_value = "auto", conflicts_with = "url", value_parser = host, help_heading = TARGET)]
    pub(super) host: BindHost,
    /// The process's admin port
    #[arg(
        long,
        value_name = "PORT",
        default_value_t = 2112,
        conflicts_with = "url",
        help_heading = TARGET
    )]
    pub(super) admin_port: u16,
    /// Base URL of the admin port, instead of --host and --admin-port
    #[arg(long, help_heading = TARGET)]
    pub(super) url: Option<String>,
}

fn host(text: &str) -> Result<BindHost, String> {
    BindHost::parse(text).map_err(|expected| format!("expected {expected}"))
}

pub(super) async fn healthcheck(args: Healthcheck) -> Result<(), Failure> {
    let path = match (args.ready, args.started) {
        (true, _) => "/readyz",
        (false, true) => "/startedz",
        (false, false) => "/livez",
    };
    let limits = RequestLimits {
        deadline: args.timeout,
        ..OF_COMMANDS
    };
    let get = async |base: &str| {
        let url = format!("{}{path}", base.trim_end_matches('/'));
        ask_within(Method::GET, &url, limits).await
    };
    let probe = async {
        if let Some(url) = &args.url {
            return Ok(get(url).await?);
        }
        // In an ECS task, the process may listen on loopback or on the task's address.
        if args.host == BindHost::Address(Host::Auto)
            && let Ok(response) = get(&format!(
                "http://{}:{}",
                Ipv4Addr::LOCALHOST,
                args.admin_port
            ))
            .await
        {
            return Ok(response);
        }
        let address = NodeAddress {
            host: listening_host(args.host.clone()).await?,
            port: args.admin_port,
        };
        Ok::<_, Failure>(get(&format!("http://{address}")).await?)
    };
    let response = timeout(args.timeout, probe).await;
    let response = response.map_err(|_| {
        Failure::Failed(format!("health check timed out after {:?}", args.timeout))
    })??;
    if response.status == StatusCode::OK {
        return Ok(());
    }
    Err(Failure::Failed(describe(&response)))
}
