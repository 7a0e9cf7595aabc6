//! The clients of the calls that concern statement groups.

use std::time::Duration;

use super::wire::changes_client::ChangesClient;
use super::wire::{
    ChangedRowsRequest, ChangedRowsResponse, DeriveRequest, DeriveResponse, GetRefusalsRequest,
    GetRefusalsResponse, LearnRequest, PeekVersionsRequest, PeekVersionsResponse,
};
use crate::connect::Target;
use crate::control::{RequestFailure, call_node};
use gcache_types::ids::GroupId;

/// The timeout of `Learn` and `GetRefusals`.
const LEARNING_TIMEOUT: Duration = Duration::from_secs(5);

/// Calls `Derive`.
pub async fn derive(
    target: &Target,
    request: DeriveRequest,
    timeout: Duration,
) -> Result<DeriveResponse, RequestFailure> {
    call_node(target, timeout, async |connection| {
        ChangesClient::new(connection).derive(request).await
    })
    .await
}

/// Calls `PeekVersions`.
pub async fn peek_versions(
    target: &Target,
    request: PeekVersionsRequest,
    timeout: Duration,
) -> Result<PeekVersionsResponse, RequestFailure> {
    call_node(target, timeout, async |connection| {
        ChangesClient::new(connection).peek_versions(request).await
    })
    .await
}

/// Calls `GetChangedRows`.
pub async fn get_changed_rows(
    target: &Target,
    request: ChangedRowsRequest,
    timeout: Duration,
) -> Result<ChangedRowsResponse, RequestFailure> {
    call_node(target, timeout, async |connection| {
        ChangesClient::new(connection)
            .get_changed_rows(request)
            .await
    })
    .await
}

/// Calls `Learn`.
pub async fn learn(target: &Target, request: LearnRequest) -> Result<(), RequestFailure> {
    let send = async |connection| ChangesClient::new(connection).learn(request).await;
    call_node(target, LEARNING_TIMEOUT, send).await.map(drop)
}

/// Calls `GetRefusals`.
pub async fn refusals(
    target: &Target,
    group: GroupId,
) -> Result<GetRefusalsResponse, RequestFailure> {
    let request = GetRefusalsRequest { group: group.0 };
    let send = async |connection| ChangesClient::new(connection).get_refusals(request).await;
    call_node(target, LEARNING_TIMEOUT, send).await
}
