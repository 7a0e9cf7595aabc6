//! Client of the `Control` gRPC service.

pub mod bootstrap;
mod cached_client;
pub mod contacts;
pub mod departures;
pub mod leader;
pub mod load;
pub mod probe;
pub mod renewal;
pub mod seed_monitor;
pub mod watch;

use std::time::Duration;

use futures_util::stream::{self, Stream, StreamExt};
use prost::bytes::Bytes;

use self::departures::{FollowerList, StopNotice};
use crate::connect::Target;
use crate::control_proto::control_client::ControlClient;
use crate::control_proto::{
    CheckGroupsReply, CheckGroupsRequest, CommitReply, CommitRequest, EnterReply, EnterRequest,
    Process, ReachReply, ReachRequest, RemoveReply, RemoveRequest, SettleReply, SettleRequest,
    StatusReply, StatusRequest, Topology, TransferReply, TransferRequest, WatchRequest,
};
use gcache_core::topology::model::member::MemberRecord;
use gcache_core::topology::state::State;
use gcache_runtime::net::{Connection, Expiry, is_other_name};
use gcache_runtime::task::boxed;
use gcache_types::ids::{Epoch, NodeId};

pub use self::cached_client::CachedClient;

/// Maximum size of a control request, whose command must fit in one Raft message.
pub(crate) const MAX_CONTROL_BYTES: usize = 4 << 20;

/// Maximum size of a control reply. It fits a state with the largest groups, their history and their derivations.
pub(super) const MAX_REPLY_BYTES: usize = 8 << 20;

/// The same limit as for a connection between Raft peers, without which a member could not work either.
const ENTER_CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// Summarizes several failures. Each distinct reason appears once, with the first node that failed for that reason.
#[must_use]
pub fn reasons(errors: &[RequestFailure]) -> String {
    let mut distinct: Vec<&RequestFailure> = Vec::new();
    for error in errors {
        if distinct.iter().all(|other| other.reason != error.reason) {
            distinct.push(error);
        }
    }
    let distinct: Vec<_> = distinct.iter().map(ToString::to_string).collect();
    distinct.join("; ")
}

/// Queries the identity and Raft status of the node at `target`.
///
/// # Errors
/// The request fails or times out.
pub async fn status(target: &Target, timeout: Duration) -> Result<StatusReply, RequestFailure> {
    call_control(target, timeout, async |mut client| {
        client.status(StatusRequest {}).await
    })
    .await
}

/// Submits a member's command, such as a join or resume, to the node at `target`. Only the commit may take `timeout`:
/// a node that has just failed is still among the seeds and members, and must not delay the attempts on the others.
///
/// # Errors
/// The request fails or times out. The command may still have been committed.
pub async fn enter(
    target: &Target,
    request: EnterRequest,
    timeout: Duration,
) -> Result<EnterReply, RequestFailure> {
    check_size(target, request.command.len())?;
    let (channel, _) = boxed(channel(target, ENTER_CONNECT_TIMEOUT)).await?;
    response(target, timeout, client(channel).enter(request)).await
}

/// Submits an operator's command to the node at `target`.
///
/// # Errors
/// The request fails or times out. The command may still have been committed.
pub async fn commit(
    target: &Target,
    command: Bytes,
    timeout: Duration,
) -> Result<CommitReply, RequestFailure> {
    check_size(target, command.len())?;
    call_control(target, timeout, async move |mut client| {
        client.commit(CommitRequest { command }).await
    })
    .await
}

/// Requests a leadership transfer from the node at `target` to member `to`.
///
/// # Errors
/// The request fails or times out. The transfer may still have happened.
pub async fn transfer(
    target: &Target,
    to: NodeId,
    timeout: Duration,
) -> Result<TransferReply, RequestFailure> {
    let request = TransferRequest { node: to.0 };
    call_control(target, timeout, async move |mut client| {
        client.transfer(request).await
    })
    .await
}

/// Waits until the leader at `target` confirms that every member with a lease has applied `epoch`.
///
/// # Errors
/// The request fails or times out.
pub async fn settle(
    target: &Target,
    epoch: Epoch,
    timeout: Duration,
) -> Result<SettleReply, RequestFailure> {
    let request = SettleRequest { epoch: epoch.0 };
    call_control(target, timeout, async move |mut client| {
        client.settle(request).await
    })
    .await
}

