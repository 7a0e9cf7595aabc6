//! Peer authentication of plaintext loopback connections, as in PostgreSQL's `peer` method: the kernel names the user
//! that owns the other end's socket, and only root and the user of this process are accepted.
//!
//! The kernel reports root as the owner of a socket that its process has closed. Such a socket has no inode, so it
//! counts as having no owner.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use nix::unistd::geteuid;
use parking_lot::Mutex;
use procfs::net::{TcpNetEntry, TcpState};
use tokio::net::TcpStream;
use tokio::time::Instant;

use super::Port;
use crate::sock_diag::{self, SocketId, SocketInfo};
use crate::task::spawn_blocking;

const ROOT: u32 = 0;

/// The minimum interval between logged rejections.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Decides which local users may connect to the gRPC and Raft ports without mTLS.
#[derive(Default)]
pub(super) struct PeerAuthentication {
    last_logged: Mutex<Option<Instant>>,
}

/// Finds the socket with a local and a remote address, or else a listener for that local address.
type Lookup = fn(SocketAddr, SocketAddr) -> io::Result<Option<SocketInfo>>;

/// Finds the owner of one end of the connection between a client and a server.
type Search = fn(Lookup, SocketAddr, SocketAddr) -> io::Result<Option<u32>>;

impl PeerAuthentication {
    /// Whether the client of `stream` is root or the user of this process. Logs a rejection, at a limited rate.
    pub(super) async fn admits(&self, stream: &TcpStream, port: Port) -> bool {
        let (Ok(client), Ok(server)) = (stream.peer_addr(), stream.local_addr()) else {
            return false;
        };
        let reason = match find(client_owner, client, server).await {
            Ok(Some(user)) if is_trusted_user(user) => return true,
            Ok(Some(user)) => format!("user {user} is neither root nor the user of this process"),
            // The client has disconnected.
            Ok(None) => return false,
            Err(error) => format!("failed to identify the client's user: {error}"),
        };
        let mut last_logged = self.last_logged.lock();
        if last_logged.is_none_or(|at| at.elapsed() >= LOG_INTERVAL) {
            *last_logged = Some(Instant::now());
            tracing::warn!(
                port = port.label(),
                reason,
                "connection rejected by node.peer_authentication"
            );
        }
        false
    }
}

/// Whether an accepted connection comes over loopback from root or the user of this process.
pub async fn is_own_user(client: SocketAddr, server: SocketAddr) -> bool {
    if !client.ip().to_canonical().is_loopback() {
        return false;
    }
    let owner = find(client_owner, client, server).await;
    let owner = owner.inspect_err(|error| tracing::debug!(%error, "failed to identify a client"));
    matches!(owner, Ok(Some(user)) if is_trusted_user(user))
}

/// Fails if an outgoing connection leads over loopback to a user other than root, that of this process and `others`.
pub(super) async fn check_server(stream: &TcpStream, others: &[u32]) -> io::Result<()> {
    let (client, server) = (stream.local_addr()?, stream.peer_addr()?);
    if !server.ip().to_canonical().is_loopback() {
        return Ok(());
    }
    match find(server_owner, client, server).await? {
        Some(user) if !is_trusted_user(user) && !others.contains(&user) => Err(io::Error::new(
            io::ErrorKind::PermissionDenied,
            format!(
                "the port belongs to user {user}, which is neither root nor the user of this process \
                 (node.peer_authentication)"
            ),
        )),
        Some(_) => Ok(()),
        // A lookup also misses a socket that is bound to a device, so this is no sign of a harmless listener.
        None => Err(io::Error::new(
            io::ErrorKind::ConnectionReset,
            "the connection was closed, or its user is unknown (node.peer_authentication)",
        )),
    }
}

/// Whether it is root or the user of this process.
pub fn is_trusted_user(user: u32) -> bool {
    user == ROOT || user == geteuid().as_raw()
}

/// Whether the IPv4 loopback listener at `host` and `port` and this process would refuse each other under peer
/// authentication. Only for error messages. It reads `/proc`.
pub fn belongs_to_other_user(host: &str, port: u16) -> bool {
    let address = match host {
        "localhost" => Ok(Ipv4Addr::LOCALHOST),
        host => host.parse(),
    };
    let user = geteuid().as_raw();
    let Some(address) = address.ok().filter(|it| it.is_loopback() && user != ROOT) else {
        return false;
    };
    procfs::net::tcp().unwrap_or_default().iter().any(|it| {
        // A listener on all addresses does not check its clients, but they check it.
        let is_checked = it.local_address == (address, port).into()
            || (it.local_address == (Ipv4Addr::UNSPECIFIED, port).into() && it.uid != ROOT);
        it.state == TcpState::Listen && is_checked && it.uid != user
    })
}

fn canonical(address: SocketAddr) -> SocketAddr {
    SocketAddr::new(address.ip().to_canonical(), address.port())
}

