//! A frontend's topology watch on one node, which moves to a new connection before a certificate expires.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream};
use futures_util::{Stream, StreamExt};
use tokio::time::timeout;
use tokio_util::sync::{CancellationToken, DropGuard};
use tonic::{Request, Status, Streaming};

use super::departures::StopNotice;
use super::{RequestFailure, renewal};
use crate::connect::Target;
use crate::control_proto::{Topology, WatchRequest};
use crate::headers::mark_replacement;
use gcache_runtime::net::Expiry;
use gcache_types::ids::Epoch;

/// The messages of a topology watch.
pub type Topologies = BoxStream<'static, Result<Topology, Status>>;

/// Watches the topology at `target`. Connecting and the node's response may each take `limit`.
///
/// `epochs` is called for each connection, and yields the epochs that the caller has applied. After a replacement the
/// node may repeat the current topology. The node reports the caller as lost if the watch ends without
/// [`announce_stop`](super::announce_stop).
///
/// # Errors
/// The node does not respond, or refuses the watch.
pub async fn follow<S>(
    target: &Target,
    request: WatchRequest,
    limit: Duration,
    epochs: impl Fn() -> S + Send + Sync + 'static,
) -> Result<Topologies, RequestFailure>
where
    S: Stream<Item = Epoch> + Send + 'static,
{
    let watch = Watch {
        target: target.clone(),
        request,
        limit,
        epochs: Box::new(move || epochs().boxed()),
    };
    let result = watch.open(false).await;
    let call = result.map_err(|reason| RequestFailure::new(target, reason))?;
    let replacement = watch.replacement(call.expiry.clone());
    let topologies = stream::unfold((call, replacement), |(mut call, mut next)| async move {
        loop {
            tokio::select! {
                message = call.topologies.message() => return Some((message.transpose()?, (call, next))),
                (watch, replacement) = &mut next => {
                    call = replacement;
                    next = watch.replacement(call.expiry.clone());
                }
            }
        }
    });
    Ok(topologies.boxed())
}

/// The parameters of a watch.
struct Watch {
    target: Target,
    request: WatchRequest,
    limit: Duration,
    epochs: Box<dyn Fn() -> BoxStream<'static, Epoch> + Send + Sync>,
}

/// The watch on one connection.
struct Call {
    topologies: Streaming<Topology>,
    expiry: Expiry,
    /// Ends the request stream, which would otherwise keep the connection open.
    _requests: DropGuard,
}

/// The request stream. A named type keeps the trait object's lifetime out of the call's `Send` bound.
struct Requests(BoxStream<'static, WatchRequest>);

impl Stream for Requests {
    type Item = WatchRequest;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<WatchRequest>> {
        self.0.poll_next_unpin(cx)
    }
}

impl Watch {
    async fn open(&self, is_replacement: bool) -> Result<Call, String> {
        let limit = self.limit;
        let (connection, expiry) = renewal::open(&self.target, limit).await?;
        let end = CancellationToken::new();
        let guard = end.clone().drop_guard();
        let reports = (self.epochs)().map(|epoch| WatchRequest {
            epoch: epoch.0,
            ..WatchRequest::default()
        });
        let requests = stream::iter([self.request.clone()]).chain(reports);
        let requests = Requests(requests.take_until(end.cancelled_owned()).boxed());
        let mut request = Request::new(requests);
        StopNotice::Promised.write(request.metadata_mut());
        if is_replacement {
            mark_replacement(request.metadata_mut());
        }
        let mut client = super::client(connection);
        let response = timeout(limit, client.watch(request))
            .await
            .map_err(|_| format!("no response within {limit:?}"))?
            .map_err(|status| status.message().to_owned())?;
        Ok(Call {
            topologies: response.into_inner(),
            expiry,
            _requests: guard,
        })
    }

    /// Opens a replacement call once `expiry` is due. Retries until it succeeds or the future is dropped.
    fn replacement(self, expiry: Expiry) -> BoxFuture<'static, (Self, Call)> {
        Box::pin(async move {
            expiry.due().await;
            loop {
                let result = self.open(true).await;
                match result {
                    Ok(call) => return (self, call),
                    Err(reason) => renewal::back_off(&self.target, &reason).await,
                }
            }
        })
    }
}