/// Requests the permanent removal of a member through the node at `target`.
///
/// # Errors
/// The request fails or times out. The removal may be partial; a retry resumes it.
pub async fn remove(
    target: &Target,
    member: NodeId,
    timeout: Duration,
) -> Result<RemoveReply, RequestFailure> {
    let request = RemoveRequest { node: member.0 };
    call_control(target, timeout, async move |mut client| {
        client.remove(request).await
    })
    .await
}

/// Opens a topology watch on the node at `target`. Connecting and the response may each take `timeout`.
///
/// # Errors
/// The request fails or times out.
pub async fn watch(
    target: &Target,
    request: WatchRequest,
    timeout: Duration,
) -> Result<tonic::Streaming<Topology>, RequestFailure> {
    follow(target, request, timeout, stream::empty()).await
}

/// Like [`watch()`], and also reports the epochs that the caller has applied.
///
/// # Errors
/// The request fails or times out.
pub async fn follow(
    target: &Target,
    request: WatchRequest,
    timeout: Duration,
    epochs: impl Stream<Item = Epoch> + Send + 'static,
) -> Result<tonic::Streaming<Topology>, RequestFailure> {
    let reports = epochs.map(|epoch| WatchRequest {
        epoch: epoch.0,
        ..WatchRequest::default()
    });
    let requests = stream::once(async move { request }).chain(reports);
    call_control(target, timeout, async move |mut client| {
        client.watch(requests).await
    })
    .await
}

/// Waits briefly until all topology watchers of the node at `target` have applied `epoch`.
///
/// # Errors
/// The request fails or times out.
pub async fn reach(
    target: &Target,
    epoch: Epoch,
    timeout: Duration,
) -> Result<ReachReply, RequestFailure> {
    let request = ReachRequest { epoch: epoch.0 };
    call_control(target, timeout, async move |mut client| {
        client.reach(request).await
    })
    .await
}

/// Lists the processes that watch the topology through the node at `target`, and those that recently departed.
///
/// # Errors
/// The request fails or times out.
pub async fn list_followers(
    target: &Target,
    timeout: Duration,
) -> Result<FollowerList, RequestFailure> {
    call_control(target, timeout, async move |mut client| {
        let response = client.followers(FollowerList::request()).await;
        response.map(|response| tonic::Response::new(FollowerList::from_response(response)))
    })
    .await
}

/// Notifies the node at `target` that `follower` is shutting down gracefully.
pub async fn announce_stop(
    target: &Target,
    follower: Process,
    timeout: Duration,
) -> Result<(), RequestFailure> {
    let mut request = tonic::Request::new(stream::iter([WatchRequest {
        follower: Some(follower),
        ..WatchRequest::default()
    }]));
    StopNotice::Stopping.write(request.metadata_mut());
    let call = call_control(target, timeout, async move |mut client| {
        client.watch(request).await
    });
    call.await.map(drop)
}

/// Converts a member record to a process description.
#[must_use]
pub fn process(member: &MemberRecord) -> Process {
    Process {
        name: member.name.to_string(),
        role: "node".into(),
        zone: member.zone.as_str().into(),
        host: member.host.to_string(),
        admin_port: member.admin_port.into(),
    }
}

/// Checks whether the origin of the node at `target` can load the groups in `command`, an encoded `SetGroups`. Has
/// no side effects.
///
/// # Errors
/// The request fails or times out.
pub async fn check_groups(
    target: &Target,
    command: Bytes,
    timeout: Duration,
) -> Result<CheckGroupsReply, RequestFailure> {
    check_size(target, command.len())?;
    call_control(target, timeout, async move |mut client| {
        client.check_groups(CheckGroupsRequest { command }).await
    })
    .await
}

/// Fetches the local, possibly stale, state of the node at `target`.
///
/// # Errors
/// The request fails or times out, or the node has not joined a cluster.
pub async fn shown(target: &Target, timeout: Duration) -> Result<State, RequestFailure> {
    let request = WatchRequest::default();
    let mut topologies = watch(target, request, timeout).await?;
    let first = tokio::time::timeout(timeout, topologies.message()).await;
    let first =
        first.map_err(|_| RequestFailure::new(target, "timed out waiting for the topology"))?;
    let first = first.map_err(|status| RequestFailure::new(target, status.message()))?;
    let first = first.ok_or_else(|| {
        RequestFailure::new(
            target,
            "the node closed the stream before sending the topology",
        )
    })?;
    State::decode(&first.state).map_err(|error| RequestFailure::new(target, error.to_string()))
}

