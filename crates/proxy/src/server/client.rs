//! An accepted connection: its socket, its encryption, and who is at its other end.

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};
use tokio::net::{TcpStream, UnixStream};
use tokio::sync::OwnedSemaphorePermit;

use gcache_postgres::Duplex;
use gcache_runtime::security::{FrontendTls, Stream, is_own_user, is_trusted_user};
use gcache_runtime::sock_diag::SocketId;

/// The first byte of a TLS handshake. No startup message is long enough to begin with it.
const TLS_RECORD: u8 = 0x16;

/// A client whose machine has died would otherwise keep its session and its locks.
const KEEPALIVE: TcpKeepalive = TcpKeepalive::new()
    .with_time(Duration::from_secs(15))
    .with_interval(Duration::from_secs(5))
    .with_retries(6);

/// A connection that belongs to no runtime yet.
pub(super) enum Accepted {
    Tcp(std::net::TcpStream),
    Unix(std::os::unix::net::UnixStream),
}

enum Socket {
    Tcp(TcpStream),
    Tls(Box<Stream>),
    Unix(UnixStream),
}

pub(super) struct Client {
    socket: Socket,
    pub(super) owner: Owner,
    /// Its shares of the limits of connections and of sessions.
    pub(super) permits: Vec<OwnedSemaphorePermit>,
}

/// A client's operating system user.
#[derive(Clone, Copy)]
pub(super) enum Owner {
    User(u32),
    /// That of this TCP socket on loopback.
    OfSocket(SocketId),
    Remote,
}

impl Owner {
    /// Whether it is root or the user of this process.
    pub(super) async fn is_own(self) -> bool {
        match self {
            Self::User(user) => is_trusted_user(user),
            Self::OfSocket(socket) => is_own_user(socket.local, socket.remote).await,
            Self::Remote => false,
        }
    }
}

/// TLS owns its socket, so that can only be replaced by another descriptor.
fn duplicate<S: From<OwnedFd>>(socket: &impl AsFd) -> io::Result<S> {
    Ok(socket.as_fd().try_clone_to_owned()?.into())
}

impl Client {
    /// Registers it with this thread's runtime.
    pub(super) fn new(accepted: Accepted, permit: OwnedSemaphorePermit) -> io::Result<Self> {
        let (socket, owner) = match accepted {
            Accepted::Tcp(stream) => {
                stream.set_nodelay(true)?;
                let (local, remote) = (stream.peer_addr()?, stream.local_addr()?);
                let owner = if local.ip().to_canonical().is_loopback() {
                    Owner::OfSocket(SocketId { local, remote })
                } else {
                    SockRef::from(&stream).set_tcp_keepalive(&KEEPALIVE)?;
                    Owner::Remote
                };
                (Socket::Tcp(TcpStream::from_std(stream)?), owner)
            }
            Accepted::Unix(stream) => {
                let stream = UnixStream::from_std(stream)?;
                let owner = Owner::User(stream.peer_cred()?.uid());
                (Socket::Unix(stream), owner)
            }
        };
        let permits = vec![permit];
        Ok(Self {
            socket,
            owner,
            permits,
        })
    }

    pub(super) fn stream(&mut self) -> &mut dyn Duplex {
        match &mut self.socket {
            Socket::Tcp(stream) => stream,
            Socket::Tls(stream) => stream,
            Socket::Unix(stream) => stream,
        }
    }

    pub(super) fn is_encrypted(&self) -> bool {
        matches!(self.socket, Socket::Tls(_))
    }

    /// As with PostgreSQL, a Unix socket never has TLS.
    pub(super) fn can_encrypt(&self) -> bool {
        matches!(self.socket, Socket::Tcp(_))
    }

    /// Performs the TLS handshake.
    pub(super) async fn encrypt(&mut self, tls: &FrontendTls) -> io::Result<()> {
        if let Socket::Tcp(stream) = &self.socket {
            let stream = TcpStream::from_std(duplicate(stream)?)?;
            self.socket = Socket::Tls(Box::new(tls.accept(stream).await?));
        }
        Ok(())
    }

    /// Performs the handshake of a client that starts it without asking, as with `sslnegotiation=direct`.
    pub(super) async fn accept_direct_tls(&mut self, tls: &FrontendTls) -> io::Result<()> {
        let mut first = [0];
        if let Socket::Tcp(stream) = &self.socket {
            stream.peek(&mut first).await?;
        }
        if first == [TLS_RECORD] {
            self.encrypt(tls).await?;
        }
        match &self.socket {
            // Only ALPN shows that the client does not take this for another service with the same certificate.
            Socket::Tls(stream) if !stream.has_alpn() => Err(io::Error::other("no ALPN")),
            _ => Ok(()),
        }
    }

    /// Registers it with this thread's runtime instead of another, which would have to wake this one for each message.
    pub(super) fn move_here(&mut self) -> io::Result<()> {
        let stream = match &mut self.socket {
            Socket::Tcp(stream) => stream,
            Socket::Tls(stream) => stream.socket_mut(),
            Socket::Unix(stream) => {
                *stream = UnixStream::from_std(duplicate(stream)?)?;
                return Ok(());
            }
        };
        *stream = TcpStream::from_std(duplicate(stream)?)?;
        Ok(())
    }
}
