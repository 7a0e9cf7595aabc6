//! Logs in to a WAL sender through `tokio-postgres`, and takes the transport back for streaming.
//!
//! The driver has no replication mode, but a logical WAL sender authenticates and runs simple queries like any other
//! backend. So the driver gets a transport that adds `replication=database` to the startup message, and replication
//! connections share the authentication, channel binding and server checks of all others.

use std::convert::Infallible;
use std::future::{Ready, ready};
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::{Buf, BufMut, BytesMut};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_postgres::config::{SslMode, SslNegotiation};
use tokio_postgres::error::SqlState;
use tokio_postgres::tls::{ChannelBinding, TlsConnect, TlsStream};
use tokio_postgres::{Client, Config, Error};

use super::login_error::LoginError;
use super::opened::Driver;
use crate::error::ConnectError;
use crate::pool::socket::Socket;

/// The startup parameter of a logical WAL sender, and the terminator of all parameters.
const REPLICATION_PARAMETER: &[u8] = b"replication\0database\0\0";

const NOT_PERMITTED: &str = "the database role may not open a replication connection (42501); run \
    ALTER ROLE name REPLICATION, or GRANT rds_replication TO name on RDS and Aurora";

const NO_WAL_SENDER: &str = "PostgreSQL has no free WAL sender (53300); raise max_wal_senders, \
    which requires a restart, so that 4 are free";

/// A connection's byte stream, above TLS if it is encrypted.
pub(crate) type Transport = Box<dyn TlsStream + Send + Unpin>;

#[cfg(test)]
pub(crate) async fn mock_transport(stream: tokio::io::DuplexStream) -> Transport {
    Box::new(Socket::mock(stream).await)
}

impl TlsStream for Socket {
    fn channel_binding(&self) -> ChannelBinding {
        ChannelBinding::none()
    }
}

/// The transport that the driver uses, until it is taken.
#[derive(Clone)]
pub struct Handover(Arc<Mutex<Option<Transport>>>);

impl Handover {
    /// Takes the transport from the driver, which must have no request in flight. `None` if it was taken before.
    pub fn take(&self) -> Option<Transport> {
        self.0.lock().take()
    }

    fn poll<T>(
        &self,
        poll: impl FnOnce(Pin<&mut Transport>) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        match &mut *self.0.lock() {
            Some(transport) => poll(Pin::new(transport)),
            None => Poll::Ready(Err(io::ErrorKind::NotConnected.into())),
        }
    }
}

/// Logs in to a WAL sender over `transport`.
pub(super) async fn connect(
    mut config: Config,
    transport: Transport,
) -> Result<(Client, Driver, Option<Handover>), Error> {
    let handover = Handover(Arc::new(Mutex::new(Some(transport))));
    let shim = Shim {
        handover: handover.clone(),
        startup: None,
    };
    // With these options the driver sends nothing before the startup message, and gets channel binding from the shim.
    config.ssl_mode(SslMode::Require);
    config.ssl_negotiation(SslNegotiation::Direct);
    let (client, connection) = config.connect_raw(shim, Negotiated).await?;
    Ok((client, Driver::spawn(connection), Some(handover)))
}

/// Classifies a failed login to a WAL sender.
pub(super) fn classify(failure: &LoginError) -> ConnectError {
    let LoginError::Driver(error) = failure else {
        return failure.classify();
    };
    let message = error.as_db_error().map_or("", |error| error.message());
    match error.code() {
        // The same code reports a missing CONNECT privilege, with a quoted database name.
        Some(&SqlState::INSUFFICIENT_PRIVILEGE) if !message.contains('"') => {
            ConnectError::misconfigured(NOT_PERMITTED)
        }
        Some(&SqlState::TOO_MANY_CONNECTIONS) if message.contains("max_wal_senders") => {
            ConnectError::misconfigured(NO_WAL_SENDER)
        }
        _ => failure.classify(),
    }
}

/// A no-op TLS connector, for a transport that has already negotiated its encryption.
pub(super) struct Negotiated;

impl<S: TlsStream + Unpin> TlsConnect<S> for Negotiated {
    type Stream = S;
    type Error = Infallible;
    type Future = Ready<Result<S, Infallible>>;

    fn connect(self, stream: S) -> Self::Future {
        ready(Ok(stream))
    }
}

/// The driver's view of the transport.
struct Shim {
    handover: Handover,
    /// The unsent remainder of the extended startup message; `None` until the driver has written the original message.
    startup: Option<BytesMut>,
}

impl Shim {
    fn poll_startup(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while let Some(rest) = self.startup.as_mut().filter(|rest| !rest.is_empty()) {
            match ready!(
                self.handover
                    .poll(|transport| transport.poll_write(context, rest))
            )? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => rest.advance(written),
            }
        }
        Poll::Ready(Ok(()))
    }
}

/// Adds the replication parameter to a whole startup message.
fn extend_startup(message: &[u8]) -> Option<BytesMut> {
    let (length, rest) = message.split_first_chunk()?;
    let parameters = rest.strip_suffix(b"\0")?;
    if u32::from_be_bytes(*length) as usize != message.len() {
        return None;
    }
    let mut extended = BytesMut::new();
    extended.put_u32(u32::try_from(4 + parameters.len() + REPLICATION_PARAMETER.len()).ok()?);
    extended.put_slice(parameters);
    extended.put_slice(REPLICATION_PARAMETER);
    Some(extended)
}

impl TlsStream for Shim {
    fn channel_binding(&self) -> ChannelBinding {
        match &*self.handover.0.lock() {
            Some(transport) => transport.channel_binding(),
            None => ChannelBinding::none(),
        }
    }
}

impl AsyncRead for Shim {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.handover
            .poll(|transport| transport.poll_read(context, buffer))
    }
}

impl AsyncWrite for Shim {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        if self.startup.is_none() {
            self.startup = extend_startup(bytes);
            let written = self.startup.as_ref().map(|_| bytes.len());
            let incomplete = || io::Error::other("the driver wrote a partial startup message");
            return Poll::Ready(written.ok_or_else(incomplete));
        }
        ready!(self.poll_startup(context))?;
        self.handover
            .poll(|transport| transport.poll_write(context, bytes))
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_startup(context))?;
        self.handover
            .poll(|transport| transport.poll_flush(context))
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.handover
            .poll(|transport| transport.poll_shutdown(context))
    }
}
