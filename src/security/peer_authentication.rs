//! Peer authentication of plaintext loopback connections, as in PostgreSQL's `peer` method: the kernel names the user
//! that owns the client's socket, and only root and the user of this process are accepted.
//!
//! The kernel reports root as the owner of a socket that its process has closed. Such a socket has no inode, so it
//! counts as having no owner.

use std::io::{self, Read};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use nix::libc::{AF_INET, AF_INET6, AF_NETLINK, IPPROTO_TCP, NETLINK_SOCK_DIAG, NLM_F_REQUEST};
use nix::unistd::geteuid;
use parking_lot::Mutex;
use procfs::net::TcpState;
use socket2::{Socket, Type};
use tokio::net::TcpStream;
use tokio::time::Instant;

use super::Port;
use crate::task::spawn_blocking;

const ROOT: u32 = 0;

/// The minimum interval between logged rejections.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// The message type of a `sock_diag(7)` request and of its successful response.
const SOCK_DIAG_BY_FAMILY: u16 = 20;

/// The size of `nlmsghdr` and `inet_diag_req_v2`.
const REQUEST_BYTES: u32 = 72;

/// The offsets of `idiag_state`, `idiag_uid` and `idiag_inode` in a response, which ends after the last.
const STATE_OFFSET: usize = 17;
const UID_OFFSET: usize = 80;
const INODE_OFFSET: usize = 84;
const RESPONSE_BYTES: usize = 88;

const TCP_LISTEN: u8 = 10;

/// Decides which local users may connect to the gRPC and Raft ports without mTLS.
pub(super) struct PeerAuthentication {
    own_user: u32,
    is_enforced: AtomicBool,
    last_logged: Mutex<Option<Instant>>,
}

/// Some kernels lack `sock_diag`. The alternative, `/proc/net/tcp`, lists every connection of the machine.
static HAS_SOCK_DIAG: LazyLock<bool> = LazyLock::new(|| {
    let probe = || {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        query_sock_diag(listener.local_addr()?, (Ipv4Addr::UNSPECIFIED, 0).into())
    };
    probe().is_ok()
});

/// The check of a connection that was accepted before users were checked.
pub(crate) struct DeferredCheck(
    pub(super) std::sync::Arc<PeerAuthentication>,
    pub(super) Port,
);

impl DeferredCheck {
    #[inline]
    pub(crate) fn is_due(&self) -> bool {
        self.0.is_enforced()
    }

    /// As [`PeerAuthentication::admits`]. Without `sock_diag`, it blocks once for each such connection.
    #[cold]
    pub(crate) fn admits(self, stream: &TcpStream) -> bool {
        let find = if *HAS_SOCK_DIAG {
            owner_by_sock_diag
        } else {
            owner_by_proc
        };
        addresses(stream)
            .is_some_and(|(client, server)| self.0.decide(find(client, server), self.1))
    }
}

/// The client's and the server's.
fn addresses(stream: &TcpStream) -> Option<(SocketAddr, SocketAddr)> {
    Some((
        canonical(stream.peer_addr().ok()?),
        canonical(stream.local_addr().ok()?),
    ))
}

impl PeerAuthentication {
    pub(super) fn new(is_enforced: bool) -> Self {
        Self {
            own_user: geteuid().as_raw(),
            is_enforced: is_enforced.into(),
            last_logged: Mutex::default(),
        }
    }

    #[inline]
    pub(super) fn is_enforced(&self) -> bool {
        self.is_enforced.load(Ordering::Relaxed)
    }

    pub(super) fn enforce(&self) {
        if !self.is_enforced.swap(true, Ordering::Relaxed) {
            tracing::info!(
                "a group has a token, so the gRPC and Raft ports accept plaintext only from root and this user"
            );
        }
    }

    /// Whether the client of `stream` is root or the user of this process. Logs a rejection, at a limited rate.
    pub(super) async fn admits(&self, stream: &TcpStream, port: Port) -> bool {
        let Some((client, server)) = addresses(stream) else {
            return false;
        };
        let owner = if *HAS_SOCK_DIAG {
            owner_by_sock_diag(client, server)
        } else {
            let search = spawn_blocking(move || owner_by_proc(client, server)).await;
            search.unwrap_or_else(|error| Err(io::Error::other(error)))
        };
        self.decide(owner, port)
    }

