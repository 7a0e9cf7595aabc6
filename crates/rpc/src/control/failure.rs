//! The error of a control request.

use crate::connect::Target;
use gcache_runtime::net::is_other_name;

/// A failed request to a node.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{target}: {reason}")]
pub struct RequestFailure {
    pub(super) target: String,
    pub(super) reason: String,
    /// Whether the request may have reached the node, and so may have taken effect.
    pub is_sent: bool,
    /// Whether the node rejected the caller because their cluster names differ.
    pub is_other_name: bool,
    /// Whether the node rejected the caller's role, so that a retry cannot succeed.
    pub is_denied: bool,
}

impl RequestFailure {
    /// Creates an error for a request that may have reached `target`.
    #[must_use]
    pub fn new(target: &Target, reason: impl Into<String>) -> Self {
        Self {
            target: target.to_string(),
            reason: reason.into(),
            is_sent: true,
            is_other_name: false,
            is_denied: false,
        }
    }

    /// Creates an error from a gRPC status returned by `target`.
    pub(super) fn from_status(target: &Target, status: &tonic::Status) -> Self {
        Self {
            is_other_name: is_other_name(status),
            is_denied: status.code() == tonic::Code::PermissionDenied,
            ..Self::new(target, status.message())
        }
    }

    /// Creates an error for a request that was never sent.
    pub(super) fn unsent(target: &Target, reason: impl Into<String>) -> Self {
        Self {
            is_sent: false,
            ..Self::new(target, reason)
        }
    }
}
