//! A TLS or plaintext connection. An mTLS connection closes when the peer's certificate becomes invalid.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, SystemTime};

use futures_util::Stream as _;
use futures_util::stream::FuturesUnordered;
use rustls::pki_types::CertificateDer;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::sleep;
use tokio_rustls::TlsStream;
use webpki::KeyUsage;

use super::credentials::Credentials;
use super::identity::Identity;
use super::renewal::MAX_SLEEP;
use super::roots::validity;
use super::trust::{Trust, unix_now};
use crate::clock::calendar;

/// Grace period for a connection whose peer's CA has been retired.
#[cfg(not(test))]
const RETIRED_CA_GRACE: Duration = Duration::from_secs(30);
#[cfg(test)]
const RETIRED_CA_GRACE: Duration = Duration::from_millis(100);

/// The remote end of a connection.
#[derive(Clone, Debug)]
pub struct Peer {
    /// The remote address.
    pub address: Option<SocketAddr>,
    /// The identity authenticated by mTLS, if any.
    pub identity: Option<Arc<Identity>>,
}

/// A connection. With mTLS, reads fail once the peer's certificate has expired or is no longer trusted.
pub struct Stream {
    io: Io,
    peer: Peer,
    until: Option<SystemTime>,
    /// Resolves with the reason to close. `FuturesUnordered` polls it only when it is woken, not on every read.
    close: FuturesUnordered<CloseFuture>,
}

type CloseFuture = Pin<Box<dyn Future<Output = &'static str> + Send>>;

enum Io {
    Plain(TcpStream),
    Encrypted(Box<TlsStream<TcpStream>>),
}

impl std::fmt::Debug for Stream {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Stream").field(&self.peer).finish()
    }
}

impl Stream {
    /// Wraps a plaintext connection.
    #[must_use]
    pub fn plain(stream: TcpStream) -> Self {
        Self::anonymous(stream.peer_addr().ok(), Io::Plain(stream))
    }

    /// Wraps a client-facing TLS connection, whose peer has no cluster identity.
    pub(super) fn client_facing(stream: TlsStream<TcpStream>) -> Self {
        let address = stream.get_ref().0.peer_addr().ok();
        Self::anonymous(address, Io::Encrypted(Box::new(stream)))
    }

    fn anonymous(address: Option<SocketAddr>, io: Io) -> Self {
        Self {
            peer: Peer {
                address,
                identity: None,
            },
            io,
            until: None,
            close: FuturesUnordered::new(),
        }
    }

    /// Wraps an established mTLS connection, which stays open while the `current` credentials trust the peer.
    pub(super) fn encrypted(
        stream: TlsStream<TcpStream>,
        current: watch::Receiver<Arc<Credentials>>,
    ) -> io::Result<Self> {
        let (tcp, session) = stream.get_ref();
        let address = tcp.peer_addr().ok();
        let chain = session.peer_certificates().unwrap_or_default();
        let chain: Vec<_> = chain
            .iter()
            .map(|certificate| certificate.clone().into_owned())
            .collect();
        let usage = match &stream {
            TlsStream::Client(_) => KeyUsage::server_auth,
            TlsStream::Server(_) => KeyUsage::client_auth,
        };
        let trust = Arc::clone(&current.borrow().trust);
        let invalid = || io::Error::from(io::ErrorKind::InvalidData);
        let (certificate, intermediates) = chain.split_first().ok_or_else(invalid)?;
        let verified = trust.verify((certificate, intermediates), unix_now(), usage());
        let verified = verified.map_err(io::Error::other)?;
        let (_, expires) = validity(certificate).ok_or_else(invalid)?;
        let until = expires.min(verified.ca_expires);
        let close: CloseFuture = Box::pin(close_reason(chain, usage, until, current));
        Ok(Self {
            peer: Peer {
                address,
                identity: Some(Arc::new(verified.identity)),
            },
            io: Io::Encrypted(Box::new(stream)),
            until: Some(until),
            close: FuturesUnordered::from_iter([close]),
        })
    }

    /// Returns the underlying socket if the connection is plaintext.
    #[must_use]
    pub(crate) fn as_plain(&self) -> Option<&TcpStream> {
        match &self.io {
            Io::Plain(stream) => Some(stream),
            Io::Encrypted(_) => None,
        }
    }

    /// Unwraps the socket of a plaintext connection.
    ///
    /// # Errors
    /// The stream itself, if it is encrypted.
    pub(crate) fn into_plain(self) -> Result<TcpStream, Self> {
        match self.io {
            Io::Plain(stream) => Ok(stream),
            io @ Io::Encrypted(_) => Err(Self { io, ..self }),
        }
    }

