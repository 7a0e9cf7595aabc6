//! Resolves the hosts of a URL to addresses, and names an address in messages.

use std::net::IpAddr;

use tokio_postgres::config::Host;

use crate::error::{ConnectError, unavailable};
use crate::url::Endpoint;

/// Resolves `endpoints` to one entry per IP address, each with the index of its host.
pub(super) async fn resolve_endpoints(
    endpoints: &[Endpoint],
) -> Result<Vec<(usize, Endpoint)>, ConnectError> {
    let mut candidates = Vec::with_capacity(endpoints.len());
    let mut first_error = None;
    for (host, endpoint) in endpoints.iter().enumerate() {
        let (Host::Tcp(name), None) = (&endpoint.host, endpoint.address) else {
            candidates.push((host, endpoint.clone()));
            continue;
        };
        match tokio::net::lookup_host((name.as_str(), endpoint.port)).await {
            Ok(addresses) => {
                let mut addresses: Vec<IpAddr> = addresses.map(|address| address.ip()).collect();
                addresses.dedup();
                candidates.extend(addresses.into_iter().map(|address| {
                    let mut endpoint = endpoint.clone();
                    endpoint.address = Some(address);
                    (host, endpoint)
                }));
            }
            Err(error) => {
                let message = format!("cannot connect to PostgreSQL: {name}: {error}");
                first_error = first_error.or(Some(unavailable(message)));
            }
        }
    }
    match (candidates.is_empty(), first_error) {
        (true, Some(first_error)) => Err(first_error.into()),
        _ => Ok(candidates),
    }
}

/// The error for a server that does not match `target_session_attrs`.
pub(super) fn wrong_role(endpoint: &Endpoint, is_standby: bool) -> ConnectError {
    let server = endpoint.describe();
    let message = if is_standby {
        format!(
            "{server} is a standby, which can return stale rows after an invalidation; point \
             origin.url at the primary, or add target_session_attrs=any to accept stale reads"
        )
    } else {
        format!("{server} is not a standby, but target_session_attrs requires one")
    };
    ConnectError {
        is_wrong_role: true,
        ..unavailable(message).into()
    }
}
