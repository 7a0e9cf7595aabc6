//! Accepts gRPC connections, with a connection limit and a timeout for the HTTP/2 preface.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::stream::{Stream, unfold};
use metrics::Gauge;
use tokio::io::{AsyncRead, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Sleep, sleep};
use tonic::transport::server::Connected;

use super::affinity::Affinity;
use super::cores::{ConnectionGuard, Core, Handoff};
use crate::delegate_writes;
use crate::security::{Peer, Stream as SecureStream};

/// Size of the HTTP/2 client preface and the first frame header.
const FIRST_BYTES: usize = 24 + 9;
/// Timeout for receiving the preface and the first frame header.
pub(super) const FIRST_BYTES_TIMEOUT: Duration = Duration::from_secs(5);
/// Backoff after a failed accept, such as when file descriptors are exhausted.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(50);

/// Accepts up to `max` concurrent connections, counted in `open`. Further ones wait in the kernel's backlog. A
/// connection that sends no preface in time is closed.
pub fn incoming(
    listener: TcpListener,
    max: usize,
    open: Gauge,
) -> impl Stream<Item = std::io::Result<Accepted>> + Send {
    let slots = Arc::new(Semaphore::new(max));
    unfold(
        (listener, slots, open),
        |(listener, slots, open)| async move {
            let slot = Arc::clone(&slots)
                .acquire_owned()
                .await
                .expect("the semaphore is never closed");
            let accepted = match listener.accept().await {
                Ok((stream, _)) => stream
                    .set_nodelay(true)
                    .map(|()| Accepted::new(stream, slot, open.clone())),
                Err(error) => {
                    tracing::warn!(%error, "failed to accept a connection");
                    sleep(ACCEPT_BACKOFF).await;
                    Err(error)
                }
            };
            Some((accepted, (listener, slots, open)))
        },
    )
}

/// An accepted connection, which holds a permit of the connection limit.
pub struct Accepted {
    stream: SecureStream,
    permit: ConnectionPermit,
    /// Runs until the preface arrives. HTTP/2 keepalive cannot detect a dead client before that.
    preface_timeout: Option<Pin<Box<Sleep>>>,
    received: usize,
    /// Set if the connection moves between workers.
    affinity: Option<Affinity>,
}

impl std::fmt::Debug for Accepted {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Accepted").field(&self.stream).finish()
    }
}

/// Counts a connection toward the limit and the gauge until dropped.
struct ConnectionPermit {
    _slot: OwnedSemaphorePermit,
    open: Gauge,
    /// Counts the connection in its core's load, once it has been handed to one.
    _load_guard: Option<ConnectionGuard>,
}

/// A connection being handed over to the core that will serve it.
pub struct AcceptedHandoff {
    stream: Handoff,
    permit: ConnectionPermit,
}

impl Accepted {
    fn new(stream: TcpStream, slot: OwnedSemaphorePermit, open: Gauge) -> Self {
        open.increment(1.0);
        let permit = ConnectionPermit {
            _slot: slot,
            open,
            _load_guard: None,
        };
        Self::with_permit(permit, SecureStream::plain(stream))
    }

    fn with_permit(permit: ConnectionPermit, stream: SecureStream) -> Self {
        Self {
            stream,
            permit,
            preface_timeout: Some(Box::pin(sleep(FIRST_BYTES_TIMEOUT))),
            received: 0,
            affinity: None,
        }
    }

    /// Binds the connection to `affinity`. From now on only tasks of that affinity may use it.
    pub fn with_affinity(mut self, affinity: Affinity) -> Self {
        self.affinity = Some(affinity);
        self
    }

    /// Hands the connection and its permit over to `core`.
    ///
    /// # Errors
    /// The connection is already encrypted, or cannot be deregistered from its runtime.
    pub fn pass(self, core: &Core) -> std::io::Result<AcceptedHandoff> {
        let Self { stream, permit, .. } = self;
        let stream = stream.into_plain();
        let stream = stream.map_err(|_| std::io::ErrorKind::InvalidInput)?;
        Ok(AcceptedHandoff {
            stream: core.take(stream)?,
            permit,
        })
    }

    /// Returns the socket if the connection is plaintext.
    pub(super) fn plain(&self) -> Option<&TcpStream> {
        self.stream.as_plain()
    }

    /// Upgrades a plaintext connection with `handshake`, keeping its permit.
    pub(super) async fn upgrade<E>(
        self,
        handshake: impl AsyncFnOnce(TcpStream) -> Result<SecureStream, E>,
    ) -> Result<Self, E> {
        let Self { stream, permit, .. } = self;
        let stream = match stream.into_plain() {
            Ok(stream) => handshake(stream).await?,
            Err(stream) => stream,
        };
        Ok(Self::with_permit(permit, stream))
    }

    /// Unwraps a plaintext socket, releasing the permit and canceling the preface timeout.
    pub(super) fn into_stream(self) -> Option<TcpStream> {
        self.stream.into_plain().ok()
    }
}

impl AcceptedHandoff {
    /// Completes the handover. Must be called on the target core.
    ///
    /// # Errors
    /// The socket cannot be registered with the core's runtime.
    pub fn arrive(self) -> std::io::Result<Accepted> {
        let Self { stream, mut permit } = self;
        let (stream, load_guard) = stream.arrive()?;
        permit._load_guard = Some(load_guard);
        Ok(Accepted::with_permit(permit, SecureStream::plain(stream)))
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        self.open.decrement(1.0);
    }
}

impl Connected for Accepted {
    type ConnectInfo = Peer;

    fn connect_info(&self) -> Peer {
        self.stream.peer().clone()
    }
}

impl AsyncRead for Accepted {
    #[inline]
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<std::io::Result<()>> {
        let this = &mut *self;
        if let Some(affinity) = &this.affinity {
            affinity.migrate_if_needed(&mut this.stream);
        }
        let before = buf.filled().len();
        let read = Pin::new(&mut self.stream).poll_read(cx, buf);
        self.received += buf.filled().len() - before;
        if self.received >= FIRST_BYTES {
            self.preface_timeout = None;
        }
        if let Some(preface_timeout) = &mut self.preface_timeout
            && preface_timeout.as_mut().poll(cx).is_ready()
        {
            return Poll::Ready(Err(std::io::ErrorKind::TimedOut.into()));
        }
        read
    }
}

delegate_writes!(Accepted);
