//! Keeps a group started across schema changes that cannot affect its values.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{oneshot, watch};
use tokio::time::{sleep, timeout};

use super::connection::transient;
use super::context::{Request, Revision, StreamContext};
use gcache_core::changes::GroupStart;
use gcache_core::topology::model::group::CacheGroup;
use gcache_postgres::follow::{FollowError, ResolvedGroup};
use gcache_runtime::task::boxed;

/// How long a group may be suspended before it restarts. Meanwhile the slot cannot advance.
const SUSPENSION_TIMEOUT: Duration = Duration::from_secs(30);

/// The pause after a lock timeout or a lost connection.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// Handles the revisions of the group's start with this ID. Returns when the group must restart.
pub(super) async fn track(
    shared: &StreamContext,
    group: &CacheGroup,
    start: u64,
    mut revisions: watch::Receiver<Revision>,
) {
    let start = GroupStart {
        group: group.id,
        start,
    };
    while revisions.changed().await.is_ok() {
        let revision = revisions.borrow_and_update().clone();
        let continues = match revision {
            Revision::Accepted(fingerprint) => {
                // The update can wait behind those of other groups, which must not prolong a suspension.
                let mut later = revisions.clone();
                tokio::select! {
                    updated = shared.committer.update_fingerprint(start, fingerprint) => updated.is_ok(),
                    _ = later.changed() => true,
                }
            }
            Revision::Suspended(earlier) => {
                let attempts = async {
                    loop {
                        match resume(shared, group, start, &earlier).await {
                            Err(FollowError::Transient(_)) => sleep(RETRY_INTERVAL).await,
                            result => return result.unwrap_or(false),
                        }
                    }
                };
                timeout(SUSPENSION_TIMEOUT, attempts).await.unwrap_or(false)
            }
        };
        if !continues {
            return;
        }
    }
}

/// Ends the suspension, unless the group's values may differ from those under `earlier`. Returns whether it did.
async fn resume(
    shared: &StreamContext,
    group: &CacheGroup,
    start: GroupStart,
    earlier: &ResolvedGroup,
) -> Result<bool, FollowError> {
    let (database, publication) = (&shared.database, &shared.committer.context.publication);
    let resolved = boxed(database.resolve(&group.definition, publication)).await?;
    let comparison = earlier
        .derivation
        .as_ref()
        .and_then(|it| it.comparison.clone());
    let resolved = Arc::new(resolved.with_comparison(comparison));
    let Some(added) = resolved.added_tables(earlier) else {
        return Ok(false);
    };
    let (response, revised) = oneshot::channel();
    let revise = Request::Revise {
        start,
        resolved: Arc::clone(&resolved),
        response,
    };
    request(shared, revise, revised).await?;
    // The extractor knows the new tables now. If they are still empty, it sees every row that they will ever have.
    if !added.is_empty()
        && (database
            .is_sender_outdated(publication)
            .await
            .map_err(transient)?
            || !database.are_empty(&added).await?)
    {
        return Ok(false);
    }
    let (response, resumed) = oneshot::channel();
    request(
        shared,
        Request::Resume {
            start,
            resolved,
            response,
        },
        resumed,
    )
    .await?;
    Ok(true)
}

/// Fails if the driver refuses the request.
async fn request(
    shared: &StreamContext,
    request: Request,
    response: oneshot::Receiver<()>,
) -> Result<(), FollowError> {
    shared.send(request).await;
    response.await.map_err(transient)
}
