//! The `Changes` gRPC service: connects the nodes' streams to the reader, reports status, and verifies groups.

use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{self, BoxStream, StreamExt};
use tokio::sync::watch;
use tokio::time::timeout;
use tonic::{Extensions, Request, Response, Status, Streaming};

use super::check::ConsistencyChecker;
use super::hub::{Hub, Subscription};
use super::lag::Lag;
use super::usage::Ledgers;
use super::versions::VersionLookup;
use crate::diagnostics::audit::omit_unreadable_tables;
use crate::diagnostics::inspect::Inspector;
use crate::request::read::ReadPath;
use crate::state::change_tracker::ChangeTracker;
use gcache_core::topology::view::View;
use gcache_postgres::Timelines;
use gcache_rpc::changes::wire::changes_server::Changes;
use gcache_rpc::changes::wire::node_message::Message as Upstream;
use gcache_rpc::changes::{NodeMessage, sync, usage, wire};
use gcache_runtime::admin::{Probe, Readiness};
use gcache_runtime::clock::Clock;
use gcache_runtime::net::{AllowedRoles, Gate, speaks_for};
use gcache_sql::usage::masking::mask_reported;
use gcache_types::ids::{GroupId, NodeId};

/// How long a caller may take to send its `Hello`.
const HELLO_TIMEOUT: Duration = Duration::from_secs(1);

/// A stream that is idle for this long gets a heartbeat.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);

/// The `Changes` gRPC service. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Service {
    pub(super) gate: Gate,
    pub(super) views: watch::Receiver<Arc<View>>,
    pub(super) hub: Hub,
    pub(super) tracker: ChangeTracker,
    pub(super) path: ReadPath,
    pub(super) lag: Lag,
    pub(super) checker: Arc<ConsistencyChecker>,
    pub(super) versions: VersionLookup,
    pub(super) inspector: Inspector,
    pub(super) ledgers: Ledgers,
    /// `None` unless the origin is PostgreSQL.
    pub(super) timelines: Option<Timelines>,
    pub(super) clock: Clock,
}

impl Service {
    /// Adds a check to `probe` while any group is followed. A node that is behind stays ready, because it still serves.
    pub(crate) fn extend_probe(&self, probe: Probe) -> Probe {
        let service = self.clone();
        Arc::new(move || {
            let mut readiness = probe();
            service.report(&mut readiness);
            readiness
        })
    }

    fn report(&self, readiness: &mut Readiness) {
        let groups = self.lag.groups();
        if groups.is_empty() {
            return;
        }
        let behind = groups.iter().filter(|group| !group.is_current);
        let behind: Vec<&str> = behind.map(|group| &*group.name).collect();
        if behind.is_empty() {
            return readiness.check("changes", Ok(Some("current".into())));
        }
        let cause = self.tracker.connection_error();
        let cause = cause.unwrap_or_else(|| "see `gcache changes status`".into());
        let warning = format!("behind: {}; {cause}", behind.join(", "));
        readiness.warn("changes", warning);
    }
}

/// Checks that the caller is the member of this cluster that it claims to be.
fn admit(view: &View, hello: wire::Hello, connection: &Extensions) -> Result<Subscription, Status> {
    if hello.cluster != view.cluster() {
        return Err(Status::failed_precondition(format!(
            "this node belongs to cluster {}, but the caller belongs to another",
            view.cluster()
        )));
    }
    let node = NodeId(hello.node);
    let member = view.member(node);
    let member = member.ok_or_else(|| Status::unavailable("the caller is not a known member"))?;
    if !speaks_for(connection, &member.name) {
        return Err(Status::permission_denied(format!(
            "the caller claims to be {}, but its certificate belongs to another process",
            member.name
        )));
    }
    Ok(Subscription {
        node,
        term: hello.term,
        highest: hello.highest.map(Into::into),
    })
}

#[tonic::async_trait]
impl Changes for Service {
    type SubscribeStream = BoxStream<'static, Result<wire::ReaderMessage, Status>>;

