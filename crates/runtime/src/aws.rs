//! The AWS SDK configuration that all AWS clients share: region, credentials, HTTP client and timeouts.
//!
//! Credentials come from the standard chain: environment variables, profiles, web identity, the container endpoint and
//! the instance role. Nothing is looked up until a setting names an AWS resource.

use std::env;
use std::error::Error;
use std::time::Duration;

use aws_config::timeout::TimeoutConfig;
use aws_config::{BehaviorVersion, Region, SdkConfig};
use aws_credential_types::provider::error::CredentialsError;
use aws_smithy_http_client::tls::Provider;
use aws_smithy_http_client::tls::rustls_provider::CryptoMode;

use crate::task::boxed;

/// Limit for connecting, and for the response to one HTTP request.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(2500);

/// Limit for a call, including the 5 s that the SDK allows for loading credentials.
pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(8);

/// Loads the configuration. Without `region`, it uses the environment's, the profile's or the instance's, if any.
pub async fn load(region: Option<String>) -> SdkConfig {
    let http = aws_smithy_http_client::Builder::new()
        .tls_provider(Provider::Rustls(CryptoMode::Ring))
        .build_https();
    let timeouts = TimeoutConfig::builder()
        .connect_timeout(REQUEST_TIMEOUT)
        .read_timeout(REQUEST_TIMEOUT)
        .operation_timeout(CALL_TIMEOUT);
    let mut loader = aws_config::defaults(BehaviorVersion::latest())
        .http_client(http)
        .timeout_config(timeouts.build());
    // The SDK would not skip an empty AWS_REGION.
    if let Some(region) = region.or_else(|| first_variable(&["AWS_REGION", "AWS_DEFAULT_REGION"])) {
        loader = loader.region(Region::new(region));
    }
    boxed(loader.load()).await
}

/// Returns the value of the first of these environment variables that is not empty.
pub(crate) fn first_variable(names: &[&str]) -> Option<String> {
    let mut values = names.iter().filter_map(|name| env::var(name).ok());
    values.find(|value| !value.is_empty())
}

/// Explains a call that failed for lack of credentials, in words that are safe to show to clients.
pub fn credentials_problem(error: &(dyn Error + 'static)) -> Option<&'static str> {
    let mut causes = std::iter::successors(Some(error), |&cause| cause.source());
    Some(match causes.find_map(|cause| cause.downcast_ref())? {
        CredentialsError::CredentialsNotLoaded(_) => {
            "no AWS credentials found: assign a task or instance role, or set AWS_PROFILE or AWS_ACCESS_KEY_ID"
        }
        _ => {
            "failed to load AWS credentials: check the role or profile; process.log=debug shows the cause"
        }
    })
}
