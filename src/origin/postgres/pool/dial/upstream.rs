//! Opens the proxy's connections to PostgreSQL, as far as the TLS handshake. Its clients log in themselves.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::timeout;

use super::connector::Connector;
use super::resolve::resolve_endpoints;
use crate::origin::postgres::pool::permits::Permits;
use crate::origin::postgres::pool::tls::explain;
use crate::origin::postgres::url::{Address, Endpoint, upstream};

/// A byte stream in both directions.
pub(crate) trait Duplex: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Duplex for S {}

/// The server that a proxy relays to.
pub(crate) struct Upstream {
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
    pub(crate) fn new(url: &str) -> Result<Self, String> {
        let address = upstream::parse(url)?;
        Ok(Self {
            connector: Connector::new(&address).map_err(|error| error.to_string())?,
            address,
            permits: Permits::new(usize::MAX),
        })
    }

    /// The URL for display.
    pub(crate) fn describe(&self) -> String {
        self.address.describe()
    }

    /// Whether it is this address of the proxy's own machine.
    pub(crate) fn is_at(&self, host: IpAddr, port: u16) -> bool {
        let Endpoint {
            address,
            port: own_port,
            ..
        } = self.address.endpoints[0];
        let name = self.address.endpoints[0].name();
        let is_same = (address.or(name.parse().ok()))
            .map_or_else(|| upstream::is_loopback(name), |it| it == host);
        is_same && own_port == port
    }

    /// Connects to the first of the host's addresses that accepts, or to `address`. Returns the one that it has used.
    ///
    /// # Errors
    /// The cause, with a remedy if it concerns TLS.
    pub(crate) async fn connect(
        &self,
        address: Option<IpAddr>,
    ) -> Result<(Box<dyn Duplex>, IpAddr), String> {
        let (config, endpoint) = (&self.address.config, &self.address.endpoints[0]);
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
                self.connector
                    .open(config, &endpoint, &permit)
                    .await?
                    .into_transport()
                    .await
            };
            let connected = timeout(limit, connect)
                .await
                .map_err(io::Error::from)
                .flatten();
            match (connected, endpoint.address) {
                (Ok(transport), Some(address)) => return Ok((Box::new(transport), address)),
                (Ok(_), None) => {}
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