    async fn subscribe(
        &self,
        request: Request<Streaming<wire::NodeMessage>>,
    ) -> Result<Response<Self::SubscribeStream>, Status> {
        self.gate.admit(&request, AllowedRoles::Nodes)?;
        let (_, connection, mut messages) = request.into_parts();
        let first = timeout(HELLO_TIMEOUT, messages.message()).await;
        let first = first.unwrap_or(Ok(None))?.and_then(|first| first.message);
        let Some(Upstream::Hello(hello)) = first else {
            return Err(Status::invalid_argument("the stream must start with Hello"));
        };
        let subscription = admit(&self.views.borrow(), hello, &connection)?;
        let term = subscription.term;
        let messages = messages.map(|message| NodeMessage::decode(message.ok()?));
        let Some(outgoing) = self.hub.accept(subscription, messages).await else {
            let reason = format!("it is not streaming in term {term}");
            return Err(Status::unavailable(reason));
        };
        let outgoing = stream::unfold(outgoing, async |mut outgoing| {
            let next = timeout(HEARTBEAT_INTERVAL, outgoing.recv()).await;
            let message = next.unwrap_or(Some(wire::ReaderMessage::default()))?;
            Some((Ok(message), outgoing))
        });
        Ok(Response::new(outgoing.boxed()))
    }

    type VerifyStream = BoxStream<'static, Result<wire::VerifyProgress, Status>>;

    async fn verify(
        &self,
        request: Request<wire::VerifyRequest>,
    ) -> Result<Response<Self::VerifyStream>, Status> {
        self.gate.admit(&request, AllowedRoles::Operators)?;
        let progress = self.checker.verify(request.into_inner());
        Ok(Response::new(progress.map(Ok).boxed()))
    }

    async fn derive(
        &self,
        request: Request<wire::DeriveRequest>,
    ) -> Result<Response<wire::DeriveResponse>, Status> {
        self.gate.admit(&request, AllowedRoles::Operators)?;
        if request.get_ref().is_audit {
            let view = Arc::clone(&self.views.borrow());
            return self.inspector.audit(view).await.map(Response::new);
        }
        self.inspector
            .derive(&request.get_ref().command)
            .await
            .map(Response::new)
    }

    async fn peek_versions(
        &self,
        request: Request<wire::PeekVersionsRequest>,
    ) -> Result<Response<wire::PeekVersionsResponse>, Status> {
        self.gate.admit(&request, AllowedRoles::Nodes)?;
        let response = self.versions.peek(request.into_inner()).await;
        response.map(Response::new).map_err(Status::unavailable)
    }

    async fn get_changed_rows(
        &self,
        request: Request<wire::ChangedRowsRequest>,
    ) -> Result<Response<wire::ChangedRowsResponse>, Status> {
        self.gate.admit(&request, AllowedRoles::Nodes)?;
        let response = self.tracker.changed_rows(request.into_inner());
        Ok(Response::new(response.await))
    }

    async fn sync(
        &self,
        request: Request<wire::SyncRequest>,
    ) -> Result<Response<wire::SyncResponse>, Status> {
        self.gate.admit(&request, AllowedRoles::Servers)?;
        let request = request.get_ref();
        let point = self.path.sync(&request.cluster, request.into()).await;
        Ok(Response::new(point.map(sync::to_wire).unwrap_or_default()))
    }

    async fn feed(
        &self,
        request: Request<wire::FeedRequest>,
    ) -> Result<Response<wire::FeedResponse>, Status> {
        self.gate.admit(&request, AllowedRoles::Servers)?;
        let update = self.path.feed(request.get_ref()).await;
        Ok(Response::new(wire::FeedResponse { update }))
    }

    async fn add_usage(
        &self,
        request: Request<wire::GroupUsage>,
    ) -> Result<Response<wire::AddUsageResponse>, Status> {
        self.gate.admit(&request, AllowedRoles::Servers)?;
        let (view, mut wire) = (Arc::clone(&self.views.borrow()), request.into_inner());
        let (ledgers, group) = (self.ledgers.clone(), GroupId(wire.group));
        // Megabytes of SQL would stall this worker's lookups.
        let add = move || {
            let known = view.cache_group(group).and_then(|it| it.statements());
            for statement in &mut wire.statements {
                mask_reported(&mut statement.sql, known.map(Arc::as_ref));
            }
            ledgers.add(&view, group, usage::from_wire(wire).generalized());
        };
        gcache_runtime::task::spawn_blocking(add)
            .await
            .map_err(|error| Status::internal(error.to_string()))?;
        Ok(Response::new(wire::AddUsageResponse {}))
    }

