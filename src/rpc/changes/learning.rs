//! The clients of `Learn` and `GetRefusals`.

use std::time::Duration;

use super::wire::changes_client::ChangesClient;
use super::wire::{GetRefusalsRequest, GetRefusalsResponse, LearnRequest};
use crate::ids::GroupId;
use crate::rpc::connect::Target;
use crate::rpc::control::{RequestFailure, call_node};

const TIMEOUT: Duration = Duration::from_secs(5);

/// Calls `Learn`.
pub(crate) async fn learn(target: &Target, request: LearnRequest) -> Result<(), RequestFailure> {
    let send = async |connection| ChangesClient::new(connection).learn(request).await;
    call_node(target, TIMEOUT, send).await.map(drop)
}

/// Calls `GetRefusals`.
pub(crate) async fn refusals(
    target: &Target,
    group: GroupId,
) -> Result<GetRefusalsResponse, RequestFailure> {
    let request = GetRefusalsRequest { group: group.0 };
    let send = async |connection| ChangesClient::new(connection).get_refusals(request).await;
    call_node(target, TIMEOUT, send).await
}
