//! Authenticates incoming connections concurrently, by a TLS handshake or by their local user.

use std::collections::HashMap;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;

use futures_util::stream::{Stream, StreamExt};
use parking_lot::Mutex;
use tokio::time::timeout;

use super::accept::{Accepted, FIRST_BYTES_TIMEOUT};
use crate::security::{Port, Security};

/// The first byte from a TLS client: the handshake record type.
const HANDSHAKE: u8 = 0x16;

/// Maximum unauthenticated connections per source address, so that one host cannot exhaust the connection limit. A
/// frontend opens one per core at once.
const MAX_HANDSHAKES_PER_ADDRESS: u32 = 256;

/// Performs up to `max` concurrent handshakes on `incoming`, and yields the connections that are accepted for `port`.
pub fn secured(
    incoming: impl Stream<Item = io::Result<Accepted>> + Send,
    (security, port, unauthenticated): (Security, Port, PendingHandshakes),
    max: usize,
) -> impl Stream<Item = io::Result<Accepted>> + Send {
    incoming
        .map(move |accepted| {
            let handshake = secure(accepted, security.clone(), port, unauthenticated.clone());
            timeout(FIRST_BYTES_TIMEOUT, handshake)
        })
        .buffer_unordered(max)
        .filter_map(|secured| std::future::ready(secured.ok().flatten()))
}

/// Counts a port's unauthenticated connections by source address. Clones share the counts.
#[derive(Clone, Default)]
pub struct PendingHandshakes(Arc<Mutex<HashMap<IpAddr, u32>>>);

/// Counts one unauthenticated connection until dropped.
struct HandshakeGuard {
    counts: PendingHandshakes,
    from: IpAddr,
}

impl PendingHandshakes {
    /// Registers a connection, or returns `None` if its address is at the limit.
    fn try_acquire(&self, from: IpAddr) -> Option<HandshakeGuard> {
        let mut counts = self.0.lock();
        let count = counts.entry(from).or_default();
        (*count < MAX_HANDSHAKES_PER_ADDRESS).then(|| {
            *count += 1;
            HandshakeGuard {
                counts: self.clone(),
                from,
            }
        })
    }
}

impl Drop for HandshakeGuard {
    fn drop(&mut self) {
        let mut counts = self.counts.0.lock();
        if let Some(count) = counts.get_mut(&self.from) {
            *count -= 1;
            if *count == 0 {
                counts.remove(&self.from);
            }
        }
    }
}

async fn secure(
    accepted: io::Result<Accepted>,
    security: Security,
    port: Port,
    unauthenticated: PendingHandshakes,
) -> Option<io::Result<Accepted>> {
    let accepted = match accepted {
        Ok(accepted) if security.is_on() => accepted,
        // Checked at once, so that another user cannot hold connections open.
        Ok(accepted) => {
            let is_allowed = security.admits_user(accepted.plain()?, port).await;
            return is_allowed.then_some(Ok(accepted));
        }
        failed => return Some(failed),
    };
    let plain = accepted.plain()?;
    let _guard = unauthenticated.try_acquire(plain.peer_addr().ok()?.ip())?;
    let mut first = [0];
    if !matches!(plain.peek(&mut first).await, Ok(1)) {
        return None;
    }
    if first != [HANDSHAKE] {
        let is_allowed =
            security.admits_user(plain, port).await && security.admits_plain(plain, port);
        return is_allowed.then_some(Ok(accepted));
    }
    let accepted = accepted.upgrade(async |stream| security.accept(stream, port).await);
    accepted.await.ok().map(Ok)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unauthenticated_connections_are_limited_per_address() {
        let unauthenticated = PendingHandshakes::default();
        let (first, second) = ([10, 0, 0, 1].into(), [10, 0, 0, 2].into());
        let mut guards: Vec<_> = (0..MAX_HANDSHAKES_PER_ADDRESS)
            .map(|_| unauthenticated.try_acquire(first).unwrap())
            .collect();
        assert!(
            unauthenticated.try_acquire(first).is_none()
                && unauthenticated.try_acquire(second).is_some()
        );
        guards.pop();
        assert!(unauthenticated.try_acquire(first).is_some());
        drop(guards);
        assert!(unauthenticated.0.lock().is_empty());
    }
}