    async fn get_usage(
        &self,
        request: Request<wire::GetUsageRequest>,
    ) -> Result<Response<wire::GroupUsage>, Status> {
        self.gate.admit(&request, AllowedRoles::Operators)?;
        let (group, minutes) = (GroupId(request.get_ref().group), request.get_ref().minutes);
        let meter = self.timelines.as_ref().map(Timelines::meter);
        let costs = wire::NodeCosts {
            own_queries: meter.map_or(0, |it| it.own_queries(minutes)),
        };
        Ok(Response::new(wire::GroupUsage {
            costs: Some(costs),
            age_ms: self.ledgers.age_ms(group),
            ..usage::to_wire(group, self.ledgers.get(group, minutes))
        }))
    }

    async fn get_statement_cost(
        &self,
        request: Request<wire::StatementCostRequest>,
    ) -> Result<Response<wire::StatementCostResponse>, Status> {
        self.gate.admit(&request, AllowedRoles::Servers)?;
        let (meter, request) = (
            self.timelines.as_ref().map(Timelines::meter),
            request.get_ref(),
        );
        let microseconds =
            meter.and_then(|it| it.statement_cost(GroupId(request.group), &request.statement));
        Ok(Response::new(wire::StatementCostResponse { microseconds }))
    }

    async fn learn(
        &self,
        request: Request<wire::LearnRequest>,
    ) -> Result<Response<wire::LearnResponse>, Status> {
        self.gate.admit(&request, AllowedRoles::Servers)?;
        let (view, hub, now) = (
            Arc::clone(&self.views.borrow()),
            self.hub.clone(),
            self.clock.now(),
        );
        // Naming the statements would stall this worker's lookups.
        let report = move || hub.learners().report(&view, request.into_inner(), now);
        let reported = gcache_runtime::task::spawn_blocking(report).await;
        reported.map_err(|error| Status::internal(error.to_string()))?;
        Ok(Response::new(wire::LearnResponse {}))
    }

    async fn get_refusals(
        &self,
        request: Request<wire::GetRefusalsRequest>,
    ) -> Result<Response<wire::GetRefusalsResponse>, Status> {
        self.gate.admit(&request, AllowedRoles::Operators)?;
        let (view, group) = (
            Arc::clone(&self.views.borrow()),
            GroupId(request.get_ref().group),
        );
        let mut response = self.hub.learners().refusals(&view, group, self.clock.now());
        if let Some(group) = view.cache_group(group) {
            let origin = &**self.inspector.origin();
            omit_unreadable_tables(origin, &group.name, &mut response.statements).await;
        }
        Ok(Response::new(response))
    }

    async fn get_status(
        &self,
        request: Request<wire::StatusRequest>,
    ) -> Result<Response<wire::StatusResponse>, Status> {
        self.gate.admit(&request, AllowedRoles::Operators)?;
        let groups = self.lag.groups().into_iter();
        let groups = groups.map(|group| wire::GroupLag {
            group: group.id.0,
            lag_ms: group.lag_ms,
            is_current: group.is_current,
        });
        Ok(Response::new(wire::StatusResponse {
            groups: groups.collect(),
            connection_error: self.tracker.connection_error().unwrap_or_default(),
            reader: self.hub.status().map(Into::into),
        }))
    }
}

#[cfg(test)]
mod tests {
    use tonic::Code;

    use super::*;
    use crate::tests::{groups, members};
    use gcache_core::topology::view::fixed::static_view;
    use gcache_runtime::security::{Identity, Peer, Role};

    #[test]
    fn a_stream_is_admitted_only_from_the_member_that_it_names() {
        let view = static_view(members(2), groups()).unwrap();
        let mut connection = Extensions::new();
        connection.insert(Peer {
            address: None,
            identity: Some(Arc::new(Identity::new("east", Role::Node, "node-2"))),
        });
        for (cluster, node, refusal) in [
            (view.cluster(), 2, None),
            ("another", 2, Some(Code::FailedPrecondition)),
            (view.cluster(), 3, Some(Code::Unavailable)),
            (view.cluster(), 1, Some(Code::PermissionDenied)),
        ] {
            let hello = wire::Hello {
                cluster: cluster.into(),
                node,
                ..wire::Hello::default()
            };
            let admitted = admit(&view, hello, &connection);
            assert_eq!(admitted.err().map(|status| status.code()), refusal);
        }
    }
}
