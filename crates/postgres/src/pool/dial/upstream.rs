//! Opens the proxy's connections to PostgreSQL, as far as the TLS handshake.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use rustls::pki_types::CertificateDer;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::timeout;
use tokio_postgres::Config;
use tokio_postgres::config::SslMode;

use super::connector::Connector;
use super::resolve::resolve_endpoints;
use crate::pool::permits::Permits;
use crate::pool::tls::explain;
use crate::url::{Address, Endpoint, upstream};
use gcache_runtime::security::server_end_point;
use gcache_runtime::sock_diag::{self, SocketId};

/// Detects a silent server where the proxy cannot ask the kernel about its sockets. It also ends a connection whose
/// server does not read a long pipeline for this time.
const FALLBACK_USER_TIMEOUT: Duration = Duration::from_secs(45);

/// A byte stream in both directions.
pub trait Duplex: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Duplex for S {}

/// A connection to the server.
pub struct Link {
    /// Above TLS, if it is encrypted.
    pub stream: Box<dyn Duplex>,
    /// Its two addresses.
    pub socket: SocketId,
    certificate: Option<CertificateDer<'static>>,
}

impl Link {
    /// The data with which SCRAM binds a login to this connection's TLS, if it can.
    pub fn channel_binding(&self) -> Option<Vec<u8>> {
        server_end_point(self.certificate.as_ref()?)
    }
}

/// The server that a proxy relays to.
pub struct Upstream {
    address: Address,
    connector: Connector,
    /// Unlimited, because the proxy limits its clients.
    permits: Permits,
}

impl Upstream {
    /// Reads the CA certificates. Performs blocking file I/O.
    ///
    /// # Errors
    /// Why the connection string is unusable, without its credentials.
    pub fn new(url: &str) -> Result<Self, String> {
        let mut address = upstream::parse(url)?;
        let user_timeout = address.config.get_tcp_user_timeout();
        if !*sock_diag::IS_SUPPORTED && user_timeout.is_none_or(Duration::is_zero) {
            address.config.tcp_user_timeout(FALLBACK_USER_TIMEOUT);
        }
        Ok(Self {
            connector: Connector::new(&address).map_err(|error| error.to_string())?,
            address,
            permits: Permits::new(usize::MAX),
        })
    }

    /// The URL for display.
    pub fn describe(&self) -> String {
        self.address.describe()
    }

    /// Whether it is this address of the proxy's own machine. If the ports are equal, it blocks to resolve the name.
    pub fn is_at(&self, host: IpAddr, port: u16) -> bool {
        let endpoint = &self.address.endpoints[0];
        let is_own = |address| Self::leads_to(address, (host, port).into());
        match endpoint.address {
            _ if endpoint.port != port => false,
            Some(address) => is_own((address, port).into()),
            None => ((endpoint.name(), port).to_socket_addrs()).is_ok_and(|mut it| it.any(is_own)),
        }
    }

    /// Whether a connection to `target` reaches the listener at `listener`.
    pub fn leads_to(target: SocketAddr, listener: SocketAddr) -> bool {
        let (address, own) = (destination(target.ip()), listener.ip().to_canonical());
        // Only an address of this machine can be bound.
        let is_covered =
            || (own.is_ipv6() || address.is_ipv4()) && UdpSocket::bind((address, 0)).is_ok();
        target.port() == listener.port() && (address == own || own.is_unspecified() && is_covered())
    }

    /// Connects to the first of the host's addresses that accepts, or to `address`.
    ///
    /// # Errors
    /// The cause, with a remedy if it concerns TLS.
    pub async fn connect(&self, address: Option<IpAddr>) -> Result<Link, String> {
        self.connect_with(&self.address.config, address).await
    }

    /// Like [`Self::connect`]. `None` unless the server is on loopback, and `sslmode` makes TLS optional.
    pub async fn connect_without_tls(&self, address: IpAddr) -> Option<Result<Link, String>> {
        let mut config = self.address.config.clone();
        (address.is_loopback() && config.get_ssl_mode() == SslMode::Prefer).then_some(())?;
        config.ssl_mode(SslMode::Disable);
        Some(self.connect_with(&config, Some(address)).await)
    }

    async fn connect_with(&self, config: &Config, address: Option<IpAddr>) -> Result<Link, String> {
        let endpoint = &self.address.endpoints[0];
        let limit = config
            .get_connect_timeout()
            .copied()
            .unwrap_or(Duration::MAX);
        let wanted = [Endpoint {
            address: address.or(endpoint.address),
            ..endpoint.clone()
        }];
        let resolved = timeout(limit, resolve_endpoints(&wanted))
            .await
            .ok()
            .and_then(Result::ok);
        let mut reason = format!("cannot resolve {}", endpoint.name());
        for (_, endpoint) in resolved.unwrap_or_default() {
            let connect = async {
                let permit = Arc::new(self.permits.take().await);
                let channel = self.connector.open(config, &endpoint, &permit).await?;
                let local = channel.local_address();
                io::Result::Ok((channel.into_stream().await?, local))
            };
            let connected = timeout(limit, connect)
                .await
                .map_err(io::Error::from)
                .flatten();
            match (connected, endpoint.address) {
                (Ok(((stream, certificate), Some(local))), Some(address)) => {
                    let local = (local.ip().to_canonical(), local.port()).into();
                    let remote = (destination(address), endpoint.port).into();
                    let socket = SocketId { local, remote };
                    return Ok(Link {
                        stream,
                        socket,
                        certificate,
                    });
                }
                (Ok(_), _) => {}
                (Err(error), _) => {
                    reason = format!(
                        "{}: {}",
                        endpoint.describe(),
                        explain(&error).unwrap_or(error.to_string())
                    );
                }
            }
        }
        Err(reason)
    }
}

/// The address that the kernel connects to for this one.
fn destination(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V4(Ipv4Addr::UNSPECIFIED) => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V6(Ipv6Addr::UNSPECIFIED) => Ipv6Addr::LOCALHOST.into(),
        address => address,
    }
}