    /// The underlying socket. Reading or writing it would corrupt an encrypted stream.
    pub fn socket_mut(&mut self) -> &mut TcpStream {
        match &mut self.io {
            Io::Plain(stream) => stream,
            Io::Encrypted(stream) => stream.get_mut().0,
        }
    }

    /// Whether TLS has negotiated an application protocol.
    #[must_use]
    pub fn has_alpn(&self) -> bool {
        matches!(&self.io, Io::Encrypted(stream) if stream.get_ref().1.alpn_protocol().is_some())
    }

    /// Returns the remote end.
    #[must_use]
    pub fn peer(&self) -> &Peer {
        &self.peer
    }

    /// When the peer's certificate or its CA expires. `None` for plaintext.
    #[must_use]
    pub fn until(&self) -> Option<SystemTime> {
        self.until
    }

    fn poll_close_error(&mut self, cx: &mut Context<'_>) -> Option<io::Error> {
        match Pin::new(&mut self.close).poll_next(cx) {
            Poll::Ready(Some(reason)) => {
                Some(io::Error::new(io::ErrorKind::ConnectionAborted, reason))
            }
            Poll::Ready(None) | Poll::Pending => None,
        }
    }
}

fn latest(current: &mut watch::Receiver<Arc<Credentials>>) -> Arc<Trust> {
    Arc::clone(&current.borrow_and_update().trust)
}

/// Waits until the peer's certificate expires or is no longer trusted, and returns the reason.
async fn close_reason(
    chain: Vec<CertificateDer<'static>>,
    usage: fn() -> KeyUsage,
    until: SystemTime,
    mut current: watch::Receiver<Arc<Credentials>>,
) -> &'static str {
    loop {
        let remaining = until.duration_since(calendar()).unwrap_or_default();
        if remaining.is_zero() {
            return "the peer's certificate or its CA has expired";
        }
        let is_changed = tokio::select! {
            () = sleep(remaining.min(MAX_SLEEP)) => false,
            changed = current.changed() => match changed {
                Ok(()) => true,
                // The process is shutting down.
                Err(_) => return std::future::pending().await,
            },
        };
        if is_changed {
            let is_trusted = |trust: &Trust| {
                let verified = trust.verify((&chain[0], &chain[1..]), unix_now(), usage());
                verified.is_ok()
            };
            if is_trusted(&latest(&mut current)) {
                continue;
            }
            // Give both ends time to switch to a new connection.
            sleep(remaining.min(RETIRED_CA_GRACE)).await;
            if !is_trusted(&latest(&mut current)) {
                return "the peer's CA is no longer trusted";
            }
        }
    }
}

impl AsyncRead for Stream {
    #[inline]
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let read = match &mut self.io {
            Io::Plain(stream) => return Pin::new(stream).poll_read(cx, buf),
            Io::Encrypted(stream) => Pin::new(&mut **stream).poll_read(cx, buf),
        };
        // A busy connection is checked too, whenever it has drained its input.
        if read.is_pending()
            && let Some(error) = self.poll_close_error(cx)
        {
            return Poll::Ready(Err(error));
        }
        read
    }
}

impl AsyncWrite for Stream {
    #[inline]
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        match &mut self.io {
            Io::Plain(stream) => Pin::new(stream).poll_write(cx, buf),
            Io::Encrypted(stream) => Pin::new(&mut **stream).poll_write(cx, buf),
        }
    }

    #[inline]
    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.io {
            Io::Plain(stream) => Pin::new(stream).poll_flush(cx),
            Io::Encrypted(stream) => Pin::new(&mut **stream).poll_flush(cx),
        }
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.io {
            Io::Plain(stream) => Pin::new(stream).poll_shutdown(cx),
            Io::Encrypted(stream) => Pin::new(&mut **stream).poll_shutdown(cx),
        }
    }

    #[inline]
    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match &mut self.io {
            Io::Plain(stream) => Pin::new(stream).poll_write_vectored(cx, bufs),
            Io::Encrypted(stream) => Pin::new(&mut **stream).poll_write_vectored(cx, bufs),
        }
    }

    fn is_write_vectored(&self) -> bool {
        match &self.io {
            Io::Plain(stream) => stream.is_write_vectored(),
            Io::Encrypted(stream) => stream.is_write_vectored(),
        }
    }
}
