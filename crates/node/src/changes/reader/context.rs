//! The state and the messages that the driver shares with the groups' tasks.

use std::collections::BTreeMap;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Mutex, mpsc, oneshot, watch};
use tokio::time::Instant;

use super::commit::Committer;
use super::connection::{Database, transient};
use super::statements::StatementGroup;
use gcache_core::changes::distrust::Distrust;
use gcache_core::changes::{GroupStart, Position};
use gcache_core::topology::model::changes::Started;
use gcache_postgres::changes::{SessionSettings, SettingNames, SettingsVersion};
use gcache_postgres::follow::{FollowError, ResolvedGroup};
use gcache_types::ids::{GroupId, NodeId};

/// Backoff range for checks for open write transactions. Each check briefly blocks the server's lock manager.
pub(super) const MIN_WRITERS_PAUSE: Duration = Duration::from_millis(50);
pub(super) const MAX_WRITERS_PAUSE: Duration = Duration::from_secs(2);

/// The last reading of the database settings, which the groups of a stream share.
pub(super) struct KnownSettings {
    pub(super) version: SettingsVersion,
    /// `None` if the server has refused a query.
    pub(super) found: Option<(SettingNames, SessionSettings)>,
    pub(super) read_at: Instant,
    pub(super) checked_at: Instant,
}

/// The driver's response to the latest schema change of a group.
#[derive(Clone)]
pub(super) enum Revision {
    /// The group continues with this fingerprint.
    Accepted(u64),
    /// Barriers omit the group until it has been resolved again and compared with this.
    Suspended(Arc<ResolvedGroup>),
}

/// The connected nodes, each with the highest WAL position that it reported on connecting.
pub(super) type NodePositions = BTreeMap<NodeId, Option<Position>>;

/// A request to the driver, which owns the extractor.
pub(super) enum Request {
    /// Compare the group with the catalog, if its new analyses may precede an announced migration.
    Verify(GroupId),
    /// Start extracting keys from the group's changes.
    Begin {
        group: GroupId,
        resolved: Arc<ResolvedGroup>,
        statements: Option<StatementGroup>,
        response: oneshot::Sender<Extraction>,
    },
    /// Extract the current dependencies of a group with admissions.
    Install {
        start: GroupStart,
        /// A revision of its roster that this node has applied.
        committed: Option<u64>,
        response: oneshot::Sender<()>,
    },
    /// Replace the rules of a suspended group. There is no response if they contradict the latest schema check.
    Revise {
        start: GroupStart,
        resolved: Arc<ResolvedGroup>,
        response: oneshot::Sender<()>,
    },
    /// End the group's suspension. There is no response if the schema has changed since these rules.
    Resume {
        start: GroupStart,
        resolved: Arc<ResolvedGroup>,
        response: oneshot::Sender<()>,
    },
    /// Stop extracting the group's keys.
    End(GroupId),
    /// End the stream, because its WAL sender may omit the group's tables.
    ReplaceSender,
    /// End the stream once its successor can continue the other groups, because it has missed changes.
    Distrust,
}

/// A group's rules in the extractor.
pub(super) struct Extraction {
    /// The id for the group's [`Started`].
    pub(super) id: u64,
    /// Closes when the driver removes the rules, because the fingerprint has changed. If the stream has missed changes
    /// instead, it receives the node's report.
    pub(super) ended: oneshot::Receiver<Distrust>,
    /// Changes with each schema change that may leave the group's values as they are.
    pub(super) revisions: watch::Receiver<Revision>,
    /// Set for a group with admissions. The fields above then concern only its publication.
    pub(super) statements: Option<StatementGroup>,
}

/// A group that the stream covers.
pub(super) struct CoveredGroup {
    pub(super) started: Started,
    pub(super) extraction: Extraction,
}

/// State shared by the starters of all groups on one stream.
pub(super) struct StreamContext {
    pub(super) committer: Arc<Committer>,
    pub(super) database: Database,
    pub(super) settings: Mutex<Option<KnownSettings>>,
    pub(super) stream: u64,
    pub(super) requests: mpsc::Sender<Request>,
    pub(super) nodes: watch::Sender<NodePositions>,
    /// Deadline for the nodes to connect and report their positions.
    pub(super) connect_deadline: Instant,
}

impl StreamContext {
    pub(super) async fn send(&self, request: Request) {
        let _receiver_dropped = self.requests.send(request).await;
    }

    /// Ends the stream, and never returns, if its WAL sender may omit a published table.
    pub(super) async fn require_current_sender(&self) -> Result<(), FollowError> {
        let is_outdated = self
            .database
            .is_sender_outdated(&self.committer.context.publication);
        if is_outdated.await.map_err(transient)? {
            self.send(Request::ReplaceSender).await;
            return pending().await;
        }
        Ok(())
    }
}
