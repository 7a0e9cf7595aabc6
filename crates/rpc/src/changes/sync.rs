//! The messages and the client of `Sync` and `Feed`.

use std::time::Duration;

use bytes::Bytes;

use super::wire::changes_client::ChangesClient;
use super::wire::{FeedRequest, SyncRequest, SyncResponse};
use crate::connect::Target;
use crate::control::renewal;
use gcache_core::changes::Lsn;
use gcache_core::changes::tags::SyncPoint;
use gcache_runtime::net::{Connection, Expiry};
use gcache_types::ids::GroupId;

/// The merged syncs of one frontend.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SyncQuery {
    /// The group whose changes are requested.
    pub group: GroupId,
    /// The oldest of their cursors.
    pub since: Lsn,
    /// The digest of the admitted statements, if all cursors have the same.
    pub admitted: Option<u64>,
}

impl From<&SyncRequest> for SyncQuery {
    fn from(request: &SyncRequest) -> Self {
        Self {
            group: GroupId(request.group),
            since: Lsn(request.since),
            admitted: request.admitted,
        }
    }
}

/// Encodes a sync point as its gRPC response.
pub fn to_wire(point: SyncPoint) -> SyncResponse {
    let (ends, tags) = point.changes.iter().map(|(end, tag)| (end.0, tag)).unzip();
    SyncResponse {
        position: Some(point.position.into()),
        era: point.era,
        epoch: point.epoch,
        admitted: point.admitted,
        statements: point.statements,
        ends,
        tags,
    }
}

fn from_wire(response: SyncResponse) -> Option<SyncPoint> {
    let ends = response.ends.into_iter().map(Lsn);
    Some(SyncPoint {
        position: response.position?.into(),
        era: response.era,
        epoch: response.epoch,
        admitted: response.admitted,
        statements: response.statements,
        changes: ends.zip(response.tags).collect(),
    })
}

/// Calls `Sync` and `Feed`, and keeps its connection for the next call.
#[derive(Default)]
pub struct SyncClient(Option<Open>);

type Open = ((String, u16), Connection, Expiry);

impl SyncClient {
    /// The caller keeps the connection only after a successful call.
    async fn take(&mut self, target: &Target, connect_timeout: Duration) -> Result<Open, String> {
        let address = (target.host.clone(), target.port);
        match self.0.take() {
            Some(open) if open.0 == address && !open.2.is_due() => Ok(open),
            _ => (renewal::open(target, connect_timeout).await)
                .map(|(connection, expiry)| (address, connection, expiry)),
        }
    }

    /// `None` if the node cannot sync the group. Cancel-safe.
    ///
    /// # Errors
    /// The node is unreachable, or too old.
    pub async fn sync(
        &mut self,
        target: &Target,
        cluster: &str,
        query: SyncQuery,
        connect_timeout: Duration,
    ) -> Result<Option<SyncPoint>, String> {
        let open = self.take(target, connect_timeout).await?;
        let request = SyncRequest {
            cluster: cluster.to_owned(),
            group: query.group.0,
            since: query.since.0,
            admitted: query.admitted,
        };
        let response = ChangesClient::new(open.1.clone()).sync(request).await;
        let response = response.map_err(|status| status.message().to_owned())?;
        self.0 = Some(open);
        Ok(from_wire(response.into_inner()))
    }

    /// `None` if the node is not the reader of the group. Cancel-safe.
    ///
    /// # Errors
    /// The node is unreachable, or too old.
    pub async fn feed(
        &mut self,
        target: &Target,
        request: FeedRequest,
        connect_timeout: Duration,
    ) -> Result<Option<Bytes>, String> {
        let open = self.take(target, connect_timeout).await?;
        let response = ChangesClient::new(open.1.clone()).feed(request).await;
        let response = response.map_err(|status| status.message().to_owned())?;
        self.0 = Some(open);
        Ok(response.into_inner().update)
    }
}
