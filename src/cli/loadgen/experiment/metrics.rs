//! Serves an experiment's metrics, and registers the port with the nodes for Prometheus service discovery.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::observer::Observer;
use crate::cli::failure::Failure;
use gcache_loadgen::experiments::{LiveMetrics, Record};
use gcache_rpc::control::follow;
use gcache_rpc::control_proto::{Process, WatchRequest};
use gcache_runtime::admin::{self, AdminContext, Readiness};
use gcache_runtime::metrics::Registry;
use gcache_runtime::net::listen;
use gcache_runtime::shutdown::Shutdown;

/// The role of this process in the nodes' list of scrape targets.
pub(in crate::cli) const LOADGEN: &str = "loadgen";

/// The default port. If it is in use, a free port is selected, which Prometheus finds through service discovery.
const PORT: u16 = 2112;

const BACKLOG: u32 = 16;

/// How long a node may take to open a stream.
const OPEN_TIMEOUT: Duration = Duration::from_secs(1);

/// The idle timeout of a stream. Nodes send a message every second.
const IDLE_TIMEOUT: Duration = Duration::from_secs(3);

/// The pause between two rounds of registration attempts.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// How long the port may take to close.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(1);

/// The longest expected gap between scrapes: the interval in `grafana/prometheus/prometheus.yml`, with a margin.
const MAX_SCRAPE_GAP: Duration = Duration::from_secs(6);

/// The metrics endpoint of a running experiment.
pub(super) struct MetricsEndpoint {
    pub(super) live: LiveMetrics,
    last_scrape: watch::Receiver<Option<Instant>>,
    shutdown: Shutdown,
}

impl MetricsEndpoint {
    /// Closes the metrics port. If it is being scraped, first waits for the scrape that collects the final results.
    pub(super) async fn close(mut self) {
        let last = *self.last_scrape.borrow_and_update();
        if let Some(last) = last {
            let _missed = timeout_at(last + MAX_SCRAPE_GAP, self.last_scrape.changed()).await;
        }
        self.shutdown.finish(SHUTDOWN_GRACE).await;
    }
}

/// Serves the metrics of the experiment that `record` describes. Fails if an explicit `port` cannot be bound. If `port`
/// is `None`, the experiment runs even if no port is available.
pub(super) async fn serve(
    observer: &Arc<Observer>,
    record: &Record,
    port: Option<u16>,
) -> Result<MetricsEndpoint, Failure> {
    let registry = Registry::new().labelled("node", LOADGEN);
    let live = LiveMetrics::new(registry.clone(), record);
    let (scraped, last_scrape) = watch::channel(None);
    registry.on_scrape(move || scraped.send(Some(Instant::now())).is_ok());
    let shutdown = Shutdown::new();
    let bound = match port {
        Some(port) => Some(bind(observer, port)?),
        None => bind(observer, PORT).or_else(|_| bind(observer, 0)).ok(),
    };
    let Some((listener, address)) = bound else {
        return Ok(MetricsEndpoint {
            live,
            last_scrape,
            shutdown,
        });
    };
    let endpoints = AdminContext {
        version: crate::version::WITH_COMMIT,
        who: LOADGEN.into(),
        ready: Arc::new(Readiness::default),
        targets: None,
    };
    shutdown.spawn(admin::run(listener, registry, endpoints, shutdown.clone()));
    let process = Process {
        name: LOADGEN.into(),
        role: LOADGEN.into(),
        zone: String::new(),
        host: address.ip().to_string(),
        admin_port: address.port().into(),
    };
    let (observer, stop) = (Arc::clone(observer), shutdown.clone());
    shutdown.spawn(async move {
        tokio::select! {
            () = announce(&observer, process) => {}
            () = stop.begun() => {}
        }
    });
    Ok(MetricsEndpoint {
        live,
        last_scrape,
        shutdown,
    })
}

/// Listens on the local address that the nodes can reach.
fn bind(observer: &Observer, port: u16) -> Result<(TcpListener, SocketAddr), Failure> {
    let host = local_address(observer).ok_or_else(|| {
        Failure::Failed("--admin-port: no local address has a route to the nodes".into())
    })?;
    let listener = listen((host, port).into(), "metrics (--admin-port)", BACKLOG)
        .map_err(|error| Failure::Failed(error.to_string()))?;
    let address = listener.local_addr().map_err(anyhow::Error::from)?;
    Ok((listener, address))
}

/// Keeps this process registered as a topology watcher, and switches to the next node when a stream ends. The
/// registration reports the maximum epoch and sends no updates, so that commands never wait for this process.
async fn announce(observer: &Observer, process: Process) {
    loop {
        for target in observer.cluster().seeds() {
            let request = WatchRequest {
                epoch: u64::MAX,
                follower: Some(process.clone()),
                ..WatchRequest::default()
            };
            // Closing the request stream would end the registration.
            let epochs = stream::pending();
            if let Ok(mut topologies) = follow(target, request, OPEN_TIMEOUT, epochs).await {
                while let Ok(Ok(Some(_))) = timeout(IDLE_TIMEOUT, topologies.message()).await {}
            }
        }
        sleep(RETRY_INTERVAL).await;
    }
}

/// Returns the local address that has a route to the nodes.
fn local_address(observer: &Observer) -> Option<IpAddr> {
    let cluster = observer.cluster();
    let node = cluster.seeds().first()?;
    let families: [IpAddr; 2] = [Ipv4Addr::UNSPECIFIED.into(), Ipv6Addr::UNSPECIFIED.into()];
    families.into_iter().find_map(|any| {
        let socket = UdpSocket::bind((any, 0)).ok()?;
        // Connecting a UDP socket sends no packet, but selects the source address.
        socket.connect((node.host.as_str(), node.port)).ok()?;
        Some(socket.local_addr().ok()?.ip())
    })
}
