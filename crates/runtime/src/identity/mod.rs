//! Reads an ECS task's identity from the task metadata endpoint (version 4). [`protection`] sets its scale-in
//! protection.
//!
//! Before a role starts, `cli` fetches the name, zone and address that the settings omit. Only the fields in use are
//! parsed and validated, because AWS may add others.

pub mod protection;

use std::net::IpAddr;
use std::time::Duration;

use http::{Method, StatusCode};
use serde::Deserialize;
use tokio::time::sleep;

use crate::client::{ClientError, RequestLimits, ask_within};

/// The environment variable with the URL of the container's metadata endpoint.
pub const VARIABLE: &str = "ECS_CONTAINER_METADATA_URI_V4";

/// The number of attempts per request. The endpoint may fail while a task starts.
const ATTEMPTS: u32 = 5;

/// The name of the Fargate Spot capacity provider. Custom providers have arbitrary names.
const SPOT: &str = "FARGATE_SPOT";

/// The delay between attempts.
const RETRY_DELAY: Duration = Duration::from_millis(300);

/// The limits of one attempt. The endpoint is local, and a response is a few KiB.
const REQUEST_LIMITS: RequestLimits = RequestLimits {
    deadline: Duration::from_secs(1),
    body_bytes: 1 << 20,
};

/// A failure to determine the process's name, zone or address.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    /// The environment variable is not a valid URL.
    #[error("{VARIABLE}: {0}")]
    Variable(ClientError),
    /// The endpoint did not respond, or returned an error or an invalid response.
    #[error("failed to read the task metadata after {ATTEMPTS} attempts: {0}")]
    Unreachable(String),
    /// The response lacks a required field.
    #[error("the task metadata at {url} has no {lacks}")]
    Lacks {
        /// The requested URL.
        url: String,
        /// The missing field, and a remedy if there is one.
        lacks: String,
    },
}

/// The task metadata that gcache uses.
#[derive(Clone, Debug, PartialEq)]
pub struct Task {
    /// The task ID, which is the last segment of the ARN.
    pub name: String,
    /// The availability zone, which some launch types omit.
    pub zone: Option<String>,
    /// The name of the capacity provider. AWS does not document this field for the metadata endpoint.
    pub capacity: Option<String>,
    /// The resource limits that the task's containers share. Always present on Fargate.
    pub limits: Limits,
}

/// A task's resource limits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Deserialize)]
pub struct Limits {
    /// CPU, in cores.
    #[serde(rename = "CPU", default)]
    pub cores: Option<f64>,
    /// Memory, in MiB.
    #[serde(rename = "Memory", default)]
    pub memory_mib: Option<u64>,
}

/// Fetches the metadata of this process's task from `endpoint`.
///
/// # Errors
/// [`IdentityError`], after retrying transient failures.
pub async fn task(endpoint: &str) -> Result<Task, IdentityError> {
    let url = format!("{}/task", endpoint.trim_end_matches('/'));
    let response: TaskResponse = get(&url).await?;
    response.validate().map_err(|lacks| IdentityError::Lacks {
        url,
        lacks: lacks.into(),
    })
}

/// Fetches the address at which other tasks reach this container from `endpoint`.
///
/// # Errors
/// [`IdentityError`], after retrying transient failures.
pub async fn address(endpoint: &str) -> Result<IpAddr, IdentityError> {
    let url = endpoint.trim_end_matches('/').to_owned();
    // Use the container endpoint, because `/task` lists all containers without identifying this one.
    let response: ContainerResponse = get(&url).await?;
    response
        .validate()
        .map_err(|lacks| IdentityError::Lacks { url, lacks })
}

async fn get<T: for<'a> Deserialize<'a>>(url: &str) -> Result<T, IdentityError> {
    let mut failure = String::new();
    for attempt in 0..ATTEMPTS {
        if attempt > 0 {
            sleep(RETRY_DELAY).await;
        }
        failure = match ask_within(Method::GET, url, REQUEST_LIMITS).await {
            Ok(response) if response.status == StatusCode::OK => {
                match serde_json::from_slice(&response.body) {
                    Ok(parsed) => return Ok(parsed),
                    Err(error) => format!("{url} returned an invalid response: {error}"),
                }
            }
            Ok(response) => format!("{url} returned {}", response.status),
            Err(error @ ClientError::Url { .. }) => return Err(IdentityError::Variable(error)),
            Err(error) => error.to_string(),
        };
        tracing::debug!(attempt, failure, "failed to read task metadata");
    }
    Err(IdentityError::Unreachable(failure))
}

