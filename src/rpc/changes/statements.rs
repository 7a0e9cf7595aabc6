//! The clients of the calls that concern statement groups.

use std::time::Duration;

use super::wire::changes_client::ChangesClient;
use super::wire::{
    ChangedRowsRequest, ChangedRowsResponse, DeriveRequest, DeriveResponse, PeekVersionsRequest,
    PeekVersionsResponse,
};
use crate::rpc::connect::Target;
use crate::rpc::control::{RequestFailure, call_node};

/// Calls `Derive`.
pub(crate) async fn derive(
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
pub(crate) async fn peek_versions(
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
pub(crate) async fn get_changed_rows(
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
