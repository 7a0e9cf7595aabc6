//! Command errors and their exit codes.

use gcache_runtime::client::ClientError;

/// Why a command did not succeed.
#[derive(Debug)]
pub(super) enum Failure {
    /// Invalid arguments or configuration: exit code 2.
    Usage(String),
    /// A runtime failure: exit code 1.
    Failed(String),
}

impl Failure {
    /// Returns the error message.
    pub(super) fn text(self) -> String {
        let (Self::Usage(text) | Self::Failed(text)) = self;
        text
    }
}

impl From<anyhow::Error> for Failure {
    fn from(error: anyhow::Error) -> Self {
        Self::Failed(format!("{error:#}"))
    }
}

impl From<ClientError> for Failure {
    fn from(error: ClientError) -> Self {
        match error {
            ClientError::Url { .. } => Self::Usage(error.to_string()),
            ClientError::NoAnswer { .. } => Self::Failed(error.to_string()),
        }
    }
}
