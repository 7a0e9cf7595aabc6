//! Clients of the diagnostic calls `Explain` and `Demand`, used by operator commands.

use std::time::Duration;

use super::connect::Target;
use super::control::{RequestFailure, call_node};
use super::proto::cache_client::CacheClient;
use super::proto::{DemandReply, DemandRequest, ExplainReply, ExplainRequest};

/// Queries the state of a key on the node at `target`, without loading or modifying it. Connecting and the response may
/// each take `timeout`. Cancel-safe.
///
/// # Errors
/// The request fails or times out.
pub async fn explain(
    target: &Target,
    request: ExplainRequest,
    timeout: Duration,
) -> Result<ExplainReply, RequestFailure> {
    call_node(target, timeout, async move |channel| {
        CacheClient::new(channel).explain(request).await
    })
    .await
}

/// Queries the workload estimates of the node at `target`. Connecting and the response may each take `timeout`.
/// Cancel-safe.
///
/// # Errors
/// The request fails or times out.
pub async fn demand(
    target: &Target,
    request: DemandRequest,
    timeout: Duration,
) -> Result<DemandReply, RequestFailure> {
    call_node(target, timeout, async move |channel| {
        CacheClient::new(channel).demand(request).await
    })
    .await
}
