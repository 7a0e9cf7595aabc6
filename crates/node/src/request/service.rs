//! The `Cache` gRPC service: pipelines and unary lookups, both served by the read path.

mod session;

use std::pin::Pin;
use std::sync::OnceLock;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{Stream, StreamExt};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_util::task::TaskTracker;
use tonic::metadata::{Ascii, MetadataMap, MetadataValue};
use tonic::{Code, Request, Response, Status, Streaming};

use self::session::PipelineSession;
use super::read::{Caller, Dispatch, ReadPath};
use crate::diagnostics::explain::Explainer;
use crate::diagnostics::metrics::BatchMetrics;
use crate::moves::Moves;
use crate::near_cache::PipelineLease;
use gcache_core::changes::tags::SyncPoint;
use gcache_core::membership::origin_gate::Verdict;
use gcache_core::topology::model::group::CacheGroup;
use gcache_core::topology::view::View;
use gcache_rpc::changes::sync::SyncQuery;
use gcache_rpc::changes::wire::FeedRequest;
use gcache_rpc::headers::{meant, other, say_crowded};
use gcache_rpc::pipeline::local::{LocalReads, LocalService, StatementEntry};
use gcache_rpc::pipeline::outbox::{BatchLimits, Outbox, OutboxStream, QueuePolicy, outbox};
use gcache_rpc::pipeline::unsent::Unsent;
use gcache_rpc::pipeline::{after, behind, body, replica_read};
use gcache_rpc::proto::cache_server::Cache;
use gcache_rpc::proto::{
    Answer, Call, DemandReply, DemandRequest, ExplainReply, ExplainRequest, GetReply, GetRequest,
    HandOverMessage, HandOverReply, PipelineReply, PipelineRequest,
};
use gcache_rpc::server::connection_limit::{Purpose, Ticket};
use gcache_rpc::status::to_grpc;
use gcache_rpc::wire::ResponseItem;
use gcache_runtime::net::{Affinity, AllowedRoles, Core, Gate as ClusterGate};
use gcache_runtime::shutdown::Shutdown;
use gcache_runtime::trace::Tracer;
use gcache_types::hash::KeyHash;
use gcache_types::ids::Epoch;
use gcache_types::overload::permits::{Gate, PermitLimits};

/// Long enough for a typical startup, so that frontends connect without a reconnect backoff.
const OPEN_TIMEOUT: Duration = Duration::from_millis(500);

/// Limits of a node's pipelines.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Settings {
    /// Limits of one message.
    pub(crate) batch: BatchLimits,
    /// Maximum calls per pipeline that wait for loads; further ones are rejected as overloaded. Calls that were
    /// cancelled at the frontend still count until their deadline.
    pub(crate) max_in_flight: PermitLimits,
}

/// Serves calls. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Service {
    gate: ClusterGate,
    path: ReadPath,
    settings: Settings,
    unsent: Unsent,
    batches: BatchMetrics,
    tracer: Tracer,
    shutdown: Shutdown,
    explainer: Explainer,
    moves: Option<Moves>,
    /// The runtime for waiting calls, on which loads complete too. Waking each call on its own core would cost a system
    /// call.
    wait_runtime: Handle,
    core: Core,
    startup: StartupGate,
}

impl Service {
    /// Creates the service. Its pipelines end on `shutdown`.
    #[must_use]
    pub(crate) fn new(
        gate: ClusterGate,
        path: ReadPath,
        (settings, unsent): (Settings, Unsent),
        (batches, tracer): (BatchMetrics, Tracer),
        shutdown: Shutdown,
        explainer: Explainer,
        moves: Option<Moves>,
    ) -> Self {
        Self {
            gate,
            path,
            settings,
            unsent,
            batches,
            tracer,
            shutdown,
            explainer,
            moves,
            wait_runtime: Handle::current(),
            core: Core::default(),
            startup: StartupGate::default(),
        }
    }

    /// Delays new pipelines until `startup` allows them.
    #[must_use]
    pub(crate) fn gated_by(self, startup: StartupGate) -> Self {
        Self { startup, ..self }
    }

    /// Clones the service for another core.
    pub(crate) fn for_core(&self, core: &Core) -> Self {
        Self {
            core: core.clone(),
            ..self.clone()
        }
    }

    /// Creates the state of a pipeline, and the stream of its responses.
    fn session(
        &self,
        expected_cluster: ExpectedCluster,
        in_parts: bool,
    ) -> (PipelineSession, OutboxStream<PipelineReply>) {
        let accounting = QueuePolicy::Count {
            unsent: self.unsent.clone(),
            in_parts,
        };
        let (outbox, sending): (Outbox<PipelineReply>, _) =
            outbox(self.settings.batch, self.batches.sent.clone(), accounting);
        let session = PipelineSession {
            service: self.clone(),
            lease: PipelineLease::new(self.path.trackers()),
            outbox,
            waiting: TaskTracker::new(),
            slots: Gate::new(self.settings.max_in_flight),
            expected_cluster,
            _core_guard: self.core.pipeline(),
        };
        (session, sending)
    }
}

