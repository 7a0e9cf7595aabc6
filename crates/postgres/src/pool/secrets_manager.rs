//! Reads database credentials from AWS Secrets Manager.

use aws_sdk_secretsmanager::Client;
use aws_sdk_secretsmanager::error::{DisplayErrorContext, ProvideErrorMetadata};
use tokio::sync::OnceCell;

use gcache_runtime::aws;
use gcache_runtime::task::boxed;

/// A secret, and the client that reads it.
pub(super) struct Secret {
    arn: String,
    region: String,
    client: OnceCell<Client>,
}

impl Secret {
    pub(super) fn new(arn: &str, region: &str) -> Self {
        Self {
            arn: arn.to_owned(),
            region: region.to_owned(),
            client: OnceCell::new(),
        }
    }

    /// Returns the content of the version labeled `stage`, within `aws::CALL_TIMEOUT`.
    ///
    /// # Errors
    /// The cause and remedy. Clients may see them, so they name neither the secret nor the role.
    pub(super) async fn read(&self, stage: &str) -> Result<Vec<u8>, &'static str> {
        let connect = async || Client::new(&aws::load(Some(self.region.clone())).await);
        let client = self.client.get_or_init(connect).await;
        let call = client.get_secret_value().secret_id(&self.arn);
        let error = match boxed(call.version_stage(stage).send()).await {
            Ok(value) => {
                let binary = value.secret_binary.map(|blob| blob.into_inner());
                let text = value.secret_string.map(String::into_bytes);
                return Ok(text.or(binary).unwrap_or_default());
            }
            Err(error) => error,
        };
        // The full error includes the response, which could hold the secret if it merely failed to parse.
        let detail = match error.raw_response() {
            Some(_) => error.message().unwrap_or_default().to_owned(),
            None => DisplayErrorContext(&error).to_string(),
        };
        tracing::debug!(
            code = error.code(),
            why = detail,
            stage,
            "request to Secrets Manager failed"
        );
        Err(aws::credentials_problem(&error).unwrap_or(match error.code() {
            Some("ResourceNotFoundException") => "the secret does not exist in Secrets Manager",
            Some("InvalidRequestException") => "the secret is scheduled for deletion, or otherwise unavailable",
            Some("AccessDeniedException" | "DecryptionFailure") => {
                "Secrets Manager denied access; the role needs secretsmanager:GetSecretValue, and kms:Decrypt for a \
                 customer managed key"
            }
            Some(_) => "Secrets Manager returned an error; process.log=debug shows it",
            None => "failed to query Secrets Manager: check that it is reachable",
        }))
    }
}
