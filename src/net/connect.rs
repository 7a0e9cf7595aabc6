//! Outgoing connections: from the process's own address, to whichever of a host's can be had.

use std::io;
use std::net::{IpAddr, SocketAddr};

use tokio::net::{TcpSocket, TcpStream};

use super::caller::Caller;
use super::resolve::resolve;
use crate::security::Stream;

/// A connection to a node, from the process `from`: encrypted if that is. While a cluster is changed to TLS, a node that
/// does not speak it yet is spoken to in plain text.
///
/// # Errors
/// The node cannot be had, or is none of this cluster.
pub async fn dial(host: &str, port: u16, from: &Caller) -> io::Result<Stream> {
    let stream = open(host, port, from.address).await?;
    match from.security.connect(stream).await {
        Err(error) if from.security.is_migrating() && speaks_plain(&error) => {
            let stream = open(host, port, from.address).await?;
            Ok(Stream::plain(stream))
        }
        connected => connected,
    }
}

/// Whether a handshake failed as it does where nobody speaks TLS: the other end hangs up, or answers something else.
fn speaks_plain(error: &io::Error) -> bool {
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

/// A TCP connection to the first of the host's addresses that can be had, which leaves from `from`,
/// unless that is unspecified or of the other family.
///
/// # Errors
/// The host has no address, or why the last one could not be connected to.
pub async fn open(host: &str, port: u16, from: IpAddr) -> io::Result<TcpStream> {
    let mut failure = io::Error::new(
        io::ErrorKind::NotFound,
        "the host name resolved to no addresses",
    );
    let mut addresses = resolve(host, port).await?;
    // The peers of a process that is bound to one address family most likely listen on the same.
    if !from.is_unspecified() {
        addresses.sort_by_key(|address| address.is_ipv4() != from.is_ipv4());
    }
    for address in addresses {
        match open_one(address, from).await {
            Ok(stream) => return Ok(stream),
            Err(error) => failure = error,
        }
    }
    Err(failure)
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

/// An error and what caused it: many say little of themselves.
#[must_use]
pub fn chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(error) = source {
        let cause = error.to_string();
        // Some say what their cause says.
        if !text.ends_with(&cause) {
            text = format!("{text}: {cause}");
        }
        source = error.source();
    }
    text
}