    fn decide(&self, owner: io::Result<Option<u32>>, port: Port) -> bool {
        let reason = match owner {
            Ok(Some(user)) if user == ROOT || user == self.own_user => return true,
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

/// Whether the IPv4 loopback listener at `host` and `port` would refuse this process if it had peer authentication.
/// Only for error messages. It reads `/proc`.
pub(crate) fn belongs_to_other_user(host: &str, port: u16) -> bool {
    let address = match host {
        "localhost" => Ok(Ipv4Addr::LOCALHOST),
        host => host.parse(),
    };
    let user = geteuid().as_raw();
    let Some(address) = address.ok().filter(|it| it.is_loopback() && user != ROOT) else {
        return false;
    };
    procfs::net::tcp().unwrap_or_default().iter().any(|it| {
        it.state == TcpState::Listen && it.local_address == (address, port).into() && it.uid != user
    })
}

fn canonical(address: SocketAddr) -> SocketAddr {
    SocketAddr::new(address.ip().to_canonical(), address.port())
}

/// Returns the user that owns the open socket from `client` to `server`, if there is one.
fn owner_by_sock_diag(client: SocketAddr, server: SocketAddr) -> io::Result<Option<u32>> {
    let response = match query_sock_diag(client, server) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        response => response?,
    };
    // Without a matching connection, the kernel returns any listener at the client's address.
    let is_open = response[STATE_OFFSET] != TCP_LISTEN && word(&response, INODE_OFFSET) != 0;
    Ok(is_open.then(|| word(&response, UID_OFFSET)))
}

/// Looks up one TCP socket. It does not block, because the kernel responds during the send.
fn query_sock_diag(local: SocketAddr, remote: SocketAddr) -> io::Result<[u8; RESPONSE_BYTES]> {
    let family = if local.is_ipv4() { AF_INET } else { AF_INET6 };
    let octets = |address: SocketAddr| match address.ip() {
        IpAddr::V4(ip) => (u128::from(ip.to_bits()) << 96).to_be_bytes(),
        IpAddr::V6(ip) => ip.octets(),
    };
    let request: [&[u8]; 12] = [
        &REQUEST_BYTES.to_ne_bytes(),
        &SOCK_DIAG_BY_FAMILY.to_ne_bytes(),
        &(NLM_F_REQUEST as u16).to_ne_bytes(),
        &[0; 8], // sequence number and port ID
        &[family as u8, IPPROTO_TCP as u8, 0, 0],
        &[0xff; 4], // any state
        &local.port().to_be_bytes(),
        &remote.port().to_be_bytes(),
        &octets(local),
        &octets(remote),
        &[0; 4],    // any interface
        &[0xff; 8], // no cookie
    ];
    let mut socket = Socket::new(
        AF_NETLINK.into(),
        Type::DGRAM,
        Some(NETLINK_SOCK_DIAG.into()),
    )?;
    socket.set_nonblocking(true)?;
    socket.send(&request.concat())?;
    let mut response = [0; RESPONSE_BYTES];
    let length = socket.read(&mut response)?;
    if response[4..6] == SOCK_DIAG_BY_FAMILY.to_ne_bytes() && length == RESPONSE_BYTES {
        return Ok(response);
    }
    // `nlmsgerr` begins with the negated error number.
    Err(io::Error::from_raw_os_error(
        word(&response, 16).cast_signed().wrapping_neg(),
    ))
}

fn word(response: &[u8; RESPONSE_BYTES], offset: usize) -> u32 {
    u32::from_ne_bytes(std::array::from_fn(|index| response[offset + index]))
}

/// As [`owner_by_sock_diag`], but blocks.
fn owner_by_proc(client: SocketAddr, server: SocketAddr) -> io::Result<Option<u32>> {
    let search = || -> io::Result<Option<u32>> {
        let ipv4 = procfs::net::tcp().map_err(io::Error::other)?;
        // The second file is missing if IPv6 is disabled.
        let mut sockets = ipv4
            .into_iter()
            .chain(procfs::net::tcp6().unwrap_or_default());
        let socket = sockets.find(|it| {
            (canonical(it.local_address), canonical(it.remote_address)) == (client, server)
                && it.state == TcpState::Established
        });
        Ok(socket.filter(|it| it.inode != 0).map(|it| it.uid))
    };
    // A row is not read atomically, so a socket that is being closed can appear as root's, but only once.
    match search()? {
        Some(ROOT) => search(),
        owner => Ok(owner),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_open_socket_has_an_owner() {
        // The second client has an IPv6 socket, as a Java program does.
        for (bound, connected) in [
            ("127.0.0.1", "127.0.0.1"),
            ("127.0.0.1", "::ffff:127.0.0.1"),
        ] {
            let listener = TcpListener::bind((bound, 0)).unwrap();
            let server = listener.local_addr().unwrap();
            let stream = std::net::TcpStream::connect((connected, server.port())).unwrap();
            let (_accepted, client) = listener.accept().unwrap();
            let owners = |client, server| {
                let by_sock_diag =
                    HAS_SOCK_DIAG.then(|| owner_by_sock_diag(client, server).unwrap());
                let by_proc = owner_by_proc(client, server).unwrap();
                assert_eq!(by_sock_diag.unwrap_or(by_proc), by_proc);
                by_proc
            };
            assert_eq!(owners(client, server), Some(geteuid().as_raw()));
            assert_eq!(
                owners(server, (Ipv4Addr::LOCALHOST, 1).into()),
                None,
                "a listener is no client"
            );
            drop(stream);
            assert_eq!(owners(client, server), None);
        }
    }
}
