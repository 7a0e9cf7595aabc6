//! Handle to the leader task: submits lease renewals and member removals, and exposes the settled epoch.

use tokio::sync::{mpsc, oneshot, watch};

use gcache_core::topology::leader::LoadReport;
use gcache_core::topology::leader::interface::{Removal, RenewalResponse, Settled};
use gcache_core::topology::lease::Renewal;
use gcache_core::topology::model::member::MAX_MEMBERS;
use gcache_types::ids::NodeId;

/// Maximum queued requests.
const MAX_QUEUED_REQUESTS: usize = 4 * MAX_MEMBERS;

/// A request with its response channel.
pub(super) enum LeaderRequest {
    Renew(
        Renewal,
        Option<LoadReport>,
        oneshot::Sender<RenewalResponse>,
    ),
    Remove(NodeId, oneshot::Sender<Removal>),
}

/// A handle to this node's leader task. Cheap to clone.
#[derive(Clone)]
pub(crate) struct LeaderHandle {
    requests: mpsc::Sender<LeaderRequest>,
    settled: watch::Receiver<Settled>,
}

impl LeaderHandle {
    /// Creates a handle, and the task's request receiver and settled-epoch sender.
    pub(super) fn new() -> (Self, mpsc::Receiver<LeaderRequest>, watch::Sender<Settled>) {
        let (sender, requests) = mpsc::channel(MAX_QUEUED_REQUESTS);
        let (settled, receiver) = watch::channel(Settled::default());
        let handle = Self {
            requests: sender,
            settled: receiver,
        };
        (handle, requests, settled)
    }

    /// Requests a lease renewal. Cancel-safe: the response is discarded.
    pub(crate) async fn renew(
        &self,
        renewal: Renewal,
        load: Option<LoadReport>,
    ) -> RenewalResponse {
        let (response, receiver) = oneshot::channel();
        if self
            .requests
            .try_send(LeaderRequest::Renew(renewal, load, response))
            .is_err()
        {
            return RenewalResponse::NotLeader;
        }
        receiver.await.unwrap_or(RenewalResponse::NotLeader)
    }

    /// Requests the permanent removal of a member. Cancellation stops the removal after the current step and undoes
    /// nothing; a second request resumes it.
    pub(crate) async fn remove(&self, member: NodeId) -> Removal {
        let (response, receiver) = oneshot::channel();
        if self
            .requests
            .try_send(LeaderRequest::Remove(member, response))
            .is_err()
        {
            return Removal::Unfinished(
                "this node is shutting down, or too many requests are queued".into(),
            );
        }
        let shutting_down = || {
            Removal::Unfinished(
                "this node is shutting down; run the command again to resume".into(),
            )
        };
        receiver.await.unwrap_or_else(|_| shutting_down())
    }

    /// Subscribes to the settled epoch.
    pub(crate) fn settled(&self) -> watch::Receiver<Settled> {
        self.settled.clone()
    }
}
