//! Node discovery: resolves seeds to addresses. The results are hints, not authoritative membership.
//!
//! An IP address seed is used as is. DNS names and AWS Cloud Map services are resolved periodically to all their
//! addresses. Nodes use discovery to find a cluster, and frontends to fetch the topology. One seed list can mix all
//! kinds, so there is no provider trait.

#[cfg(feature = "cloud-map")]
mod cloud_map;
#[cfg(not(feature = "cloud-map"))]
#[path = "no_cloud_map.rs"]
mod cloud_map;
mod name;

use std::io;
use std::net::IpAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use metrics::{Counter, Gauge};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use self::cloud_map::CloudMap;
pub use self::name::ADDRESSES_MAX;
use self::name::Name;
use crate::config::{CloudMapService, NodeAddress, Seed};
use crate::metrics::Registry;
use crate::net::jittered;
use crate::shutdown::Shutdown;
use crate::task::boxed;

/// The refresh interval of a resolved name. Jitter shortens it by up to half.
const REFRESH_INTERVAL: Duration = Duration::from_secs(5);

/// The retry interval of an unresolved name, which is shorter because startup may be waiting for it.
const UNRESOLVED_INTERVAL: Duration = Duration::from_secs(1);

/// The retry interval after throttling.
const THROTTLED_INTERVAL: Duration = Duration::from_secs(20);

/// The time after which a lookup counts as failed. It is not retried until it returns, because it occupies a blocking
/// thread and the system resolver has its own timeout.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(3);

/// How long startup waits for the first lookups.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(2);

/// The pauses between a command's attempts to query Cloud Map.
const RETRY_PAUSES: [Duration; 2] = [Duration::from_millis(500), Duration::from_secs(2)];

/// The function that resolves a seed, which tests replace.
type Resolve = Arc<dyn Fn(Seed) -> BoxFuture<'static, io::Result<Vec<IpAddr>>> + Send + Sync>;

/// Whether discovery lists an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ListingStatus {
    /// The address is a seed, or a seed name resolves to it.
    Yes,
    /// All names have resolved recently and repeatedly, without this address.
    No,
    /// Inconclusive: no seed is a name, or a name's results are insufficient or outdated.
    Unknown,
}

/// The discovered node addresses. Clones share the state.
#[derive(Clone, Debug)]
pub struct Discovery {
    shared: Arc<DiscoveryState>,
    /// The number of names whose first lookup is pending.
    pending_names: watch::Receiver<usize>,
}

#[derive(Debug)]
struct DiscoveryState {
    /// The seeds that are addresses.
    addresses: Vec<NodeAddress>,
    names: Vec<Mutex<Name>>,
    source_ip: IpAddr,
    metrics: Metrics,
}

impl Discovery {
    /// Resolves the names among `seeds` periodically until shutdown. `source_ip` is the source address of outgoing
    /// connections, and selects the address family of dual-stack names.
    #[must_use]
    pub fn start(
        seeds: Vec<Seed>,
        source_ip: IpAddr,
        registry: &Registry,
        shutdown: &Shutdown,
    ) -> Self {
        let cloud_map = Arc::new(CloudMap::new(registry));
        let resolve: Resolve = Arc::new(move |seed| {
            let cloud_map = Arc::clone(&cloud_map);
            Box::pin(async move { lookup(&seed, &cloud_map).await })
        });
        Self::start_with(resolve, seeds, source_ip, registry, shutdown)
    }

    fn start_with(
        resolve: Resolve,
        seeds: Vec<Seed>,
        source_ip: IpAddr,
        registry: &Registry,
        shutdown: &Shutdown,
    ) -> Self {
        let (mut addresses, mut names) = (Vec::new(), Vec::new());
        for seed in seeds {
            match literal(&seed) {
                Some(address) => addresses.push(node_address(address, seed.port())),
                None => names.push(Mutex::new(Name::new(seed))),
            }
        }
        let (pending_sender, pending_names) = watch::channel(names.len());
        let shared = Arc::new(DiscoveryState {
            addresses,
            names,
            source_ip,
            metrics: Metrics::register(registry),
        });
        let discovery = Self {
            shared,
            pending_names,
        };
        discovery.update_gauge();
        let pending_sender = Arc::new(pending_sender);
        for name in 0..discovery.shared.names.len() {
            let (discovery, resolve, pending_sender) = (
                discovery.clone(),
                Arc::clone(&resolve),
                Arc::clone(&pending_sender),
            );
            shutdown.spawn_critical_loop("discovery", async move {
                discovery.refresh_loop(name, resolve, pending_sender).await;
            });
        }
        discovery
    }

    /// Waits up to 2 s for the first lookup of every name to succeed or fail. Cancel-safe.
    pub async fn settled(&self) {
        let mut pending_names = self.pending_names.clone();
        let attempted = pending_names.wait_for(|pending_names| *pending_names == 0);
        // An unresolved name must not prevent startup.
        let _timed_out = timeout(STARTUP_TIMEOUT, attempted).await;
    }

