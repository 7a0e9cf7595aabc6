//! Host name resolution through the system's resolver, with one lookup in flight per name.
//!
//! A lookup blocks a thread and cannot be canceled. While DNS is slow, reconnecting peers would otherwise each abandon
//! a thread per attempt, and none would wait long enough for its own result. Results are not cached.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};

use parking_lot::Mutex;
use tokio::sync::watch;

/// The maximum number of names being resolved at once, and so of threads.
const MAX_LOOKUPS: usize = 256;

/// Receives the result of one lookup.
type Lookup = watch::Receiver<Option<io::Result<Vec<SocketAddr>>>>;

/// Global like the resolver itself: every connection of the process shares it.
static IN_FLIGHT: Mutex<BTreeMap<String, Lookup>> = Mutex::new(BTreeMap::new());

/// The addresses of `host`, an IP address or a name, each with `port`. The caller limits the time. Cancel-safe.
///
/// # Errors
/// The resolver's error.
pub(crate) async fn resolve(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    if let Ok(address) = host.parse::<IpAddr>() {
        return Ok(vec![SocketAddr::new(address, port)]);
    }
    let mut lookup = join_lookup(host)?;
    let result = lookup.wait_for(Option::is_some).await;
    let result = result.map_err(io::Error::other)?;
    let mut addresses = match result.as_ref().expect("awaited above") {
        Ok(addresses) => addresses.clone(),
        Err(error) => return Err(io::Error::new(error.kind(), error.to_string())),
    };
    for address in &mut addresses {
        address.set_port(port);
    }
    Ok(addresses)
}

/// Returns the lookup in flight for `name`, and starts one if there is none.
fn join_lookup(name: &str) -> io::Result<Lookup> {
    let mut in_flight = IN_FLIGHT.lock();
    if let Some(lookup) = in_flight.get(name) {
        return Ok(lookup.clone());
    }
    if in_flight.len() >= MAX_LOOKUPS {
        return Err(io::Error::other("too many host name lookups in progress"));
    }
    let (sender, lookup) = watch::channel(None);
    let key = name.to_owned();
    let thread = std::thread::Builder::new().name("resolver".into());
    thread.spawn(move || {
        let result = (key.as_str(), 0).to_socket_addrs().map(Iterator::collect);
        IN_FLIGHT.lock().remove(&key);
        sender.send_replace(Some(result));
    })?;
    in_flight.insert(name.to_owned(), lookup.clone());
    Ok(lookup)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn callers_share_a_lookup_and_keep_their_ports() {
        let (sender, lookup) = watch::channel(None);
        IN_FLIGHT.lock().insert("shared.invalid".into(), lookup);
        let at = |port: u16| vec![SocketAddr::from(([127, 0, 0, 7], port))];
        let (first, second, _) = tokio::join!(
            resolve("shared.invalid", 1),
            resolve("shared.invalid", 2),
            async { sender.send_replace(Some(Ok(at(0)))) },
        );
        assert_eq!((first.unwrap(), second.unwrap()), (at(1), at(2)));
    }
}
