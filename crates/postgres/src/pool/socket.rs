//! A socket that holds its connection permit until the server has closed its end.

use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::net::{TcpStream, UnixStream};
use tokio::runtime::Handle;
use tokio::time::timeout;
use tokio_postgres::Config;
use tokio_postgres::config::Host;

use super::permits::Permit;
use crate::url;

/// The time to wait for the server to close its end, after which the permit is released anyway.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// The maximum data drained during a close. A server that sends more gets a connection reset.
const MAX_DRAIN_BYTES: u64 = 64 << 10;

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

/// A socket to a server. All attempts of one login share a permit.
pub(super) struct Socket {
    /// `None` only during drop.
    stream: Option<Box<dyn Stream>>,
    permit: Arc<Permit>,
    /// `None` for a Unix socket.
    pub(super) local_address: Option<SocketAddr>,
}

impl Socket {
    /// Connects to `endpoint` with the timeout and TCP options in `config`.
    pub(super) async fn connect(
        endpoint: &url::Endpoint,
        config: &Config,
        permit: Arc<Permit>,
    ) -> io::Result<Self> {
        let connecting = async {
            let stream = match (&endpoint.host, endpoint.address) {
                (_, Some(address)) => TcpStream::connect((address, endpoint.port)).await?,
                (Host::Tcp(name), None) => {
                    TcpStream::connect((name.as_str(), endpoint.port)).await?
                }
                (Host::Unix(dir), None) => {
                    let stream: Box<dyn Stream> = Box::new(unix(dir, endpoint.port).await?);
                    return Ok((stream, None));
                }
            };
            set_tcp_options(&stream, config)?;
            let local_address = stream.local_addr()?;
            let stream: Box<dyn Stream> = Box::new(stream);
            io::Result::Ok((stream, Some(local_address)))
        };
        let connected = match config.get_connect_timeout() {
            Some(limit) => timeout(*limit, connecting).await?,
            None => connecting.await,
        };
        let (stream, local_address) = connected?;
        Ok(Self {
            stream: Some(stream),
            permit,
            local_address,
        })
    }

    #[cfg(test)]
    pub(super) async fn mock(stream: tokio::io::DuplexStream) -> Self {
        Self {
            stream: Some(Box::new(stream)),
            permit: Arc::new(super::permits::Permits::new(1).take().await),
            local_address: None,
        }
    }

    fn stream(&mut self) -> Pin<&mut dyn Stream> {
        let stream = self.stream.as_mut();
        Pin::new(&mut **stream.expect("the stream is taken only on drop"))
    }
}

async fn unix(dir: &Path, port: u16) -> io::Result<UnixStream> {
    let path = format!("{}/.s.PGSQL.{port}", dir.display());
    match path.strip_prefix('@') {
        Some(name) => UnixStream::connect(format!("\0{name}")).await,
        None => UnixStream::connect(path).await,
    }
}

/// Sets `TCP_NODELAY`, and the keepalives and user timeout that detect a dead server.
fn set_tcp_options(stream: &TcpStream, config: &Config) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let socket = SockRef::from(stream);
    socket.set_tcp_user_timeout(config.get_tcp_user_timeout().copied())?;
    if config.get_keepalives() {
        let mut keepalive = TcpKeepalive::new().with_time(config.get_keepalives_idle());
        if let Some(interval) = config.get_keepalives_interval() {
            keepalive = keepalive.with_interval(interval);
        }
        if let Some(retries) = config.get_keepalives_retries() {
            keepalive = keepalive.with_retries(retries);
        }
        socket.set_tcp_keepalive(&keepalive)?;
    }
    Ok(())
}

impl Drop for Socket {
    fn drop(&mut self) {
        let (Some(mut stream), Ok(runtime)) = (self.stream.take(), Handle::try_current()) else {
            return;
        };
        let permit = Arc::clone(&self.permit);
        runtime.spawn(async move {
            let closing = async {
                stream.shutdown().await?;
                tokio::io::copy(&mut stream.take(MAX_DRAIN_BYTES), &mut tokio::io::sink()).await
            };
            let _closed = timeout(CLOSE_TIMEOUT, closing).await;
            drop(permit);
        });
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.stream().poll_read(context, buffer)
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.stream().poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stream().poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stream().poll_shutdown(context)
    }
}
