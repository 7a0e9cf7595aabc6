//! Why a command did not succeed, and which exit code says so.

use crate::client::ClientError;

/// Why a command did not succeed.
#[derive(Debug)]
pub(super) enum Failure {
    /// Asked wrongly: exit 2.
    Usage(String),
    /// Could not be done: exit 1.
    Failed(String),
}

impl Failure {
    /// In words.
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
