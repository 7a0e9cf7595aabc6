//! `gcache proxy`: runs a proxy beside an application.

use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytesize::ByteSize;
use clap::{Args as ClapArgs, Subcommand};
use parking_lot::RwLock;
use tokio::net::TcpListener;

use super::proxy_files;
use crate::cli::args::help::{CONFIGURATION, NETWORK, examples};
use crate::cli::args::{ClientArgs, duration};
use crate::cli::failure::Failure;
use crate::cli::proxy_report::ProxyReport;
use crate::cli::security;
use crate::cli::setup::bind;
use gcache_core::topology::model::rules::is_group_name;
use gcache_loadgen::plan::resp_target;
use gcache_postgres::Upstream;
use gcache_proxy::{CacheOptions, PoolOptions, ProxyContext, UnixSocket};
use gcache_runtime::admin::{self, AdminContext};
use gcache_runtime::metrics::Registry;
use gcache_runtime::net::{BACKLOG, Cores, raise_open_files};
use gcache_runtime::security::{FrontendTls, TlsService};
use gcache_runtime::shutdown::{Shutdown, Signals};
use gcache_runtime::{identity, machine, telemetry};

pub(in crate::cli) const DEFAULT_PORT: u16 = 9432;

/// Not that of the other roles, because `gcache serve` often runs on the same machine.
const DEFAULT_ADMIN_PORT: u16 = 2114;

/// One thread relays tens of thousands of statements a second.
const MAX_WORKERS: usize = 4;

/// The time for the admin port and the watcher to stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug, Subcommand)]
pub(in crate::cli) enum ProxyCommand {
    /// Show which reads a running proxy prepares or stores, and why it relays the others
    ///
    /// It lists the most frequent reads since the proxy started, with the median times of their latest prepared and
    /// original executions, and shows no literal. Run it on the proxy's machine, as root or as the proxy's user.
    #[command(after_help = examples(&["gcache proxy report", "gcache proxy report --port 9433 --json"]))]
    Report(ProxyReport),
}

#[derive(Debug, ClapArgs)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub(in crate::cli) struct Proxy {
    #[command(subcommand)]
    pub(in crate::cli) command: Option<ProxyCommand>,
    /// PostgreSQL server, without a password; sslmode defaults to verify-full unless it is on loopback
    #[arg(long, value_name = "URL", required = true)]
    upstream: Option<String>,
    /// Reuse server connections between clients, for applications that connect for each request
    #[arg(long)]
    pool: bool,
    /// Most server connections of the pool; further clients wait
    #[arg(long, value_name = "N", default_value_t = 50, value_parser = clap::value_parser!(u16).range(1..), requires = "pool")]
    pool_size: u16,
    /// Longest wait for a server connection of the pool
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = positive, requires = "pool")]
    pool_timeout: Duration,
    /// Relay repeated reads as they are, instead of running them as prepared statements
    #[arg(long)]
    no_prepare: bool,
    /// Statement group that caches costly reads [default: no caching]
    #[arg(long, value_name = "NAME")]
    group: Option<String>,
    /// Redis protocol address of gcache
    #[arg(
        long,
        value_name = "URL",
        default_value = "redis://127.0.0.1:9379",
        requires = "group"
    )]
    cache: String,
    /// File containing the group's token; overrides GCACHE_TOKEN, and is read only with --group
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// CA certificates (PEM) for a rediss:// cache: a file or env:NAME [default: the system's CAs]
    #[arg(long, value_name = "FILE", requires = "group")]
    ca: Option<PathBuf>,
    /// Accept a local address that forwards to gcache without TLS, such as a published port or a tunnel
    #[arg(long, requires = "group")]
    forwarded: bool,
    /// Answer from the database, and compare each result with gcache's
    #[arg(long, requires = "group")]
    verify: bool,
    /// IP address to listen on; one that is not loopback needs --tls-certificate
    #[arg(long, value_name = "IP", default_value_t = Ipv4Addr::LOCALHOST.into(), value_parser = host, help_heading = NETWORK)]
    host: IpAddr,
    /// Port for PostgreSQL clients
    #[arg(long, value_name = "PORT", default_value_t = DEFAULT_PORT, help_heading = NETWORK)]
    port: u16,
    /// Certificate chain (PEM) for clients, which need TLS unless they are on loopback
    #[arg(long, value_name = "FILE", requires = "tls_key", help_heading = NETWORK)]
    tls_certificate: Option<PathBuf>,
    /// Private key (PEM) of --tls-certificate
    #[arg(long, value_name = "FILE", requires = "tls_certificate", help_heading = NETWORK)]
    tls_key: Option<PathBuf>,
    /// Directory in which to listen on a Unix socket as well
    #[arg(long, value_name = "DIR", help_heading = NETWORK)]
    socket_dir: Option<PathBuf>,
    /// IP address of the admin port [default: that of --host]
    #[arg(long, value_name = "IP", help_heading = NETWORK)]
    admin_host: Option<IpAddr>,
    /// Port for metrics and health checks [default: 2114, if it is free]
    #[arg(long, value_name = "PORT", help_heading = NETWORK)]
    admin_port: Option<u16>,
    /// Memory for the replies that the proxy keeps itself; with 0, only gcache caches
    #[arg(long, value_name = "SIZE", default_value = "64MiB", value_parser = store_size, requires = "group", help_heading = CONFIGURATION)]
    store_size: usize,
    /// Shortest database time of a read that is cached [default: the measured time of a hit]
    #[arg(long, value_name = "TIME", value_parser = duration, requires = "group", help_heading = CONFIGURATION)]
    threshold: Option<Duration>,
    /// Longest wait for gcache, unless it is loading the result
    #[arg(long, value_name = "TIME", default_value = "250ms", value_parser = positive, help_heading = CONFIGURATION)]
    timeout: Duration,
    /// Longest wait for open transactions after SIGTERM
    #[arg(long, value_name = "TIME", default_value = "25s", value_parser = duration, help_heading = CONFIGURATION)]
    shutdown_grace: Duration,
    /// Log filter, such as warn,gcache=debug
    #[arg(long, value_name = "FILTER", default_value = "info", help_heading = CONFIGURATION)]
    log: String,
}

