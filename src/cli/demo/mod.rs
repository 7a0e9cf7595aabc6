//! `gcache demo`: runs a shop's pages directly, through the proxy and with caching, on temporary servers.
//!
//! Each side has its own PostgreSQL with the same rows, so the sides can take turns page by page, and gcache's own queries
//! count against its side. gcache runs as child processes, with the manual's commands and default settings.

mod comparison;
mod postgres;
mod shop;
mod workspace;

use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::Context;
use futures_util::future::try_join_all;
use nix::sys::signal::Signal;
use tokio::net::TcpStream;
use tokio::process::Command;
use tokio::time::timeout;

use self::comparison::{Comparison, Side};
use self::postgres::{Installation, Server, connect};
use self::workspace::{Workspace, free_ports};
use super::failure::Failure;
use super::print;
use super::scrape::scrape_within;
use gcache_rpc::control_proto::Process;
use gcache_runtime::shutdown::Signals;
use gcache_runtime::task::boxed_local;
use gcache_runtime::telemetry::complain;

/// The proxy prepares the reads meanwhile, and gcache learns the slow one.
const WARM_UP: Duration = Duration::from_secs(15);
const MEASURED: Duration = Duration::from_secs(15);

const FILL_TIMEOUT: Duration = Duration::from_mins(2);
const SCRAPE_TIMEOUT: Duration = Duration::from_secs(10);

/// Ctrl-C also reaches the child processes, whose failure can be noticed this much earlier.
const SIGNAL_DELAY: Duration = Duration::from_millis(200);

pub(super) async fn demo() -> Result<(), Failure> {
    let mut signals = Signals::with_hangup().context("failed to catch signals")?;
    let (postgres, mut workspace) = (Installation::find()?, Workspace::create()?);
    let result = tokio::select! {
        result = boxed_local(run(&postgres, &mut workspace)) => match result {
            Ok(()) => {
                signals.next().await;
                Ok(())
            }
            Err(failure) => timeout(SIGNAL_DELAY, signals.next()).await.map(drop).or(Err(failure)),
        },
        _ = signals.next() => Ok(()),
    };
    let removed = workspace.remove().await;
    result.and(removed.map_err(Failure::from))
}

async fn run(postgres: &Installation, workspace: &mut Workspace) -> Result<(), Failure> {
    let directory = workspace.path().display();
    complain(&format!(
        "starting three PostgreSQL servers with the same shop, in {directory}"
    ));
    let direct = postgres
        .start(workspace, "postgres-direct", "replica")
        .await?;
    let proxied = postgres
        .start(workspace, "postgres-proxied", "replica")
        .await?;
    let cached = postgres
        .start(workspace, "postgres-cached", "logical")
        .await?;
    let filled = try_join_all([&direct, &proxied, &cached].map(|it| postgres.fill(it)));
    let filled = timeout(FILL_TIMEOUT, filled).await;
    filled
        .map_err(anyhow::Error::from)
        .flatten()
        .context("failed to create the shop")?;

    complain("starting gcache");
    let cache = start_cache(postgres, workspace, &cached).await?;
    let [proxy_port, _] = start_proxy(workspace, "proxy", &proxied, &[])?;
    let group = ["--group=app", "--token-file=app.token", &cache];
    let [cached_port, admin_port] = start_proxy(workspace, "caching-proxy", &cached, &group)?;
    let direct_port = direct.port;
    let mut side = async |name, server, port| {
        let url = postgres.shop_url(port);
        let client = workspace.wait_for(async || connect(&url).await).await?;
        anyhow::Ok(Side {
            name,
            server,
            client,
        })
    };
    let mut comparison = Comparison::new([
        side("direct", direct, direct_port).await?,
        side("proxy alone", proxied, proxy_port).await?,
        side("proxy with caching", cached, cached_port).await?,
    ]);

    comparison.run("warming up", WARM_UP, workspace).await?;
    let earlier_hits = hits(admin_port).await?;
    let measurements = comparison.run("measuring", MEASURED, workspace).await?;
    let hits = hits(admin_port).await? - earlier_hits;
    if hits == 0.0 {
        let reason = "no read was answered from the cache, so caching was not measured; try again on an idle machine";
        return Err(Failure::Failed(reason.into()));
    }
    let text = format!(
        "\n{table}\n\
         All {pages} pages had equal results on the three connections. The cache answered {hits} measured reads.\n\
         A page has 14 cheap reads and a slow one, and 1 in 20 places an order. With fewer slow reads, caching saves less.\n\
         There is one client, and fsync is off. Database CPU includes gcache's queries, but not gcache's own processes.\n\n\
         With caching:  psql {cached_url}\n\
         Directly:      psql {direct_url}\n\
         The slow read: {slow};\n\
         The hits:      gcache proxy report --port {cached_port}\n\n\
         Ctrl-C stops the servers and deletes their data.",
        table = comparison::table(measurements),
        pages = comparison.pages,
        cached_url = postgres.shop_url(cached_port),
        direct_url = postgres.shop_url(direct_port),
        slow = shop::best_sellers(1),
    );
    print::write(text.as_bytes(), true)
}

