//! Tests TCP reachability of a server, without a login or a connection permit.

use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_postgres::config::Host;

use super::Dialer;
use super::resolve::resolve_endpoints;
use crate::origin::url::Endpoint;

impl Dialer {
    /// Whether any host accepts a TCP connection within `limit`. PostgreSQL does not log a connection that sends
    /// nothing.
    pub(crate) async fn probe(&self, limit: Duration) -> bool {
        let any_accepts = async {
            let endpoints = resolve_endpoints(&self.0.address.endpoints)
                .await
                .unwrap_or_default();
            let attempts: FuturesUnordered<_> = endpoints
                .into_iter()
                .map(|(_, endpoint)| accepts(endpoint))
                .collect();
            attempts.any(std::future::ready).await
        };
        timeout(limit, any_accepts).await == Ok(true)
    }
}

async fn accepts(endpoint: Endpoint) -> bool {
    match (endpoint.address, endpoint.host) {
        (Some(address), _) => TcpStream::connect((address, endpoint.port)).await.is_ok(),
        (None, host) => matches!(host, Host::Unix(_)),
    }
}