pub(in crate::cli) fn host(text: &str) -> Result<IpAddr, &'static str> {
    match text {
        "localhost" => Ok(Ipv4Addr::LOCALHOST.into()),
        _ => text.parse().map_err(|_| "expected an IP address"),
    }
}

fn positive(text: &str) -> Result<Duration, String> {
    let time = Some(duration(text)?)
        .filter(|it| (Duration::from_millis(1)..=Duration::from_mins(1)).contains(it));
    time.ok_or_else(|| "expected 1ms to 1m".to_owned())
}

fn store_size(text: &str) -> Result<usize, &'static str> {
    let bytes = text
        .parse::<ByteSize>()
        .ok()
        .and_then(|it| usize::try_from(it.0).ok());
    (bytes.filter(|it| *it == 0 || *it >= 1 << 20)).ok_or("expected 0, or a size of at least 1MiB")
}

impl Proxy {
    fn client(&self) -> ClientArgs {
        ClientArgs {
            ca: self.ca.clone(),
            token_file: self.token_file.clone(),
            forwarded: self.forwarded,
        }
    }

    fn upstream(&self) -> Result<Upstream, Failure> {
        let upstream = Upstream::new(self.upstream.as_deref().unwrap_or_default())
            .map_err(|it| Failure::Usage(format!("--upstream: {it}")))?;
        if upstream.is_at(self.host, self.port) {
            return Err(Failure::Usage(
                "--upstream is the proxy's own address; name PostgreSQL's".to_owned(),
            ));
        }
        Ok(upstream)
    }

    fn tls(&self) -> Result<Option<FrontendTls>, Failure> {
        match self.tls_certificate.clone().zip(self.tls_key.clone()) {
            Some((certificate, key)) => FrontendTls::open(TlsService::POSTGRESQL, certificate, key)
                .map(Some)
                .map_err(|it| Failure::Usage(it.to_string())),
            None if self.host.to_canonical().is_loopback() => Ok(None),
            None => Err(Failure::Usage(
                "--host is not a loopback address, so clients need TLS; add --tls-certificate and --tls-key".to_owned(),
            )),
        }
    }

    fn pool(&self) -> Option<PoolOptions> {
        self.pool.then_some(PoolOptions {
            size: self.pool_size.into(),
            timeout: self.pool_timeout,
        })
    }

    fn cache(&self) -> Result<Option<Arc<CacheOptions>>, Failure> {
        let Some(group) = &self.group else {
            return Ok(None);
        };
        let usage = |text: &str| Failure::Usage(text.to_owned());
        if !is_group_name(group) {
            return Err(usage(
                "--group is not the name of a group; gcache setup prints it",
            ));
        }
        let target = resp_target(&self.cache).ok_or_else(|| {
            usage("--cache: expected one address, redis://HOST:PORT or rediss://HOST:PORT; the token belongs in --token-file or GCACHE_TOKEN")
        })?;
        Ok(Some(Arc::new(CacheOptions {
            host: target.host,
            port: target.port,
            is_tls: target.is_tls,
            credentials: RwLock::new(security::for_client(&self.client())?),
            group: group.clone(),
            timeout: self.timeout,
        })))
    }

