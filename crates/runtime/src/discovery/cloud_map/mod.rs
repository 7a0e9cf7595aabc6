//! Discovery through AWS Cloud Map, in which ECS registers the addresses of tasks.
//!
//! Unhealthy instances are included, because ECS reports health late and no node is healthy during bootstrap. Lookups
//! poll the service's revision, and fetch the instance list only when it changes or once per minute.
//!
//! The region and credentials are those of [`aws::load`]. `AWS_ENDPOINT_URL_SERVICEDISCOVERY`, `AWS_ENDPOINT_URL` or
//! the profile's `endpoint_url` overrides the endpoint.

use std::collections::HashMap;
use std::io;
use std::net::IpAddr;
use std::time::Duration;

use aws_sdk_servicediscovery::Client;
use aws_sdk_servicediscovery::config::retry::RetryConfig;
use aws_sdk_servicediscovery::config::{Builder, ConfigBag, Intercept, RuntimeComponents};
use aws_sdk_servicediscovery::error::{ProvideErrorMetadata, SdkError};
use aws_sdk_servicediscovery::types::{HealthStatus, HealthStatusFilter, HttpInstanceSummary};
use aws_smithy_runtime_api::box_error::BoxError;
use aws_smithy_runtime_api::client::endpoint::EndpointPrefix;
use aws_smithy_runtime_api::client::interceptors::context::BeforeSerializationInterceptorContextMut;
use metrics::Counter;
use parking_lot::Mutex;
use tokio::sync::OnceCell;
use tokio::time::Instant;

use crate::aws;
use crate::config::CloudMapService;
use crate::metrics::Registry;
use crate::net::root_cause;

/// The maximum age of a cached list. An unchanged revision is not conclusive, because recreating a service resets it.
const LIST_AGE_MAX: Duration = Duration::from_mins(1);

/// The maximum number of results per call, which is also Cloud Map's limit of instances per service.
const INSTANCES_MAX: i32 = 1000;

const ENDPOINTS: [&str; 2] = ["AWS_ENDPOINT_URL_SERVICEDISCOVERY", "AWS_ENDPOINT_URL"];

/// A Cloud Map client that caches each service's instance list.
pub(super) struct CloudMap {
    /// Created on first use.
    client: OnceCell<Client>,
    cached: Mutex<HashMap<CloudMapService, CachedList>>,
    calls: Calls,
}

/// A service's cached instance list.
#[derive(Clone)]
struct CachedList {
    revision: Option<i64>,
    addresses: Vec<IpAddr>,
    fetched_at: Instant,
}

impl CloudMap {
    pub(super) fn new(registry: &Registry) -> Self {
        Self {
            client: OnceCell::new(),
            cached: Mutex::default(),
            calls: Calls::register(registry),
        }
    }

    /// The addresses that are registered with a service, healthy ones first. Cancel-safe.
    ///
    /// # Errors
    /// The request failed. The error kind is `QuotaExceeded` if it was throttled.
    pub(super) async fn lookup(&self, service: &CloudMapService) -> io::Result<Vec<IpAddr>> {
        let client = self.client.get_or_try_init(client_from_env).await?;
        let previous = self.cached.lock().get(service).cloned();
        let mut revision = None;
        if let Some(previous) = previous {
            // An empty list is refetched without a revision check, because startup is waiting for an address.
            if !previous.addresses.is_empty() {
                revision = self.revision(client, service).await?;
                let is_fresh = previous.fetched_at.elapsed() < LIST_AGE_MAX;
                if is_fresh && revision.is_some() && revision == previous.revision {
                    return Ok(previous.addresses);
                }
            }
        }
        let addresses = self.instances(client, service).await?;
        let cached = CachedList {
            // Read before the list, so a concurrent change causes another fetch.
            revision,
            addresses: addresses.clone(),
            fetched_at: Instant::now(),
        };
        self.cached.lock().insert(service.clone(), cached);
        Ok(addresses)
    }

    async fn revision(
        &self,
        client: &Client,
        service: &CloudMapService,
    ) -> io::Result<Option<i64>> {
        let call = client
            .discover_instances_revision()
            .namespace_name(&service.namespace)
            .service_name(&service.service);
        let response = self.calls.revision.count(call.send().await)?;
        Ok(response.instances_revision())
    }

    async fn instances(
        &self,
        client: &Client,
        service: &CloudMapService,
    ) -> io::Result<Vec<IpAddr>> {
        let call = client
            .discover_instances()
            .namespace_name(&service.namespace)
            .service_name(&service.service)
            .max_results(INSTANCES_MAX)
            .health_status(HealthStatusFilter::All);
        let response = self.calls.instances.count(call.send().await)?;
        Ok(addresses(response.instances()))
    }
}