/// The response stream of one pipeline.
type Replies = Pin<Box<dyn Stream<Item = Result<PipelineReply, Status>> + Send>>;

/// The replies to one transfer.
type TransferReplies = Pin<Box<dyn Stream<Item = Result<HandOverReply, Status>> + Send>>;

#[tonic::async_trait]
impl Cache for Service {
    type PipelineStream = Replies;
    type HandOverStream = TransferReplies;

    async fn hand_over(
        &self,
        request: Request<Streaming<HandOverMessage>>,
    ) -> Result<Response<TransferReplies>, Status> {
        self.gate.admit(&request, AllowedRoles::Nodes)?;
        let Some(moves) = &self.moves else {
            return Err(Status::unimplemented(
                "this node does not accept partition transfers",
            ));
        };
        let replies = moves.receive(request.into_inner()).await?;
        Ok(Response::new(Box::pin(replies)))
    }

    async fn pipeline(
        &self,
        request: Request<Streaming<PipelineRequest>>,
    ) -> Result<Response<Replies>, Status> {
        self.gate.admit(&request, AllowedRoles::Servers)?;
        let expected_cluster = ExpectedCluster::new(meant(request.metadata()));
        expected_cluster.check(&self.path.view())?;
        Ticket::from_request(&request).admit(Purpose::Lookups)?;
        behind::require(request.metadata())?;
        self.startup.opened().await?;
        let (session, sending) = self.session(expected_cluster, true);
        let offer = session.lease.offer();
        let affinity = request.extensions().get::<Affinity>().cloned();
        let task = session.run(request.into_inner());
        match affinity {
            // The pipeline's task migrates between workers with its connection.
            Some(affinity) => affinity.spawn(self.shutdown.track(task)),
            None => drop(self.shutdown.spawn(task)),
        }
        let mut response = body::respond(sending);
        offer.write(response.metadata_mut());
        if self.core.is_crowded() {
            say_crowded(response.metadata_mut());
        }
        Ok(response)
    }

    async fn get(&self, request: Request<GetRequest>) -> Result<Response<GetReply>, Status> {
        self.gate.check_if_named(request.metadata())?;
        Ticket::from_request(&request).admit(Purpose::Lookups)?;
        let traceparent = request.metadata().get("traceparent");
        let mut span = self
            .tracer
            .request(traceparent.map(|header| header.as_bytes()));
        span.rename("gcache.v1.Cache/Get");
        let (metadata, _, GetRequest { group, key }) = request.into_parts();
        let view = self.path.view();
        if view.epoch() == Epoch(0) {
            return Err(Status::unavailable("this node has no topology yet"));
        }
        let group = view.cache_group_by_name(&group).ok_or_else(|| {
            // Do not echo an overlong group name in full.
            let truncated: String = group.chars().take(64).collect();
            Status::not_found(format!("unknown group {truncated:?}"))
        })?;
        let values = metadata.get_all(after::HEADER).iter();
        let after = after::parse(
            values.map(MetadataValue::as_bytes),
            group.definition.is_followed(),
        )
        .map_err(|error| Status::invalid_argument(error.to_string()))?;
        let mut call = Call {
            group: group.id.0,
            epoch: view.epoch().0,
            ..Call::default()
        };
        let key = group.normalize_key(&key).map_or(key, Bytes::from);
        let bare_key = key.clone();
        let key = after.map_or(key, |after| after::attach(after, &mut call, &bare_key));
        let ResponseItem { answer, value } = match self.path.begin(call, key, &view, span) {
            Dispatch::Now(item) => item,
            // Use a tracked task, so that shutdown waits for the call.
            Dispatch::Deferred(deferred) => self
                .shutdown
                .spawn_unboxed(deferred.response(Caller::Client))
                .await
                .map_err(|_| Status::internal("the request was aborted"))?,
        };
        if let Some(mut status) = to_grpc(&answer) {
            if status.code() == Code::FailedPrecondition
                && let Some(owner) = owner(&view, group, &bare_key)
            {
                status.metadata_mut().insert(OWNER, owner);
            }
            annotate(status.metadata_mut(), &metadata, &answer);
            return Err(status);
        }
        let mut response = Response::new(GetReply {
            value: value.map_or_else(Bytes::new, |entry| Bytes::copy_from_slice(entry.value())),
            via: answer.via,
            age_ms: answer.age_ms,
            ttl_ms: answer.ttl_ms,
            stored: answer.stored,
            collapsed: answer.collapsed,
            detail: answer.detail,
        });
        annotate(response.metadata_mut(), &metadata, &answer);
        Ok(response)
    }

    async fn explain(
        &self,
        request: Request<ExplainRequest>,
    ) -> Result<Response<ExplainReply>, Status> {
        self.gate.admit(&request, AllowedRoles::All)?;
        let result = self.explainer.explain(request.get_ref());
        result.map(Response::new).map_err(Status::invalid_argument)
    }

    async fn demand(
        &self,
        request: Request<DemandRequest>,
    ) -> Result<Response<DemandReply>, Status> {
        self.gate.admit(&request, AllowedRoles::All)?;
        let reply = self.explainer.demand(request.get_ref());
        Ok(Response::new(reply))
    }
}

