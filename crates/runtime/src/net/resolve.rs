//! Host name resolution through the system's resolver, with one lookup in flight per name and its last good result.
//!
//! A lookup blocks a thread and cannot be canceled. While DNS is slow, reconnecting peers would otherwise each abandon
//! a thread per attempt. Cached addresses let nodes reach a newly elected leader during a DNS outage.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

/// The maximum number of concurrent lookups, each of which uses a thread.
const MAX_LOOKUPS: usize = 256;

/// The maximum number of names whose last result is kept.
const MAX_CACHED: usize = 1024;

/// How long a connection waits for a lookup if it has an earlier result: a tenth of the usual connect timeout.
const FRESH_RESULT_TIMEOUT: Duration = Duration::from_millis(100);

/// Receives the result of one lookup.
type Lookup = watch::Receiver<Option<io::Result<Vec<SocketAddr>>>>;

/// The resolver state, shared by all connections of the process like the system's resolver.
static NAMES: Mutex<Names> = Mutex::new(Names::new());

struct Names {
    in_flight: BTreeMap<String, Lookup>,
    cached: BTreeMap<String, CachedAddresses>,
}

/// The last successful lookup of a name.
struct CachedAddresses {
    addresses: Vec<SocketAddr>,
    resolved_at: Instant,
}

impl Names {
    const fn new() -> Self {
        Self {
            in_flight: BTreeMap::new(),
            cached: BTreeMap::new(),
        }
    }

    /// Completes the lookup of `name` and caches a successful result. A full cache evicts its oldest entry.
    fn finish(&mut self, name: String, result: &io::Result<Vec<SocketAddr>>) {
        self.in_flight.remove(&name);
        let Ok(addresses) = result else { return };
        let cached = CachedAddresses {
            addresses: addresses.clone(),
            resolved_at: Instant::now(),
        };
        self.cached.insert(name, cached);
        if self.cached.len() > MAX_CACHED {
            let oldest = self
                .cached
                .iter()
                .min_by_key(|(_, entry)| entry.resolved_at);
            if let Some(oldest) = oldest.map(|(name, _)| name.clone()) {
                self.cached.remove(&oldest);
            }
        }
    }
}

/// Resolves `host`, an IP address or a name, to addresses with `port`. The caller must apply a timeout. Cancel-safe.
///
/// # Errors
/// The resolver's error.
pub async fn resolve(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    if let Ok(address) = host.parse::<IpAddr>() {
        return Ok(vec![SocketAddr::new(address, port)]);
    }
    let mut lookup = join_lookup(host)?;
    let result = lookup.wait_for(Option::is_some).await;
    let result = result.map_err(io::Error::other)?;
    match result.as_ref().expect("awaited above") {
        Ok(addresses) => Ok(with_port(addresses, port)),
        Err(error) => Err(io::Error::new(error.kind(), error.to_string())),
    }
}

/// As [`resolve`], but returns the cached addresses if the lookup fails or is slow. A slow lookup still updates the
/// cache.
pub(super) async fn resolve_or_last_known(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    let Some(cached) = last_known(host, port) else {
        return resolve(host, port).await;
    };
    match timeout(FRESH_RESULT_TIMEOUT, resolve(host, port)).await {
        Ok(Ok(addresses)) => Ok(addresses),
        Ok(Err(_)) | Err(_) => Ok(cached),
    }
}

fn last_known(name: &str, port: u16) -> Option<Vec<SocketAddr>> {
    let names = NAMES.lock();
    let cached = names.cached.get(name)?;
    Some(with_port(&cached.addresses, port))
}

fn with_port(addresses: &[SocketAddr], port: u16) -> Vec<SocketAddr> {
    let mut addresses = addresses.to_vec();
    for address in &mut addresses {
        address.set_port(port);
    }
    addresses
}

/// Returns the lookup in flight for `name`, and starts one if there is none.
fn join_lookup(name: &str) -> io::Result<Lookup> {
    let mut names = NAMES.lock();
    if let Some(lookup) = names.in_flight.get(name) {
        return Ok(lookup.clone());
    }
    if names.in_flight.len() >= MAX_LOOKUPS {
        return Err(io::Error::other("too many host name lookups in progress"));
    }
    let (sender, lookup) = watch::channel(None);
    let key = name.to_owned();
    let thread = std::thread::Builder::new().name("resolver".into());
    thread.spawn(move || {
        let result = (key.as_str(), 0).to_socket_addrs().map(Iterator::collect);
        NAMES.lock().finish(key, &result);
        sender.send_replace(Some(result));
    })?;
    names.in_flight.insert(name.to_owned(), lookup.clone());
    Ok(lookup)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn loopback(last_byte: u8, port: u16) -> Vec<SocketAddr> {
        vec![SocketAddr::from(([127, 0, 0, last_byte], port))]
    }

    /// Registers an in-flight lookup, which the test completes through the returned sender.
    fn begin(name: &str) -> watch::Sender<Option<io::Result<Vec<SocketAddr>>>> {
        let (sender, lookup) = watch::channel(None);
        NAMES.lock().in_flight.insert(name.into(), lookup);
        sender
    }

    #[tokio::test]
    async fn callers_share_a_lookup_and_keep_their_ports() {
        let name = "shared.invalid";
        let sender = begin(name);
        let complete = async { sender.send_replace(Some(Ok(loopback(7, 0)))) };
        let (first, second, _) = tokio::join!(resolve(name, 1), resolve(name, 2), complete);
        assert_eq!(
            (first.unwrap(), second.unwrap()),
            (loopback(7, 1), loopback(7, 2))
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_or_failed_lookup_yields_the_last_result() {
        let name = "outage.invalid";
        NAMES.lock().finish(name.into(), &Ok(loopback(1, 0)));
        NAMES.lock().finish(name.into(), &Err(io::Error::other("")));
        let sender = begin(name);
        assert_eq!(
            resolve_or_last_known(name, 9).await.unwrap(),
            loopback(1, 9)
        );
        sender.send_replace(Some(Err(io::Error::other("no server"))));
        assert_eq!(
            resolve_or_last_known(name, 9).await.unwrap(),
            loopback(1, 9)
        );
        assert!(resolve(name, 9).await.is_err());
        sender.send_replace(Some(Ok(loopback(2, 0))));
        assert_eq!(
            resolve_or_last_known(name, 9).await.unwrap(),
            loopback(2, 9)
        );
    }

    #[test]
    fn the_oldest_result_is_evicted() {
        let mut names = Names::new();
        for index in 0..=MAX_CACHED {
            names.finish(format!("n{index}"), &Ok(loopback(1, 0)));
        }
        assert_eq!(names.cached.len(), MAX_CACHED);
        assert!(!names.cached.contains_key("n0"));
    }
}
