//! How commands find a running `gcache dev`: it publishes its addresses over HTTP.
//!
//! Its nodes listen on ephemeral ports, so several clusters fit on one machine. No other process publishes a manifest, so
//! an operator command without seeds never reaches a production cluster by accident.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use http::Method;
use serde::{Deserialize, Serialize};

use super::{Endpoints, MAX_LISTED_SEEDS};
use crate::startup::internal_address;
use gcache_runtime::admin::DEV_PATH;
use gcache_runtime::client::{RequestLimits, ask_within};

/// The base URL of a frontend with default settings.
pub(crate) const DEFAULT_URL: &str = "http://127.0.0.1:9999";

/// The base URL of the default admin port, used to find a `gcache dev` that was started with a different `--port`.
pub(crate) const DEFAULT_ADMIN_URL: &str = "http://127.0.0.1:2112";

const LIMITS: RequestLimits = RequestLimits {
    deadline: Duration::from_secs(3),
    body_bytes: 4 << 10,
};

/// The addresses of a `dev` cluster.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Manifest {
    /// The cluster's name.
    pub(crate) cluster: String,
    /// The frontend's HTTP address.
    pub(crate) http: SocketAddr,
    /// The frontend's Redis protocol address, unless that port is off.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) resp: Option<SocketAddr>,
    /// Whether the executable is a debug build.
    pub(crate) is_debug: bool,
    /// The gRPC addresses of some nodes.
    seeds: Vec<SocketAddr>,
}

impl Manifest {
    /// The JSON document that a cluster publishes.
    pub(super) fn encode(cluster: &str, endpoints: &Endpoints) -> Bytes {
        let reachable =
            |bound: SocketAddr| SocketAddr::new(internal_address(bound.ip()), bound.port());
        let manifest = Self {
            cluster: cluster.to_owned(),
            http: reachable(endpoints.http),
            resp: endpoints.resp.map(reachable),
            is_debug: cfg!(debug_assertions),
            seeds: endpoints
                .nodes
                .iter()
                .take(MAX_LISTED_SEEDS)
                .copied()
                .collect(),
        };
        let json = serde_json::to_vec(&manifest);
        json.expect("strings and addresses always serialize").into()
    }

    /// Finds a running `gcache dev` on the default HTTP port or, failing that, the default admin port.
    pub(crate) async fn find() -> Option<Self> {
        let found = match Self::fetch(DEFAULT_URL).await {
            None => Self::fetch(DEFAULT_ADMIN_URL).await,
            found => found,
        };
        // Any user may have responded, and the user of a node can be checked only on loopback.
        found.filter(|it| it.seeds.iter().all(|seed| seed.ip().is_loopback()))
    }

    /// Fetches the manifest from a base URL. Returns `None` if no `gcache dev` responds within three seconds.
    pub(crate) async fn fetch(base: &str) -> Option<Self> {
        let url = format!("{}{DEV_PATH}", base.trim_end_matches('/'));
        let response = ask_within(Method::GET, &url, LIMITS).await.ok()?;
        serde_json::from_slice(&response.body).ok()
    }

    /// The seeds in the form of `--seeds`.
    pub(crate) fn seeds(&self) -> String {
        let seeds: Vec<_> = self.seeds.iter().map(SocketAddr::to_string).collect();
        seeds.join(",")
    }
}