    /// Returns the distinct discovered node addresses, at most [`ADDRESSES_MAX`]. Every host is an IP address.
    #[must_use]
    pub fn places(&self) -> Vec<NodeAddress> {
        let mut addresses = Vec::new();
        let mut add = |node_address: NodeAddress| {
            if addresses.len() < ADDRESSES_MAX && !addresses.contains(&node_address) {
                addresses.push(node_address);
            }
        };
        self.shared.addresses.iter().cloned().for_each(&mut add);
        for name in &self.shared.names {
            let name = name.lock();
            let port = name.seed.port();
            name.addresses()
                .map(|ip| node_address(ip, port))
                .for_each(&mut add);
        }
        addresses
    }

    /// Returns the addresses of `seed` in its latest successful lookup, or `seed` itself if it is an IP address.
    pub fn latest_addresses(&self, seed: &NodeAddress) -> Vec<IpAddr> {
        if let Ok(address) = seed.host.parse() {
            return vec![address];
        }
        let mut names = self.shared.names.iter().map(|name| name.lock());
        let name =
            names.find(|name| matches!(&name.seed, Seed::At(node_address) if node_address == seed));
        name.map(|name| name.latest().collect()).unwrap_or_default()
    }

    /// The names that have never resolved to an address.
    #[must_use]
    pub fn unresolved(&self) -> Vec<Seed> {
        let names = self.shared.names.iter().map(|name| name.lock());
        let unresolved = names.filter(|name| !name.is_resolved());
        unresolved.map(|name| name.seed.clone()).collect()
    }

    /// Returns the resolution status of the seed names: `Err` if the latest lookup of any name failed, and `None` if no
    /// seed is a name.
    #[must_use]
    pub fn heard(&self) -> Option<Result<String, String>> {
        let now = Instant::now();
        let statuses: Vec<_> = self
            .shared
            .names
            .iter()
            .map(|name| name.lock().status(now))
            .collect();
        let is_healthy = statuses.iter().all(Result::is_ok);
        let texts: Vec<_> = statuses
            .into_iter()
            .map(|status| status.unwrap_or_else(|reason| reason))
            .collect();
        let text = texts.join("; ");
        (!text.is_empty()).then_some(if is_healthy { Ok(text) } else { Err(text) })
    }

    /// Whether all seeds are IP addresses, so that processes with the same seeds discover the same nodes.
    #[must_use]
    pub fn is_fixed(&self) -> bool {
        self.shared.names.is_empty()
    }

    /// Whether discovery lists the node with this host and gRPC port. The leader uses this to decide whether an
    /// unresponsive member may return. [`ListingStatus::No`] requires about a minute of results without the address,
    /// the latest within 30 s.
    #[must_use]
    pub fn lists(&self, host: &str, port: u16) -> ListingStatus {
        // Lookups return IP addresses, which cannot be matched against a member's host name.
        let Ok(address) = host.parse::<IpAddr>() else {
            return ListingStatus::Unknown;
        };
        if self.shared.addresses.contains(&node_address(address, port)) {
            return ListingStatus::Yes;
        }
        let now = Instant::now();
        let mut listed = if self.is_fixed() {
            ListingStatus::Unknown
        } else {
            ListingStatus::No
        };
        for name in &self.shared.names {
            let name = name.lock();
            if name.seed.port() == port && name.addresses().any(|ip| ip == address) {
                return ListingStatus::Yes;
            }
            if !name.is_conclusive(now) {
                listed = ListingStatus::Unknown;
            }
        }
        listed
    }

    /// Resolves one name periodically.
    async fn refresh_loop(
        &self,
        name: usize,
        resolve: Resolve,
        pending_sender: Arc<watch::Sender<usize>>,
    ) {
        let seed = self.shared.names[name].lock().seed.clone();
        let mut is_first = true;
        let mut mark_attempted = || {
            if std::mem::take(&mut is_first) {
                pending_sender.send_modify(|pending_names| *pending_names -= 1);
            }
        };
        loop {
            let mut response = pin!(resolve(seed.clone()));
            let (response, is_timed_out) = match timeout(LOOKUP_TIMEOUT, &mut response).await {
                Ok(response) => (response, false),
                Err(_) => {
                    self.fail(name, format!("no response within {LOOKUP_TIMEOUT:?}"));
                    mark_attempted();
                    (response.await, true)
                }
            };
            let mut is_throttled = false;
            match response {
                Ok(addresses) => self.update(name, addresses),
                // The timeout was already counted as a failure.
                Err(_) if is_timed_out => {}
                Err(error) => {
                    is_throttled = error.kind() == io::ErrorKind::QuotaExceeded;
                    self.fail(name, error.to_string());
                }
            }
            mark_attempted();
            let is_resolved = self.shared.names[name].lock().is_resolved();
            let pause = match is_resolved {
                _ if is_throttled => THROTTLED_INTERVAL,
                true => REFRESH_INTERVAL,
                false => UNRESOLVED_INTERVAL,
            };
            sleep(jittered(pause)).await;
        }
    }