/// Adds the marks of `answer` to the metadata of a unary response, and echoes the request's `gcache-after`.
fn annotate(response: &mut MetadataMap, request: &MetadataMap, answer: &Answer) {
    replica_read::copy_mark(answer, response);
    behind::copy_mark(answer, response);
    if let Some(value) = request.get(after::HEADER) {
        response.insert(after::HEADER, value.clone());
    }
}

/// The metadata with the address of the member that owns a key.
const OWNER: &str = "gcache-owner";

/// The address of a key's owner, for redirecting a unary caller.
fn owner(view: &View, group: &CacheGroup, key: &[u8]) -> Option<MetadataValue<Ascii>> {
    let owner = view.route(KeyHash::of(group.id, key)).owner?;
    let owner = view.at(owner);
    let host = if owner.host.contains(':') {
        format!("[{}]", owner.host)
    } else {
        owner.host.to_string()
    };
    format!("{host}:{}", owner.grpc_port).parse().ok()
}

/// The cluster ID that a pipeline expects. A pipeline that names none binds to the node's first cluster.
struct ExpectedCluster(OnceLock<String>);

impl ExpectedCluster {
    fn new(cluster: Option<&str>) -> Self {
        Self(cluster.map_or_else(OnceLock::new, |cluster| cluster.to_owned().into()))
    }

    /// Checks that `view` belongs to the expected cluster, since group IDs and epochs are cluster-specific. Passes
    /// while the node has no topology.
    fn check(&self, view: &View) -> Result<(), Status> {
        if view.epoch() == Epoch(0) {
            return Ok(());
        }
        let actual = view.cluster();
        let expected_cluster = self.0.get_or_init(|| actual.to_owned());
        if expected_cluster == actual {
            Ok(())
        } else {
            Err(other(actual, expected_cluster))
        }
    }
}

/// Blocks new pipelines until the node's origin gate is open. Always open without a control plane.
///
/// According to its own Raft log, a restarted node is still an owner. But its database logins wait for the cluster's
/// timelines, which can take a whole election, and may then fail. Without a pipeline, frontends keep reading its keys
/// from the standbys.
#[derive(Clone, Default)]
pub(crate) struct StartupGate(pub(crate) Option<watch::Receiver<Verdict>>);

impl StartupGate {
    /// Waits briefly until the node may serve.
    ///
    /// # Errors
    /// `UNAVAILABLE` on timeout.
    async fn opened(&self) -> Result<(), Status> {
        let opened = timeout(OPEN_TIMEOUT, self.wait_until(|it| *it == Verdict::Open)).await;
        opened.map_err(|_| Status::unavailable("this node cannot use the database yet"))
    }

    /// Waits until the node's first attempt to use the database has ended. Cancel-safe.
    pub(crate) async fn decided(&self) {
        self.wait_until(|it| *it != Verdict::Pending).await;
    }

    async fn wait_until(&self, condition: fn(&Verdict) -> bool) {
        if let Some(mut verdicts) = self.0.clone() {
            let _has_stopped = verdicts.wait_for(condition).await.is_err();
        }
    }
}

/// Serves the frontend of the same process, with the session and the read path of every other frontend.
impl LocalService for Service {
    fn open<'a>(
        &'a self,
        cluster: &'a str,
        requests: OutboxStream<PipelineRequest>,
    ) -> BoxFuture<'a, Result<OutboxStream<PipelineReply>, Status>> {
        Box::pin(async move {
            let expected_cluster = ExpectedCluster::new(Some(cluster));
            expected_cluster.check(&self.path.view())?;
            self.startup.opened().await?;
            if self.shutdown.has_begun() {
                return Err(Status::unavailable("this node is shutting down"));
            }
            // Parts would only add a copy, because no value occupies a connection.
            let (session, responses) = self.session(expected_cluster, false);
            drop(self.shutdown.spawn(session.run(requests.map(Ok))));
            Ok(responses)
        })
    }

    fn serve_statement_hit(&self, read: StatementEntry<'_>) -> Option<ResponseItem> {
        self.path.statement_hit(read)
    }

    fn sync<'a>(&'a self, cluster: &'a str, query: SyncQuery) -> BoxFuture<'a, Option<SyncPoint>> {
        Box::pin(self.path.sync(cluster, query))
    }

    fn feed<'a>(&'a self, request: &'a FeedRequest) -> BoxFuture<'a, Option<Bytes>> {
        Box::pin(self.path.feed(request))
    }

    fn serve_hits(&self, reads: LocalReads<'_>, on_hit: &mut dyn FnMut(usize, ResponseItem)) {
        let view = self.path.view();
        if view.cluster() != reads.cluster {
            return;
        }
        let hashes = reads.reads.iter().map(|read| read.hash);
        let mut hits = self.path.hits(&view, hashes);
        for read in reads.reads {
            if let Some(hit) = hits.serve(reads.call, &reads.keys[read.key.clone()]) {
                on_hit(read.tag, hit);
            }
        }
    }
}
