//! The `NearCache` gRPC service: ties a lease stream to its pipeline, and serves its renewals and confirmations.

use std::future::pending;
use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::stream::{self, BoxStream};
use futures_util::{FutureExt, Stream, StreamExt};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status, Streaming};

use super::{LeaseStream, Trackers, ValiditySource};
use gcache_rpc::near_cache::wire::near_cache_server::NearCache;
use gcache_rpc::near_cache::wire::{LeaseRequest, LeaseUpdate};
use gcache_rpc::near_cache::{LeaseId, Offer, RELEASED};
use gcache_rpc::server::connection_limit::{Purpose, Ticket};
use gcache_runtime::net::{AllowedRoles, Gate};
use gcache_runtime::shutdown::Shutdown;
use gcache_types::hash::KeyHash;

/// Interval between the steps that shrink existing streams to their share when a new one opens.
const SHRINK_INTERVAL: Duration = Duration::from_millis(20);

type Updates = BoxStream<'static, Result<LeaseUpdate, Status>>;

/// State shared by a pipeline and its lease stream.
#[derive(Default)]
pub(super) struct Slot {
    stream: OnceLock<Arc<LeaseStream>>,
    pipeline_ended: CancellationToken,
}

/// A pipeline's registration for one lease stream. Dropping it closes the stream.
pub(crate) struct PipelineLease {
    trackers: Trackers,
    id: LeaseId,
    slot: Arc<Slot>,
}

impl PipelineLease {
    pub(crate) fn new(trackers: &Trackers) -> Self {
        let (id, slot) = (LeaseId::random(), Arc::<Slot>::default());
        trackers.0.offers.lock().insert(id, Arc::clone(&slot));
        let trackers = trackers.clone();
        Self { trackers, id, slot }
    }

    /// The parameters that the frontend needs to open the stream.
    pub(crate) fn offer(&self) -> Offer {
        Offer {
            id: self.id,
            max_age_ms: self.trackers.0.max_age_ms,
        }
    }

    /// The stream, once it is open.
    pub(crate) fn stream(&self) -> Option<&Arc<LeaseStream>> {
        self.slot.stream.get()
    }
}

impl Drop for PipelineLease {
    fn drop(&mut self) {
        self.trackers.0.offers.lock().remove(&self.id);
        self.slot.pipeline_ended.cancel();
    }
}

/// Serves lease streams. Cheap to clone.
#[derive(Clone)]
pub(crate) struct LeaseService {
    gate: Gate,
    trackers: Trackers,
    validity: Arc<ValiditySource>,
    shutdown: Shutdown,
}

#[tonic::async_trait]
impl NearCache for LeaseService {
    type LeaseStream = Updates;

    async fn lease(
        &self,
        request: Request<Streaming<LeaseRequest>>,
    ) -> Result<Response<Updates>, Status> {
        self.gate.admit(&request, AllowedRoles::Servers)?;
        Ticket::from_request(&request).admit(Purpose::Lookups)?;
        let id = LeaseId::read(request.metadata()).ok_or_else(|| {
            Status::invalid_argument("the metadata gcache-lease-id is missing or malformed")
        })?;
        self.open(id, request.into_inner()).map(Response::new)
    }
}

impl LeaseService {
    /// Creates the service. It stops granting leases and lending keys when `shutdown` begins.
    pub(crate) fn new(
        gate: Gate,
        trackers: Trackers,
        validity: ValiditySource,
        shutdown: Shutdown,
    ) -> Self {
        let validity = Arc::new(validity);
        Self {
            gate,
            trackers,
            validity,
            shutdown,
        }
    }

    /// Opens the lease stream of a pipeline, and returns its updates.
    ///
    /// # Errors
    /// The pipeline has ended, or has already opened a lease stream.
    pub(crate) fn open(
        &self,
        id: LeaseId,
        requests: impl Stream<Item = Result<LeaseRequest, Status>> + Send + Unpin + 'static,
    ) -> Result<Updates, Status> {
        let slot = self.trackers.0.offers.lock().remove(&id).ok_or_else(|| {
            Status::failed_precondition(
                "the pipeline has ended or has had a lease stream; open a new pipeline",
            )
        })?;
        let stream = Arc::clone(slot.stream.get_or_init(|| self.trackers.open()));
        let pipeline_ended = slot.pipeline_ended.clone();
        self.shutdown.spawn(
            self.clone()
                .run(Arc::clone(&stream), pipeline_ended, requests),
        );
        let updates = stream::poll_fn(move |cx| stream.poll_update(cx));
        Ok(updates.map(Ok).boxed())
    }

    async fn run(
        self,
        stream: Arc<LeaseStream>,
        pipeline_ended: CancellationToken,
        requests: impl Stream<Item = Result<LeaseRequest, Status>> + Unpin,
    ) {
        let mut listening = pin!(self.listen(&stream, requests).fuse());
        let stopping = async {
            self.shutdown.begun().await;
            // Keep the stream open while the pipeline drains, because closing it would end the pipeline.
            stream.retire();
            pending::<()>().await;
        };
        let rebalancing = async {
            while self.trackers.shrink() {
                sleep(SHRINK_INTERVAL).await;
            }
            pending::<()>().await;
        };
        tokio::select! {
            () = &mut listening => {}
            () = pipeline_ended.cancelled() => {}
            () = stopping => {}
            () = rebalancing => {}
        }
        let confirming = async {
            listening.await;
            pending::<()>().await;
        };
        tokio::select! {
            // Poll `remove` first, because its first poll closes the update stream.
            biased;
            () = self.trackers.remove(&stream) => {}
            () = confirming => {}
            // The stream stays registered, so invalidations in progress still wait for its lease to expire.
            () = self.shutdown.begun() => {}
        }
    }

    /// Serves requests until the frontend releases the lease, or its request stream ends or fails.
    async fn listen(
        &self,
        stream: &LeaseStream,
        mut requests: impl Stream<Item = Result<LeaseRequest, Status>> + Unpin,
    ) {
        while let Some(Ok(request)) = requests.next().await {
            if request.confirmed == RELEASED {
                stream.retire();
                return stream.confirm(RELEASED);
            }
            if !request.hot_keys.is_empty() {
                self.trackers
                    .report_hot(request.hot_keys.iter().copied().map(KeyHash));
            }
            stream.set_frontend(request.frontend);
            stream.confirm(request.confirmed);
            // A stopping node unlocks its Raft log, and the next incarnation assumes that no lease was granted
            // afterwards.
            if let Some(renewal) = request.renewal()
                && !self.shutdown.has_begun()
            {
                stream.renew(renewal, &self.validity.current());
            }
        }
    }
}