/// The response of `/task`.
#[derive(Deserialize)]
struct TaskResponse {
    #[serde(rename = "TaskARN", default)]
    arn: Option<String>,
    #[serde(rename = "AvailabilityZone", default)]
    zone: Option<String>,
    #[serde(rename = "CapacityProviderName", default)]
    capacity: Option<String>,
    #[serde(rename = "Limits", default)]
    limits: Option<Limits>,
}

impl Task {
    /// Whether the task runs on Spot capacity, which AWS can reclaim with two minutes' notice; `None` if unknown.
    #[must_use]
    pub fn is_on_spot(&self) -> Option<bool> {
        let capacity = self.capacity.as_deref();
        capacity.map(|capacity| capacity == SPOT)
    }
}

impl TaskResponse {
    fn validate(self) -> Result<Task, &'static str> {
        // arn:aws:ecs:REGION:ACCOUNT:task/CLUSTER/ID, and without the cluster on old accounts.
        let name = self.arn.as_deref().and_then(|arn| arn.rsplit_once('/'));
        let name = name.map(|(_, name)| name).filter(|name| !name.is_empty());
        Ok(Task {
            name: name.ok_or("TaskARN that ends in /ID")?.to_owned(),
            zone: self.zone.filter(|zone| !zone.is_empty()),
            capacity: self.capacity.filter(|capacity| !capacity.is_empty()),
            limits: self.limits.unwrap_or_default(),
        })
    }
}

/// The response of the container endpoint.
#[derive(Deserialize)]
struct ContainerResponse {
    #[serde(rename = "Networks", default)]
    networks: Option<Vec<Network>>,
}

#[derive(Deserialize)]
struct Network {
    #[serde(rename = "NetworkMode", default)]
    mode: Option<String>,
    #[serde(rename = "IPv4Addresses", default)]
    v4: Option<Vec<String>>,
    #[serde(rename = "IPv6Addresses", default)]
    v6: Option<Vec<String>>,
}

