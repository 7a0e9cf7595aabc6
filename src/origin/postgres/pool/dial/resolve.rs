//! Resolves the hosts of a URL to addresses, and names an address in messages.

use std::net::IpAddr;

use tokio_postgres::config::Host;

use crate::origin::postgres::error::{Refusal, unavailable};
use crate::origin::postgres::url::Place;

/// Resolves `places` to one entry per IP address, each with the index of its host.
pub(super) async fn resolved(places: &[Place]) -> Result<Vec<(usize, Place)>, Refusal> {
    let mut found = Vec::with_capacity(places.len());
    let mut unknown = None;
    for (host, place) in places.iter().enumerate() {
        let (Host::Tcp(name), None) = (&place.host, place.address) else {
            found.push((host, place.clone()));
            continue;
        };
        match tokio::net::lookup_host((name.as_str(), place.port)).await {
            Ok(addresses) => {
                let mut addresses: Vec<IpAddr> = addresses.map(|address| address.ip()).collect();
                addresses.dedup();
                found.extend(addresses.into_iter().map(|address| {
                    let mut place = place.clone();
                    place.address = Some(address);
                    (host, place)
                }));
            }
            Err(error) => {
                let message = format!("cannot connect to PostgreSQL: {name}: {error}");
                unknown = unknown.or(Some(unavailable(message)));
            }
        }
    }
    match (found.is_empty(), unknown) {
        (true, Some(unknown)) => Err(unknown.into()),
        _ => Ok(found),
    }
}

/// The address and port of `place`, for messages.
pub(super) fn describe(place: &Place) -> String {
    let host = match (&place.host, place.address) {
        (_, Some(address)) => address.to_string(),
        (Host::Tcp(name), None) => name.clone(),
        (Host::Unix(path), None) => path.display().to_string(),
    };
    format!("{host} port {}", place.port)
}

/// The error for a server that does not match `target_session_attrs`.
pub(super) fn unwanted(place: &Place, is_standby: bool) -> Refusal {
    let server = describe(place);
    let message = if is_standby {
        format!(
            "{server} is a standby, which can return stale rows after an invalidation; point \
             origin.url at the primary, or add target_session_attrs=any to accept stale reads"
        )
    } else {
        format!("{server} is not a standby, but target_session_attrs requires one")
    };
    Refusal {
        is_unwanted: true,
        ..unavailable(message).into()
    }
}
