//! Exchanges [`Contact`]s in a header of the `Status` call.

use std::time::Duration;

use tonic::metadata::MetadataMap;
use tonic::{Request, Response};

use super::{RequestFailure, call_control};
use crate::connect::Target;
use crate::control_proto::{StatusReply, StatusRequest};
use gcache_core::membership::contacts::Contact;
use gcache_core::topology::model::rules::is_host;

const HEADER: &str = "gcache-contacts";

/// The response header with the node's advertised host, which is the host for `raft_port`.
const ADVERTISED_HOST: &str = "gcache-advertised-host";

/// Well below the limit for all headers.
const MAX_HEADER_BYTES: usize = 4 << 10;

/// A node's status, and the addresses that came with it.
pub struct Exchange {
    /// The body of the `Status` response.
    pub status: StatusReply,
    /// The node's advertised host, or else the target's.
    pub host: String,
    /// The contacts in the response's header.
    pub contacts: Vec<Contact>,
}

/// Adds the advertised `host` to the headers of a status response.
pub fn advertise(headers: &mut MetadataMap, host: &str) {
    if let Ok(host) = host.parse() {
        headers.insert(ADVERTISED_HOST, host);
    }
}

/// Adds as many `contacts` as fit, in random order, so that repeated calls deliver all of them.
pub fn write(contacts: &[Contact], headers: &mut MetadataMap) {
    let mut items: Vec<String> = contacts.iter().map(|it| format!("{it},")).collect();
    fastrand::shuffle(&mut items);
    let mut bytes = 0;
    items.retain(|item| {
        bytes += item.len();
        bytes <= MAX_HEADER_BYTES
    });
    if !items.is_empty()
        && let Ok(value) = items.concat().parse()
    {
        headers.insert(HEADER, value);
    }
}

/// Parses the contacts header, skipping malformed items.
pub fn read(headers: &MetadataMap) -> Vec<Contact> {
    let text = headers.get(HEADER).and_then(|value| value.to_str().ok());
    let items = text.unwrap_or_default().split(',');
    items.filter_map(Contact::parse).collect()
}

/// Queries the status of the node at `target`. If the caller sends its `own` contact, the node returns those of other
/// members. Cancel-safe.
pub async fn exchange(
    target: &Target,
    own: Option<&Contact>,
    timeout: Duration,
) -> Result<Exchange, RequestFailure> {
    let mut request = Request::new(StatusRequest {});
    write(
        own.map_or(&[], std::slice::from_ref),
        request.metadata_mut(),
    );
    let response = call_control(target, timeout, async move |mut client| {
        client.status(request).await.map(Response::new)
    });
    let response = response.await?;
    let header = response.metadata().get(ADVERTISED_HOST);
    let host = header.and_then(|host| host.to_str().ok());
    Ok(Exchange {
        host: host
            .filter(|host| is_host(host))
            .unwrap_or(&target.host)
            .to_owned(),
        contacts: read(response.metadata()),
        status: response.into_inner(),
    })
}