    fn bind_socket(&self, port: u16) -> Result<Option<UnixSocket>, Failure> {
        let socket = self
            .socket_dir
            .as_ref()
            .map(|it| UnixSocket::bind(it, port));
        let failure = |error| {
            Failure::Failed(format!(
                "cannot listen on .s.PGSQL.{port} in --socket-dir: {error}"
            ))
        };
        socket.transpose().map_err(failure)
    }

    /// A second proxy on one machine needs only another `--port`.
    fn bind_admin(&self) -> Result<Option<TcpListener>, Failure> {
        let (host, port) = (
            self.admin_host.unwrap_or(self.host),
            self.admin_port.unwrap_or(DEFAULT_ADMIN_PORT),
        );
        match bind(host, port, "metrics (--admin-port)", BACKLOG) {
            Err(failure)
                if self
                    .admin_port
                    .or(self.admin_host.and(Some(port)))
                    .is_none() =>
            {
                tracing::warn!(
                    reason = failure.text(),
                    "running without metrics and health checks"
                );
                Ok(None)
            }
            listener => listener.map(Some),
        }
    }
}

pub(in crate::cli) async fn proxy(args: Proxy) -> Result<(), Failure> {
    let is_json = std::env::var_os(identity::VARIABLE).is_some();
    let lost_lines =
        telemetry::start(&args.log, is_json).map_err(|it| Failure::Usage(it.to_string()))?;
    let (tls, upstream, cache) = (args.tls()?, args.upstream()?, args.cache()?);
    let (mut signals, shutdown) = (
        Signals::catch().map_err(anyhow::Error::from)?,
        Shutdown::new(),
    );
    proxy_files::keep(args.client(), cache.clone(), tls.as_ref(), &shutdown)?;
    raise_open_files();
    let listener = bind(args.host, args.port, "PostgreSQL clients (--port)", BACKLOG)?;
    let address = listener.local_addr().map_err(anyhow::Error::from)?;
    let (socket, admin) = (args.bind_socket(address.port())?, args.bind_admin()?);
    let registry = Registry::new().labelled("node", "proxy");
    lost_lines.register(&registry);
    machine::watch(&registry, &[]);
    let workers = std::thread::available_parallelism().map_or(1, usize::from);
    let cores = Cores::start(workers.min(MAX_WORKERS))
        .map_err(|it| Failure::Failed(format!("failed to start threads: {it}")))?;
    tracing::info!(%address, upstream = upstream.describe(), pool = args.pool, caching = cache.is_some(), verify = args.verify, version = %env!("CARGO_PKG_VERSION"), "proxy started");
    let running = gcache_proxy::spawn(ProxyContext {
        listener,
        socket,
        tls,
        pool: args.pool(),
        upstream,
        is_preparing: !args.no_prepare,
        cache,
        store_bytes: args.store_size,
        threshold: args.threshold,
        is_verifying: args.verify,
        cores: cores.clone(),
        registry: registry.clone(),
        shutdown: shutdown.clone(),
    });
    if let Some(listener) = admin {
        let endpoints = AdminContext {
            version: crate::version::WITH_COMMIT,
            who: format!("proxy {address}"),
            ready: Arc::clone(&running.ready),
            targets: None,
        };
        shutdown.spawn_critical(
            "admin port",
            admin::run(listener, registry, endpoints, shutdown.clone()),
        );
    }
    tokio::select! {
        signal = signals.next() => tracing::info!(signal, "shutting down"),
        () = shutdown.begun() => {}
    }
    let connections = tokio::select! {
        connections = running.drain(args.shutdown_grace) => connections,
        signal = signals.next() => return Err(Failure::Failed(format!("graceful shutdown aborted by a second {signal}"))),
    };
    if connections > 0 {
        tracing::warn!(
            connections,
            "closing connections that are still in a transaction"
        );
    }
    shutdown.finish(STOP_TIMEOUT).await;
    cores.end();
    let failure = shutdown
        .failure()
        .map(|it| Failure::Failed(format!("stopped after a fatal error: {it}")));
    failure.map_or(Ok(()), Err)
}