fn gcache(workspace: &Workspace, name: &str) -> anyhow::Result<Command> {
    let executable = std::env::current_exe().context("failed to find the gcache executable")?;
    let mut command = workspace.command(executable);
    command.arg(name);
    Ok(command)
}

/// Sets up the database, and serves its group. Returns the proxy's flag for it.
async fn start_cache(
    postgres: &Installation,
    workspace: &mut Workspace,
    server: &Server,
) -> anyhow::Result<String> {
    let mut setup = gcache(workspace, "setup")?;
    setup.arg(format!(
        "--origin=postgres://postgres@127.0.0.1:{}/shop",
        server.port
    ));
    setup
        .arg("--yes")
        .env("PGPASSWORD", &postgres.admin_password);
    workspace.run("gcache-setup", &mut setup).await?;

    let ports: [u16; 5] = free_ports()?;
    let flags = [
        "--resp-port",
        "--port",
        "--grpc-port",
        "--raft-port",
        "--admin-port",
    ];
    let mut serve = gcache(workspace, "serve")?;
    serve.args(["--config=gcache.toml", "--groups=groups.toml"]);
    serve.args(
        flags
            .iter()
            .zip(ports)
            .map(|(flag, port)| format!("{flag}={port}")),
    );
    workspace.start("gcache-serve", &mut serve, Signal::SIGKILL)?;
    let address = (Ipv4Addr::LOCALHOST, ports[0]);
    workspace
        .wait_for(async || Ok(TcpStream::connect(address).await?))
        .await?;
    Ok(format!("--cache=redis://127.0.0.1:{}", ports[0]))
}

/// The reads that the proxy with this admin port has answered without executing them.
async fn hits(admin_port: u16) -> anyhow::Result<f64> {
    let proxy = Process {
        host: Ipv4Addr::LOCALHOST.to_string(),
        admin_port: admin_port.into(),
        ..Process::default()
    };
    let mut samples = scrape_within(proxy, SCRAPE_TIMEOUT)
        .await
        .samples
        .into_iter();
    let hits = samples
        .find(|it| it.name == "gcache_proxy_statements_total" && it.label("outcome") == "hit");
    Ok(hits.context("failed to read the proxy's metrics")?.value)
}

/// Returns its port and its admin port.
fn start_proxy(
    workspace: &mut Workspace,
    name: &str,
    server: &Server,
    flags: &[&str],
) -> anyhow::Result<[u16; 2]> {
    let [port, admin_port] = free_ports()?;
    let mut proxy = gcache(workspace, "proxy")?;
    proxy.arg(format!("--upstream=postgres://127.0.0.1:{}", server.port));
    proxy.args([
        format!("--port={port}"),
        format!("--admin-port={admin_port}"),
    ]);
    workspace.start(name, proxy.args(flags), Signal::SIGKILL)?;
    Ok([port, admin_port])
}
