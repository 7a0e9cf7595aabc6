//! The standard gRPC health service. As the protocol requires, a watch of an unknown service receives `SERVICE_UNKNOWN`
//! and stays open, whereas `tonic_health` ends it with an error.

use std::pin::Pin;

use futures_util::{Stream, StreamExt, stream};
use tonic::{Code, Request, Response, Status};
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_server::Health;
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse};
use tonic_health::server::{HealthReporter, HealthService};

/// Serves a reporter's status over `grpc.health.v1`.
pub(crate) struct HealthAdapter(HealthService);

impl HealthAdapter {
    pub(crate) fn new(reporter: &HealthReporter) -> Self {
        Self(HealthService::from_health_reporter(reporter.clone()))
    }
}

#[tonic::async_trait]
impl Health for HealthAdapter {
    async fn check(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<HealthCheckResponse>, Status> {
        self.0.check(request).await
    }

    type WatchStream = Pin<Box<dyn Stream<Item = Result<HealthCheckResponse, Status>> + Send>>;

    async fn watch(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        match self.0.watch(request).await {
            Ok(response) => Ok(Response::new(response.into_inner().boxed())),
            Err(status) if status.code() == Code::NotFound => {
                let status = ServingStatus::ServiceUnknown.into();
                let first = stream::iter([Ok(HealthCheckResponse { status })]);
                // Services are never registered later, so the status is final.
                Ok(Response::new(first.chain(stream::pending()).boxed()))
            }
            Err(status) => Err(status),
        }
    }
}