    fn update(&self, name: usize, addresses: Vec<IpAddr>) {
        let mut name = self.shared.names[name].lock();
        let outcome = if addresses.is_empty() {
            &self.shared.metrics.failed
        } else {
            &self.shared.metrics.succeeded
        };
        outcome.increment(1);
        let is_empty = addresses.is_empty();
        let has_changed = name.update(addresses, self.shared.source_ip, Instant::now());
        if has_changed && is_empty {
            tracing::warn!(name = %name.seed, "seed has no address");
        } else if has_changed {
            let addresses: Vec<_> = name.addresses().map(|ip| ip.to_string()).collect();
            tracing::info!(name = %name.seed, addresses = %addresses.join(","), "seed resolved");
        }
        drop(name);
        self.update_gauge();
    }

    fn fail(&self, name: usize, reason: String) {
        self.shared.metrics.failed.increment(1);
        let mut name = self.shared.names[name].lock();
        if name.fail(reason.clone()) {
            tracing::warn!(name = %name.seed, why = reason, "failed to resolve seed");
        }
    }

    fn update_gauge(&self) {
        let count = u32::try_from(self.places().len()).unwrap_or(u32::MAX);
        self.shared.metrics.addresses.set(count);
    }
}

fn node_address(address: IpAddr, port: u16) -> NodeAddress {
    NodeAddress {
        host: address.to_string(),
        port,
    }
}

/// The seed's IP address; `None` if it is a name.
fn literal(seed: &Seed) -> Option<IpAddr> {
    match seed {
        Seed::At(node_address) => node_address.host.parse().ok(),
        Seed::CloudMap(_) => None,
    }
}

/// Resolves a seed through the system resolver or Cloud Map.
async fn lookup(seed: &Seed, cloud_map: &CloudMap) -> io::Result<Vec<IpAddr>> {
    let node_address = match seed {
        Seed::At(node_address) => node_address,
        Seed::CloudMap(registered) => return boxed(cloud_map.lookup(registered)).await,
    };
    let addresses =
        tokio::net::lookup_host((node_address.host.as_str(), node_address.port)).await?;
    let mut addresses: Vec<_> = addresses.map(|address| address.ip()).collect();
    // DNS servers rotate the order of records.
    addresses.sort_unstable();
    Ok(addresses)
}

/// Resolves `seeds` once, for CLI commands, which try the addresses from last to first. DNS names are returned
/// unresolved.
///
/// # Errors
/// No address was found. The error gives the reason for each Cloud Map service.
pub async fn find(seeds: &[Seed]) -> Result<Vec<NodeAddress>, String> {
    let cloud_map = CloudMap::new(&Registry::new());
    let (mut addresses, mut errors) = (Vec::new(), Vec::new());
    for seed in seeds {
        match seed {
            Seed::At(node_address) => addresses.push(node_address.clone()),
            Seed::CloudMap(registered) => match lookup_with_retries(&cloud_map, registered).await {
                Ok(ips) if ips.is_empty() => {
                    errors.push(format!("{seed}: no instances are registered"));
                }
                Ok(ips) => addresses.extend(
                    ips.into_iter()
                        .rev()
                        .map(|ip| node_address(ip, seed.port())),
                ),
                Err(error) => errors.push(format!("{seed}: {error}")),
            },
        }
    }
    if addresses.is_empty() {
        Err(errors.join("; "))
    } else {
        Ok(addresses)
    }
}

/// Looks up a service, and retries errors that may be transient. The client limits the time of each attempt.
async fn lookup_with_retries(
    cloud_map: &CloudMap,
    service: &CloudMapService,
) -> io::Result<Vec<IpAddr>> {
    use io::ErrorKind::{NotConnected, Other, QuotaExceeded};
    for pause in RETRY_PAUSES {
        match boxed(cloud_map.lookup(service)).await {
            Err(error) if matches!(error.kind(), NotConnected | QuotaExceeded | Other) => {
                sleep(jittered(pause)).await;
            }
            result => return result,
        }
    }
    boxed(cloud_map.lookup(service)).await
}

#[derive(Debug)]
struct Metrics {
    addresses: Gauge,
    succeeded: Counter,
    failed: Counter,
}

impl Metrics {
    fn register(registry: &Registry) -> Self {
        let lookups =
            |outcome| registry.counter("gcache_discovery_requests_total", &[("outcome", outcome)]);
        Self {
            addresses: registry.gauge("gcache_discovery_known_peers", &[]),
            succeeded: lookups("answered"),
            failed: lookups("failed"),
        }
    }
}

#[cfg(test)]
mod tests;