async fn find(search: Search, client: SocketAddr, server: SocketAddr) -> io::Result<Option<u32>> {
    let (client, server) = (canonical(client), canonical(server));
    // The alternative, `/proc/net/tcp`, lists every connection of the machine.
    if *sock_diag::IS_SUPPORTED {
        return search(by_sock_diag, client, server);
    }
    let owner = spawn_blocking(move || search(by_proc, client, server)).await;
    owner.unwrap_or_else(|error| Err(io::Error::other(error)))
}

/// The user that has the client's socket open, if any.
fn client_owner(lookup: Lookup, client: SocketAddr, server: SocketAddr) -> io::Result<Option<u32>> {
    let socket = lookup(client, server)?.filter(|it| it.state != Some(TcpState::Listen));
    Ok(socket.and_then(|it| it.owner))
}

/// The user that has accepted the connection or will accept it.
fn server_owner(lookup: Lookup, client: SocketAddr, server: SocketAddr) -> io::Result<Option<u32>> {
    // The listener comes first. Closing it resets its queue, so a connection that is still queued afterwards is its own.
    let nowhere: IpAddr = match server {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let listener = lookup(server, (nowhere, 0).into())?.and_then(|it| it.owner);
    let Some(socket) = lookup(server, client)? else {
        return Ok(listener);
    };
    let is_queued = matches!(
        socket.state,
        Some(TcpState::Established | TcpState::SynRecv)
    );
    Ok(socket.owner.or(listener.filter(|_| is_queued)))
}

fn by_sock_diag(local: SocketAddr, remote: SocketAddr) -> io::Result<Option<SocketInfo>> {
    match (SocketId { local, remote }).query() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        socket => socket.map(Some),
    }
}

/// As [`by_sock_diag`], but blocks, and finds only the state and the owner.
fn by_proc(local: SocketAddr, remote: SocketAddr) -> io::Result<Option<SocketInfo>> {
    let search = || -> io::Result<Option<SocketInfo>> {
        let mut sockets = procfs::net::tcp().map_err(io::Error::other)?;
        // The second file is missing if IPv6 is disabled.
        sockets.extend(procfs::net::tcp6().unwrap_or_default());
        let is_connection = |it: &&TcpNetEntry| {
            (canonical(it.local_address), canonical(it.remote_address)) == (local, remote)
        };
        let is_listener = |it: &&TcpNetEntry| {
            let bound = canonical(it.local_address);
            let is_wildcard = bound.ip().is_unspecified() && bound.port() == local.port();
            it.state == TcpState::Listen && (bound == local || is_wildcard)
        };
        let socket = sockets.iter().find(is_connection);
        let socket = socket.or_else(|| sockets.iter().find(is_listener));
        Ok(socket.map(|it| SocketInfo {
            state: Some(it.state.clone()),
            owner: (it.inode != 0).then_some(it.uid),
            ..SocketInfo::default()
        }))
    };
    // A row is not read atomically, so a socket that is being closed can appear as root's, but only once.
    match search()? {
        Some(socket) if socket.owner == Some(ROOT) => search(),
        socket => Ok(socket),
    }
}

#[cfg(test)]
mod tests {
    use std::net::{Shutdown, TcpListener, TcpStream};

    use super::*;

    /// The result of `search`, on which both kinds of lookup must agree.
    fn owner(search: Search, client: SocketAddr, server: SocketAddr) -> Option<u32> {
        let owner = search(by_proc, client, server).unwrap();
        if *sock_diag::IS_SUPPORTED {
            assert_eq!(search(by_sock_diag, client, server).unwrap(), owner);
        }
        owner
    }

    #[test]
    fn only_an_open_socket_has_an_owner() {
        // The second client has an IPv6 socket, as a Java program does.
        for connected in ["127.0.0.1", "::ffff:127.0.0.1"] {
            let listener = TcpListener::bind("127.0.0.1:0").unwrap();
            let server = listener.local_addr().unwrap();
            let stream = TcpStream::connect((connected, server.port())).unwrap();
            let (_accepted, client) = listener.accept().unwrap();
            let own = Some(geteuid().as_raw());
            assert_eq!(owner(client_owner, client, server), own);
            assert_eq!(
                owner(client_owner, server, (Ipv4Addr::LOCALHOST, 1).into()),
                None,
                "a listener is no client"
            );
            stream.shutdown(Shutdown::Write).unwrap();
            assert_eq!(owner(client_owner, client, server), own);
            drop(stream);
            assert_eq!(owner(client_owner, client, server), None);
        }
    }

    #[test]
    fn a_server_has_an_owner_before_it_accepts_and_after_it_stops_listening() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let server = listener.local_addr().unwrap();
        let stream = TcpStream::connect(server).unwrap();
        let (client, own) = (stream.local_addr().unwrap(), Some(geteuid().as_raw()));
        assert_eq!(owner(server_owner, client, server), own);
        let accepted = listener.accept().unwrap();
        drop(listener);
        assert_eq!(owner(server_owner, client, server), own);
        drop(accepted);
        assert_eq!(owner(server_owner, client, server), None);
    }
}