/// Rejects an oversized command, which would otherwise break the connection without a useful error.
fn check_size(target: &Target, bytes: usize) -> Result<(), RequestFailure> {
    /// Bytes reserved for the message's other fields.
    const OVERHEAD_BYTES: usize = 1 << 10;
    let limit = MAX_CONTROL_BYTES - OVERHEAD_BYTES;
    if bytes > limit {
        let reason = format!("a command of {bytes} bytes is too large, the limit is {limit}");
        return Err(RequestFailure::unsent(target, reason));
    }
    Ok(())
}

/// A control client for one node.
pub(super) type Client = ControlClient<Connection>;

/// Creates a control client on `channel`.
fn client(channel: Connection) -> Client {
    ControlClient::new(channel)
        .max_decoding_message_size(MAX_REPLY_BYTES)
        .max_encoding_message_size(MAX_CONTROL_BYTES)
}

/// Connects to the node at `target` within `timeout`. Also returns the time at which to replace the connection.
async fn channel(
    target: &Target,
    timeout: Duration,
) -> Result<(Connection, Expiry), RequestFailure> {
    let result = renewal::open(target, timeout).await;
    result.map_err(|reason| RequestFailure::unsent(target, reason))
}

pub(super) async fn call_control<T>(
    target: &Target,
    timeout: Duration,
    send: impl AsyncFnOnce(Client) -> Result<tonic::Response<T>, tonic::Status>,
) -> Result<T, RequestFailure> {
    call_node(target, timeout, async |channel| send(client(channel)).await).await
}

/// Connects to `target` and makes one request. Each step may take `timeout`.
pub(super) async fn call_node<T>(
    target: &Target,
    timeout: Duration,
    send: impl AsyncFnOnce(Connection) -> Result<tonic::Response<T>, tonic::Status>,
) -> Result<T, RequestFailure> {
    let (channel, _) = boxed(channel(target, timeout)).await?;
    response(target, timeout, send(channel)).await
}

/// Waits up to `timeout` for the response of `target` to `request`.
async fn response<T>(
    target: &Target,
    timeout: Duration,
    request: impl Future<Output = Result<tonic::Response<T>, tonic::Status>>,
) -> Result<T, RequestFailure> {
    let result = tokio::time::timeout(timeout, request).await;
    let response = result
        .map_err(|_| RequestFailure::new(target, format!("no response within {timeout:?}")))?
        .map_err(|status| RequestFailure::from_status(target, &status))?;
    Ok(response.into_inner())
}

/// Encodes an ID as 16 big-endian bytes.
#[must_use]
pub fn to_wire(id: u128) -> Bytes {
    Bytes::copy_from_slice(&id.to_be_bytes())
}

/// Decodes an ID; `None` unless there are exactly 16 bytes.
#[must_use]
pub fn from_wire(bytes: &[u8]) -> Option<u128> {
    Some(u128::from_be_bytes(bytes.try_into().ok()?))
}

/// A failed request to a node.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{target}: {reason}")]
pub struct RequestFailure {
    target: String,
    reason: String,
    /// Whether the request may have reached the node, and so may have taken effect.
    pub is_sent: bool,
    /// Whether the node rejected the caller because their cluster names differ.
    pub is_other_name: bool,
    /// Whether the node rejected the caller's role, so that a retry cannot succeed.
    pub is_denied: bool,
}

impl RequestFailure {
    /// Creates an error for a request that may have reached `target`.
    #[must_use]
    pub fn new(target: &Target, reason: impl Into<String>) -> Self {
        Self {
            target: target.to_string(),
            reason: reason.into(),
            is_sent: true,
            is_other_name: false,
            is_denied: false,
        }
    }

    /// Creates an error from a gRPC status returned by `target`.
    fn from_status(target: &Target, status: &tonic::Status) -> Self {
        Self {
            is_other_name: is_other_name(status),
            is_denied: status.code() == tonic::Code::PermissionDenied,
            ..Self::new(target, status.message())
        }
    }

    /// Creates an error for a request that was never sent.
    fn unsent(target: &Target, reason: impl Into<String>) -> Self {
        Self {
            is_sent: false,
            ..Self::new(target, reason)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_reason_is_reported_once() {
        let errors = [
            ("a", "timed out"),
            ("b", "name mismatch"),
            ("c", "timed out"),
        ];
        let errors = errors.map(|(target, reason)| RequestFailure {
            target: target.to_owned(),
            reason: reason.to_owned(),
            is_sent: true,
            is_other_name: false,
            is_denied: false,
        });
        assert_eq!(reasons(&errors), "a: timed out; b: name mismatch");
        assert_eq!(reasons(&[]), "");
    }
}
