//! Outgoing connections, from the process's source address to the first reachable address of a host.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use tokio::net::{TcpSocket, TcpStream};

use super::caller::Caller;
use super::race::race;
use super::resolve::resolve_or_last_known;
use crate::security::Stream;

/// Delay between connection attempts to a host's addresses, as RFC 8305 recommends.
const ATTEMPT_DELAY: Duration = Duration::from_millis(250);

/// The delay is at most this fraction of the timeout, so that all concurrent attempts start in time.
const ATTEMPTS_PER_TIMEOUT: u32 = 8;

/// Connects to a node, with mTLS if `from` enables it. In `migrate` mode, falls back to plaintext if the node does not
/// support TLS yet.
///
/// # Errors
/// The node is unreachable, or fails authentication.
pub async fn dial(host: &str, port: u16, from: &Caller) -> io::Result<Stream> {
    let stream = open(host, port, from.address).await?;
    let stream = match from.security.connect(stream).await {
        Err(error) if from.security.is_migrating() && is_plaintext_peer(&error) => {
            Stream::plain(open(host, port, from.address).await?)
        }
        connected => connected?,
    };
    from.security.check_server(stream).await
}

/// Whether a handshake error indicates a plaintext peer, which closes the connection or sends non-TLS data.
fn is_plaintext_peer(error: &io::Error) -> bool {
    let source = error.get_ref().and_then(|source| source.downcast_ref());
    match source {
        Some(rustls::Error::InvalidMessage(_)) => true,
        Some(_) => false,
        None => matches!(
            error.kind(),
            io::ErrorKind::UnexpectedEof
                | io::ErrorKind::ConnectionReset
                | io::ErrorKind::ConnectionAborted
                | io::ErrorKind::BrokenPipe
        ),
    }
}

/// Opens a TCP connection to the first of the host's addresses that accepts it. The source address is `from`, unless
/// that is unspecified or of another address family.
///
/// # Errors
/// Name resolution failed, or all attempts did. The last error is returned.
pub async fn open(host: &str, port: u16, from: IpAddr) -> io::Result<TcpStream> {
    open_within(host, port, from, Duration::MAX).await
}

/// As [`open`], for a caller that gives up after `timeout`: silent addresses leave time for the next ones.
pub async fn open_within(
    host: &str,
    port: u16,
    from: IpAddr,
    timeout: Duration,
) -> io::Result<TcpStream> {
    let addresses = resolve_or_last_known(host, port).await?;
    open_any(addresses, from, timeout, |address| open_one(address, from)).await
}

/// Tries the address family of `from` first, which peers most likely listen on. Attempts overlap, because a firewall
/// may silently drop packets.
async fn open_any<T, F: Future<Output = io::Result<T>>>(
    mut addresses: Vec<SocketAddr>,
    from: IpAddr,
    timeout: Duration,
    connect: impl FnMut(SocketAddr) -> F,
) -> io::Result<T> {
    addresses.sort_by_key(|address| address.is_ipv4() != from.is_ipv4());
    let delay = ATTEMPT_DELAY.min(timeout / ATTEMPTS_PER_TIMEOUT);
    let result = race(addresses, delay, connect).await;
    result.map_err(|mut errors| {
        errors.pop().unwrap_or_else(|| {
            let reason = "the host name resolved to no addresses";
            io::Error::new(io::ErrorKind::NotFound, reason)
        })
    })
}

async fn open_one(address: SocketAddr, from: IpAddr) -> io::Result<TcpStream> {
    let socket = match address {
        SocketAddr::V4(_) => TcpSocket::new_v4()?,
        SocketAddr::V6(_) => TcpSocket::new_v6()?,
    };
    if !from.is_unspecified() && from.is_ipv4() == address.is_ipv4() {
        socket.bind((from, 0).into())?;
    }
    let stream = socket.connect(address).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// Formats an error with its chain of sources, because the top-level message is often vague.
#[must_use]
pub fn chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(error) = source {
        let cause = error.to_string();
        // Some errors already include their source's message.
        if !text.ends_with(&cause) {
            text = format!("{text}: {cause}");
        }
        source = error.source();
    }
    text
}

/// The message of an error's root cause. The outer errors often only report that the connection failed.
pub fn root_cause(error: &dyn std::error::Error) -> String {
    match error.source() {
        Some(source) => root_cause(source),
        None => error.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_local_address_family_is_tried_first_and_a_silent_address_costs_one_delay() {
        let [v6, v4]: [SocketAddr; 2] =
            ["[::1]:1", "127.0.0.1:1"].map(|text| text.parse().unwrap());
        for (from, timeout, delay) in [
            ("0.0.0.0", Duration::MAX, Duration::ZERO),
            ("::", Duration::MAX, ATTEMPT_DELAY),
            ("::", Duration::from_millis(200), Duration::from_millis(25)),
        ] {
            let drops_ipv6 = |address: SocketAddr| async move {
                if address.is_ipv6() {
                    std::future::pending::<()>().await;
                }
                Ok(address)
            };
            let start = Instant::now();
            let result = open_any(vec![v6, v4], from.parse().unwrap(), timeout, drops_ipv6).await;
            assert_eq!((result.unwrap(), start.elapsed()), (v4, delay));
        }
    }
}
