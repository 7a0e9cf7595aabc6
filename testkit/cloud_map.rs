//! A mock of AWS Cloud Map that returns configured responses and counts calls.
//!
//! It implements `DiscoverInstances` and `DiscoverInstancesRevision` over JSON 1.1, like the real service.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use axum::Router;
use axum::http::{HeaderMap, StatusCode};
use axum::routing::post;
use parking_lot::Mutex;
use serde_json::{Value, json};

/// How the mock responds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Mood {
    /// With the registered instances.
    #[default]
    Answers,
    /// With a throttling error.
    Throttles,
    /// With an access-denied error.
    Denies,
}

#[derive(Default)]
struct Known {
    revision: i64,
    /// Whether each instance is healthy.
    instances: BTreeMap<IpAddr, bool>,
    mood: Mood,
    /// Call counts by operation.
    calls: BTreeMap<String, usize>,
    /// The `Authorization` header of the last call.
    authorization: String,
}

/// Clones share their state.
#[derive(Clone, Default)]
pub(crate) struct CloudMap(Arc<Mutex<Known>>);

impl CloudMap {
    /// Serves on this loopback port, or on a free one if it is 0, until the returned guard is dropped.
    pub(crate) async fn serve(&self, port: u16) -> (SocketAddr, Serving) {
        let listener = tokio::net::TcpListener::bind(("127.0.0.1", port)).await;
        let listener = listener.expect("the port is free");
        let address = listener.local_addr().expect("the listener is bound");
        let known = self.clone();
        let app = Router::new().route(
            "/",
            post(async move |headers: HeaderMap| known.answer(&headers)),
        );
        let serving = tokio::spawn(async move {
            let _ends = axum::serve(listener, app).await;
        });
        (address, Serving(serving))
    }

    /// Replaces the registered instances with these, all healthy.
    pub(crate) fn register(&self, instances: impl IntoIterator<Item = IpAddr>) {
        self.set(instances.into_iter().map(|address| (address, true)));
    }

    /// Replaces the registered instances, with a health status for each.
    pub(crate) fn set(&self, instances: impl IntoIterator<Item = (IpAddr, bool)>) {
        let mut known = self.0.lock();
        known.instances = instances.into_iter().collect();
        known.revision += 1;
    }

    /// Sets how the mock responds from now on.
    pub(crate) fn is(&self, mood: Mood) {
        self.0.lock().mood = mood;
    }

    /// The number of calls of each operation since this method was last called.
    pub(crate) fn calls(&self) -> BTreeMap<String, usize> {
        std::mem::take(&mut self.0.lock().calls)
    }

    /// The `Authorization` header of the last call, which names the access key and the region.
    pub(crate) fn authorization(&self) -> String {
        self.0.lock().authorization.clone()
    }

    fn answer(&self, headers: &HeaderMap) -> (StatusCode, String) {
        let mut known = self.0.lock();
        let authorization = headers.get("authorization").and_then(|it| it.to_str().ok());
        known.authorization = authorization.unwrap_or_default().to_owned();
        let target = headers
            .get("x-amz-target")
            .and_then(|target| target.to_str().ok());
        let operation = target.and_then(|target| target.rsplit_once('.'));
        let operation = operation.map(|(_, name)| name).unwrap_or_default();
        *known.calls.entry(operation.to_owned()).or_default() += 1;
        let refusal = match known.mood {
            Mood::Answers => None,
            Mood::Throttles => Some((StatusCode::BAD_REQUEST, "RequestLimitExceeded")),
            Mood::Denies => Some((StatusCode::FORBIDDEN, "AccessDeniedException")),
        };
        if let Some((status, code)) = refusal {
            return (status, json!({"__type": code, "message": "no"}).to_string());
        }
        let mut answer = json!({ "InstancesRevision": known.revision });
        if operation == "DiscoverInstances" {
            let instance = |(address, is_healthy): (&IpAddr, &bool)| -> Value {
                json!({
                    "InstanceId": address.to_string(), "NamespaceName": "test", "ServiceName": "nodes",
                    "HealthStatus": if *is_healthy { "HEALTHY" } else { "UNHEALTHY" },
                    "Attributes": {"AWS_INSTANCE_IPV4": address.to_string(), "AWS_INSTANCE_PORT": "8001"},
                })
            };
            answer["Instances"] = known.instances.iter().map(instance).collect();
        }
        (StatusCode::OK, answer.to_string())
    }
}

/// Stops the server and closes its connections when dropped.
pub(crate) struct Serving(tokio::task::JoinHandle<()>);

impl Drop for Serving {
    fn drop(&mut self) {
        self.0.abort();
    }
}
