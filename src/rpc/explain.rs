//! Clients of the diagnostic calls `Explain` and `Demand`, used by operator commands.

use std::time::Duration;

use super::connect::Target;
use super::control::{Unanswered, over};
use super::proto::cache_client::CacheClient;
use super::proto::{DemandReply, DemandRequest, ExplainReply, ExplainRequest};

/// Queries the state of a key on the node at `target`, without loading or modifying it. Connecting and the response may
/// each take `patience`. Cancel-safe.
///
/// # Errors
/// The request fails or times out.
pub async fn explain(
    target: &Target,
    request: ExplainRequest,
    patience: Duration,
) -> Result<ExplainReply, Unanswered> {
    over(target, patience, async move |channel| {
        CacheClient::new(channel).explain(request).await
    })
    .await
}

/// Queries the workload estimates of the node at `target`. Connecting and the response may each take `patience`.
/// Cancel-safe.
///
/// # Errors
/// The request fails or times out.
pub async fn demand(
    target: &Target,
    request: DemandRequest,
    patience: Duration,
) -> Result<DemandReply, Unanswered> {
    over(target, patience, async move |channel| {
        CacheClient::new(channel).demand(request).await
    })
    .await
}
