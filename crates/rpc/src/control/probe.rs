//! Requests an immediate check of the origin from a node.
//!
//! The request is a topology watch with a header. Its only message has the result.

use std::time::Duration;

use futures_util::stream;
use tokio::time::timeout;
use tonic::metadata::{MetadataMap, MetadataValue};

use super::call_node;
use crate::connect::Target;
use crate::control_proto::WatchRequest;
use crate::control_proto::control_client::ControlClient;
use gcache_runtime::task::boxed;

const HEADER: &str = "gcache-probe-origin";

/// How long a node waits for the origin to accept a connection.
pub const ORIGIN_TIMEOUT: Duration = Duration::from_millis(250);

/// How long a caller waits for a node that has nothing to wait for.
const NODE_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a node waits for a login, including the wait for a free connection.
pub const LOGIN_TIMEOUT: Duration = Duration::from_secs(10);

/// The check that a probe requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Probe {
    /// A TCP connection.
    Connect,
    /// A new login, since open connections outlive a changed password or certificate.
    Login,
}

impl Probe {
    fn as_str(self) -> &'static str {
        match self {
            Self::Connect => "1",
            Self::Login => "login",
        }
    }

    /// Returns the probe that the headers of a watch request, if any.
    pub fn read(headers: &MetadataMap) -> Option<Self> {
        let is_login = headers.get(HEADER)? == Self::Login.as_str();
        Some(if is_login { Self::Login } else { Self::Connect })
    }
}

/// Whether the node at `target` reaches the origin; `None` if the node does not respond. Cancel-safe.
pub async fn reaches_origin(target: Target) -> Option<bool> {
    request(target, Probe::Connect, NODE_TIMEOUT).await
}

/// Whether the node at `target` can log in to the primary now; `None` if the node does not respond. Cancel-safe.
pub async fn logs_in(target: Target) -> Option<bool> {
    // A frozen node must not cost the timeout of a login.
    super::status(&target, NODE_TIMEOUT).await.ok()?;
    request(target, Probe::Login, LOGIN_TIMEOUT + NODE_TIMEOUT).await
}

async fn request(target: Target, probe: Probe, limit: Duration) -> Option<bool> {
    let mut request = tonic::Request::new(stream::iter([WatchRequest {
        // No topology has a higher epoch, so the node sends no state.
        epoch: u64::MAX,
        ..WatchRequest::default()
    }]));
    request
        .metadata_mut()
        .insert(HEADER, MetadataValue::from_static(probe.as_str()));
    let response = async {
        let watch = call_node(&target, limit, async move |channel| {
            ControlClient::new(channel).watch(request).await
        });
        watch.await.ok()?.message().await.ok()?
    };
    let first = timeout(limit, boxed(response)).await.ok()??;
    Some(!first.lacks_origin)
}
