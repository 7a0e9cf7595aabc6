//! The audit log of recent changes to members, groups and settings.

use std::sync::Arc;

use gcache_types::ids::Epoch;

/// The number of audit records retained.
pub(crate) const KEPT_CHANGES: usize = 200;

/// The maximum length of a caller's identity, in bytes.
pub const MAX_WHO_BYTES: usize = 160;

/// The maximum length of a change description, in bytes.
pub const MAX_WHAT_BYTES: usize = 400;

/// An audit record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuditRecord {
    /// The epoch after the change.
    pub epoch: Epoch,
    /// The wall-clock time on the node that received the request; 0 for automatic membership changes.
    pub at_unix_ms: u64,
    /// The caller's certificate role and name, or its address if it has no certificate. For automatic changes, the
    /// member's name.
    pub who: Arc<str>,
    /// A description of the change.
    pub what: Arc<str>,
}

/// Truncates `text` to at most `max_bytes` bytes, at a character boundary.
#[must_use]
pub fn shortened(text: &str, max_bytes: usize) -> &str {
    &text[..text.floor_char_boundary(max_bytes)]
}
