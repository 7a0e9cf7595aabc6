//! Requests an immediate origin connectivity check from a node.
//!
//! The request is a topology watch with a header. A node of an older release ignores the header, and its first message
//! reports the result of its most recent logins.

use std::time::Duration;

use futures_util::stream;
use tokio::time::timeout;
use tonic::metadata::{MetadataMap, MetadataValue};

use super::call_node;
use crate::rpc::connect::Target;
use crate::rpc::control_proto::WatchRequest;
use crate::rpc::control_proto::control_client::ControlClient;

const HEADER: &str = "gcache-probe-origin";

/// How long a node waits for the origin to accept a connection.
pub(crate) const ORIGIN_TIMEOUT: Duration = Duration::from_millis(250);

/// How long a caller waits for the node.
const NODE_TIMEOUT: Duration = Duration::from_secs(1);

/// Whether a watch with these headers is a probe.
pub(crate) fn is_probe(headers: &MetadataMap) -> bool {
    headers.contains_key(HEADER)
}

/// Whether the node at `target` reaches the origin; `None` if the node does not respond. Cancel-safe.
pub(crate) async fn reaches_origin(target: Target) -> Option<bool> {
    let mut request = tonic::Request::new(stream::iter([WatchRequest {
        // No topology has a higher epoch, so the node sends no state.
        epoch: u64::MAX,
        ..WatchRequest::default()
    }]));
    request
        .metadata_mut()
        .insert(HEADER, MetadataValue::from_static("1"));
    let probe = async {
        let watch = call_node(&target, NODE_TIMEOUT, async move |channel| {
            ControlClient::new(channel).watch(request).await
        });
        watch.await.ok()?.message().await.ok()?
    };
    let first = timeout(NODE_TIMEOUT, probe).await.ok()??;
    Some(!first.lacks_origin)
}
