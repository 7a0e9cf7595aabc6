//! Outgoing gRPC connections and their HTTP/2 limits.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::{Duration, SystemTime};

use http::Uri;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, ReadBuf};
use tonic::transport::Endpoint;

use gcache_core::topology::model::member::Member;
use gcache_runtime::config::{NodeAddress, host_port};
use gcache_runtime::delegate_writes;
use gcache_runtime::net::{Caller, Connection, dial};
use gcache_runtime::security::Stream;

/// The HTTP/2 flow-control window of a stream. It is large because a pipeline is a single stream.
pub(super) const STREAM_WINDOW_BYTES: u32 = 4 << 20;
/// Maximum frame size from a node. It fits any unsplit value, because a value that spans frames must be copied.
const FRAME_BYTES: u32 = 1 << 20;
/// The HTTP/2 flow-control window of a connection.
pub(super) const CONNECTION_WINDOW_BYTES: u32 = 8 << 20;
/// Maximum size of a header list. It is sufficient for every call of these services.
pub(super) const MAX_HEADER_LIST_BYTES: u32 = 16 << 10;

const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(20);
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(10);

/// A node's gRPC address, with the identity used to connect to it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Target {
    /// An IP address or a DNS name.
    pub host: String,
    /// The gRPC port.
    pub port: u16,
    /// The calling process's identity.
    pub from: Caller,
}

impl Target {
    /// Creates a target for `host`, which is an IP address or a DNS name.
    #[must_use]
    pub fn new(host: impl Into<String>, port: u16, from: impl Into<Caller>) -> Self {
        Self {
            host: host.into(),
            port,
            from: from.into(),
        }
    }

    /// Creates a target for a member's advertised address.
    #[must_use]
    pub fn of(member: &Member, from: &Caller) -> Self {
        Self::new(&*member.host, member.grpc_port, from.clone())
    }

    /// Creates a target for `address`.
    #[must_use]
    pub fn at(address: NodeAddress, from: &Caller) -> Self {
        Self::new(address.host, address.port, from.clone())
    }

    /// Parses `HOST:PORT`, where an IPv6 address is in brackets.
    #[must_use]
    pub fn parse(text: &str, from: &Caller) -> Option<Self> {
        let (host, port) = text.rsplit_once(':')?;
        let host = match host.strip_prefix('[') {
            Some(host) => host.strip_suffix(']')?,
            None => host,
        };
        (!host.is_empty()).then_some(Self {
            host: host.to_owned(),
            port: port.parse().ok()?,
            from: from.clone(),
        })
    }
}

impl std::fmt::Display for Target {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&host_port(&self.host, self.port))
    }
}

/// Tracks receive activity on a connection. It observes bytes rather than messages, because one large message can take
/// longer than the liveness timeout.
#[derive(Clone, Debug, Default)]
pub(super) struct Activity {
    received: Arc<AtomicBool>,
    cert_expiry: Arc<OnceLock<SystemTime>>,
}

impl Activity {
    /// Whether bytes were received since the last call.
    pub(super) fn take_received(&self) -> bool {
        self.received.swap(false, Ordering::Relaxed)
    }

    /// The expiry time of the node's certificate, if it has presented one.
    pub(super) fn cert_expiry(&self) -> Option<SystemTime> {
        self.cert_expiry.get().copied()
    }
}

/// Connects within `timeout`, and records receive activity in `activity`.
pub(super) async fn connect(
    target: &Target,
    timeout: Duration,
    activity: &Activity,
) -> Result<Connection, tonic::transport::Error> {
    let (caller, target, activity) = (target.from.clone(), target.clone(), activity.clone());
    let endpoint = Endpoint::from_shared(format!("http://{target}"))?
        .connect_timeout(timeout)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_frame_size(FRAME_BYTES)
        .http2_max_header_list_size(MAX_HEADER_LIST_BYTES)
        .http2_keep_alive_interval(KEEPALIVE_INTERVAL)
        .keep_alive_timeout(KEEPALIVE_TIMEOUT);
    let connector = tower::service_fn(move |_: Uri| {
        let (target, activity) = (target.clone(), activity.clone());
        async move {
            let stream = dial(&target.host, target.port, &target.from).await?;
            if let Some(expiry) = stream.until() {
                let _already_set = activity.cert_expiry.set(expiry);
            }
            Ok::<_, io::Error>(TokioIo::new(MonitoredStream { stream, activity }))
        }
    });
    let channel = endpoint.connect_with_connector(connector).await?;
    Ok(caller.over(channel))
}

/// Whether a connection attempt failed without any response from the host.
pub(super) fn is_unresponsive(error: &tonic::transport::Error) -> bool {
    use io::ErrorKind::{HostUnreachable, NetworkUnreachable, TimedOut};
    let first: &dyn std::error::Error = error;
    std::iter::successors(first.source(), |error| error.source())
        .filter_map(|error| error.downcast_ref::<io::Error>())
        .any(|error| {
            matches!(
                error.kind(),
                TimedOut | HostUnreachable | NetworkUnreachable
            )
        })
}

/// A stream that records its receive activity.
struct MonitoredStream {
    stream: Stream,
    activity: Activity,
}

impl AsyncRead for MonitoredStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        let read = Pin::new(&mut self.stream).poll_read(cx, buf);
        if buf.filled().len() > before {
            self.activity.received.store(true, Ordering::Relaxed);
        }
        read
    }
}

delegate_writes!(MonitoredStream);

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn every_received_byte_signals_liveness_once() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (port, from) = (
            listener.local_addr().unwrap().port(),
            std::net::Ipv4Addr::LOCALHOST.into(),
        );
        let (stream, peer) = tokio::join!(dial("127.0.0.1", port, &from), listener.accept());
        let (stream, mut peer) = (stream.unwrap(), peer.unwrap().0);
        let activity = Activity::default();
        let mut monitored = MonitoredStream {
            stream,
            activity: activity.clone(),
        };
        monitored.write_all(b"ping").await.unwrap();
        assert!(!activity.take_received(), "writes do not count as activity");
        for byte in *b"ab" {
            peer.write_all(&[byte]).await.unwrap();
            assert_eq!(monitored.read_u8().await.unwrap(), byte);
            assert!(activity.take_received());
            assert!(!activity.take_received(), "no new bytes arrived");
        }
    }
}