/// The addresses of the instances, of both families, healthy ones first.
fn addresses(instances: &[HttpInstanceSummary]) -> Vec<IpAddr> {
    let instance_addresses = |instance: &HttpInstanceSummary| {
        let names = ["AWS_INSTANCE_IPV4", "AWS_INSTANCE_IPV6"];
        let attributes = instance.attributes();
        let texts = names.map(|name| attributes.and_then(|attributes| attributes.get(name)));
        let is_unhealthy = instance.health_status() == Some(&HealthStatus::Unhealthy);
        let addresses = texts.map(|text| text.and_then(|text| text.parse::<IpAddr>().ok()));
        addresses
            .into_iter()
            .flatten()
            .map(move |address| (is_unhealthy, address))
    };
    let mut ranked: Vec<_> = instances.iter().flat_map(instance_addresses).collect();
    ranked.sort_unstable();
    ranked.into_iter().map(|(_, address)| address).collect()
}

/// Creates a client configured from the process's environment.
async fn client_from_env() -> io::Result<Client> {
    let shared = aws::load(None).await;
    if shared
        .region()
        .is_none_or(|region| region.as_ref().is_empty())
    {
        let reason = "the AWS region is unknown: set AWS_REGION, or a region in the AWS profile";
        return Err(io::Error::new(io::ErrorKind::InvalidInput, reason));
    }
    let endpoint = aws::first_variable(&ENDPOINTS);
    let endpoint = endpoint.as_deref().or(shared.endpoint_url());
    Ok(client(Builder::from(&shared), endpoint))
}

/// Creates a client without retries, because its callers repeat the lookup.
fn client(config: Builder, endpoint: Option<&str>) -> Client {
    let mut config = config.retry_config(RetryConfig::disabled());
    if let Some(endpoint) = endpoint {
        config = config.endpoint_url(endpoint).interceptor(NoPrefix);
    }
    Client::from_conf(config.build())
}

/// Removes the SDK's `data-` host prefix, which custom endpoints do not have.
#[derive(Debug)]
struct NoPrefix;

#[aws_smithy_runtime_api::client::interceptors::dyn_dispatch_hint]
impl Intercept for NoPrefix {
    fn name(&self) -> &'static str {
        "NoPrefix"
    }

    fn modify_before_serialization(
        &self,
        _: &mut BeforeSerializationInterceptorContextMut<'_>,
        _: &RuntimeComponents,
        config: &mut ConfigBag,
    ) -> Result<(), BoxError> {
        config.interceptor_state().unset::<EndpointPrefix>();
        Ok(())
    }
}

/// Counters of API calls, by operation and outcome.
struct Calls {
    revision: Outcomes,
    instances: Outcomes,
}

struct Outcomes {
    succeeded: Counter,
    throttled: Counter,
    denied: Counter,
    missing: Counter,
    unreachable: Counter,
    failed: Counter,
}

impl Calls {
    fn register(registry: &Registry) -> Self {
        let outcomes = |operation| {
            let counter = |outcome| {
                let labels = [("operation", operation), ("outcome", outcome)];
                registry.counter("gcache_discovery_cloud_map_calls_total", &labels)
            };
            Outcomes {
                succeeded: counter("answered"),
                throttled: counter("throttled"),
                denied: counter("denied"),
                missing: counter("missing"),
                unreachable: counter("unreachable"),
                failed: counter("failed"),
            }
        };
        Self {
            revision: outcomes("revision"),
            instances: outcomes("instances"),
        }
    }
}

impl Outcomes {
    /// Counts a call's outcome, and converts a failure to an error that is safe to expose.
    fn count<T, E>(&self, response: Result<T, SdkError<E>>) -> io::Result<T>
    where
        E: ProvideErrorMetadata + std::error::Error + 'static,
    {
        let error = match response {
            Ok(response) => {
                self.succeeded.increment(1);
                return Ok(response);
            }
            Err(error) => error,
        };
        let status = error
            .raw_response()
            .map(|response| response.status().as_u16());
        let code = error.code().unwrap_or_default().to_owned();
        let (counter, kind, reason) = match (status, code.as_str()) {
            (None, _) => (
                &self.unreachable,
                io::ErrorKind::NotConnected,
                aws::credentials_problem(&error)
                    .unwrap_or("failed to query Cloud Map: check that it is reachable"),
            ),
            (_, "NamespaceNotFound" | "ServiceNotFound") => (
                &self.missing,
                io::ErrorKind::NotFound,
                "the Cloud Map namespace or service does not exist",
            ),
            (Some(429), _) | (_, "RequestLimitExceeded" | "ThrottlingException" | "Throttling") => {
                (
                    &self.throttled,
                    io::ErrorKind::QuotaExceeded,
                    "Cloud Map is throttling requests",
                )
            }
            (Some(401 | 403), _)
            | (
                _,
                "AccessDeniedException" | "UnrecognizedClientException" | "ExpiredTokenException",
            ) => (
                &self.denied,
                io::ErrorKind::PermissionDenied,
                "Cloud Map denied access; the role needs servicediscovery:DiscoverInstances and \
                 servicediscovery:DiscoverInstancesRevision",
            ),
            _ => (
                &self.failed,
                io::ErrorKind::Other,
                "Cloud Map returned an error",
            ),
        };
        counter.increment(1);
        // The message may contain the task's role and account, so log it but keep it out of readiness output.
        let detail = error
            .message()
            .map_or_else(|| root_cause(&error), str::to_owned);
        tracing::debug!(code, why = detail, "request to Cloud Map failed");
        Err(io::Error::new(kind, reason))
    }
}

#[cfg(test)]
mod tests;