impl ContainerResponse {
    fn validate(self) -> Result<IpAddr, String> {
        let networks = self.networks.unwrap_or_default();
        // In other network modes, the address is reachable only from the same host.
        let is_awsvpc = |network: &&Network| network.mode.as_deref().is_none_or(|m| m == "awsvpc");
        let modes: Vec<_> = networks.iter().filter_map(|n| n.mode.as_deref()).collect();
        let awsvpc: Vec<_> = networks.iter().filter(is_awsvpc).collect();
        let first = |texts: &Option<Vec<String>>| {
            let texts = texts.iter().flatten();
            texts.filter_map(|text| text.parse::<IpAddr>().ok()).next()
        };
        let v4 = awsvpc.iter().find_map(|network| first(&network.v4));
        let address = v4.or_else(|| awsvpc.iter().find_map(|network| first(&network.v6)));
        address.ok_or_else(|| {
            format!(
                "address for this container in an awsvpc network (network modes: {}): specify --host IP",
                modes.join(", ")
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An abridged example from the AWS Fargate documentation.
    const TASK: &str = r#"{
        "Cluster": "arn:aws:ecs:us-west-2:111122223333:cluster/default",
        "TaskARN": "arn:aws:ecs:us-west-2:111122223333:task/default/e9028f8d5d8e4f258373e7b93ce9a3c3",
        "Family": "curltest", "Revision": "3", "DesiredStatus": "RUNNING", "KnownStatus": "RUNNING",
        "Limits": {"CPU": 0.25, "Memory": 512},
        "PullStartedAt": "2020-10-08T20:47:16.053330955Z",
        "AvailabilityZone": "us-west-2a", "LaunchType": "FARGATE",
        "Containers": [{"DockerId": "e9028f8d5d8e4f258373e7b93ce9a3c3-2495160603",
            "Networks": [{"NetworkMode": "awsvpc", "IPv4Addresses": ["192.0.2.3"]}]}],
        "ClockDrift": {"ClockErrorBound": 0.5458234999999999, "ClockSynchronizationStatus": "SYNCHRONIZED"}
    }"#;

    const CONTAINER: &str = r#"{
        "DockerId": "cd189a933e5849daa93386466019ab50-2495160603", "Name": "curl",
        "Limits": {"CPU": 10, "Memory": 128},
        "Networks": [{"NetworkMode": "awsvpc", "IPv4Addresses": ["192.0.2.3"], "AttachmentIndex": 0,
            "MACAddress": "0a:de:f6:10:51:e5", "IPv4SubnetCIDRBlock": "192.0.2.0/24",
            "PrivateDNSName": "ip-192-0-2-3.us-west-2.compute.internal"}],
        "Snapshotter": "overlayfs"
    }"#;

    fn task(json: &str) -> Result<Task, &'static str> {
        serde_json::from_str::<TaskResponse>(json)
            .unwrap()
            .validate()
    }

    fn container(json: &str) -> Result<IpAddr, String> {
        serde_json::from_str::<ContainerResponse>(json)
            .unwrap()
            .validate()
    }

    #[test]
    fn fargate_task_metadata_is_parsed() {
        let parsed = task(TASK).unwrap();
        assert_eq!(parsed.name, "e9028f8d5d8e4f258373e7b93ce9a3c3");
        assert_eq!(parsed.zone.as_deref(), Some("us-west-2a"));
        assert_eq!(parsed.is_on_spot(), None);
        let limits = Limits {
            cores: Some(0.25),
            memory_mib: Some(512),
        };
        assert_eq!(parsed.limits, limits);
        let address = container(CONTAINER).unwrap();
        assert_eq!(address.to_string(), "192.0.2.3");
    }

    #[test]
    fn spot_capacity_is_detected_from_the_capacity_provider() {
        for (provider, is_on_spot) in [
            (r#""FARGATE_SPOT""#, Some(true)),
            (r#""FARGATE""#, Some(false)),
            ("null", None),
        ] {
            let json = format!(r#"{{"TaskARN": "a/b", "CapacityProviderName": {provider}}}"#);
            assert_eq!(task(&json).unwrap().is_on_spot(), is_on_spot, "{provider}");
        }
    }

    #[test]
    fn a_short_arn_and_a_missing_zone_are_accepted() {
        let parsed = task(
            r#"{"TaskARN": "arn:aws:ecs:us-east-1:012345678910:task/9781c248-0edd-4cdb-9a93-f63cb662a5d3",
                "AvailabilityZone": null, "Novel": [{}]}"#,
        );
        let parsed = parsed.unwrap();
        assert_eq!(parsed.name, "9781c248-0edd-4cdb-9a93-f63cb662a5d3");
        assert_eq!((parsed.zone, parsed.limits), (None, Limits::default()));
    }

    #[test]
    fn a_task_without_a_name_is_refused() {
        for json in ["{}", r#"{"TaskARN": "short"}"#, r#"{"TaskARN": "arn/"}"#] {
            assert!(task(json).unwrap_err().contains("TaskARN"), "{json}");
        }
    }

    #[test]
    fn an_address_of_either_family_is_found_and_ipv4_is_preferred() {
        let ipv6_only =
            r#"{"Networks": [{"NetworkMode": "awsvpc", "IPv6Addresses": ["2001:db8::4"]}]}"#;
        assert_eq!(container(ipv6_only).unwrap().to_string(), "2001:db8::4");
        let dual_stack =
            r#"{"Networks": [{"IPv6Addresses": ["2001:db8::4"], "IPv4Addresses": ["10.0.0.4"]}]}"#;
        assert_eq!(container(dual_stack).unwrap().to_string(), "10.0.0.4");
    }

    #[test]
    fn an_address_that_others_cannot_reach_is_refused() {
        let bridged =
            r#"{"Networks": [{"NetworkMode": "bridge", "IPv4Addresses": ["172.17.0.2"]}]}"#;
        for json in ["{}", bridged, r#"{"Networks": []}"#] {
            let reason = container(json).unwrap_err();
            assert!(
                reason.contains("awsvpc") && reason.contains("--host"),
                "{reason}"
            );
        }
    }
}
