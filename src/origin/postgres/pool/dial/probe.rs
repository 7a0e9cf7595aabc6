//! Tests TCP reachability of a server, without a login or a connection permit.

use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_postgres::config::Host;

use super::Dialer;
use super::resolve::resolved;
use crate::origin::postgres::url::Place;

impl Dialer {
    /// Whether any host accepts a TCP connection within `limit`. PostgreSQL does not log a connection that sends nothing.
    pub(in crate::origin::postgres) async fn probe(&self, limit: Duration) -> bool {
        let any_accepts = async {
            let places = resolved(&self.0.address.places).await.unwrap_or_default();
            let attempts: FuturesUnordered<_> = places
                .into_iter()
                .map(|(_, place)| accepts(place))
                .collect();
            attempts.any(std::future::ready).await
        };
        timeout(limit, any_accepts).await == Ok(true)
    }
}

async fn accepts(place: Place) -> bool {
    match (place.address, place.host) {
        (Some(address), _) => TcpStream::connect((address, place.port)).await.is_ok(),
        (None, host) => matches!(host, Host::Unix(_)),
    }
}
