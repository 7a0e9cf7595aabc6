//! Result and error types of origin loads.

/// Maximum length of a load error's message. Longer messages are truncated.
pub(crate) const MAX_MESSAGE_BYTES: usize = 512;

/// The result of loading a key from the origin.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Loaded<'a> {
    /// The key's value. It is copied into the entry, so the buffer is not retained.
    Value(&'a [u8]),
    /// The origin has no such key.
    Absent,
    /// The load failed.
    Failed(LoadError),
}

/// Whether an unreachable primary affected a load. An outcome may be stored only with [`Fallback::None`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fallback {
    /// The load was unaffected, or the group has no fallback.
    None,
    /// A replica was read regardless of fences, so the row can predate an acknowledged invalidation.
    Replica,
    /// The load failed: this node has never reached the primary, so it cannot verify a replica, or it reaches
    /// a different database from the cluster's. Another node may succeed.
    Unverified,
}

/// A load failure, shared by all waiters.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct LoadError {
    /// The category, which determines whether a retry can help.
    pub kind: LoadErrorKind,
    /// A human-readable message of at most `MAX_MESSAGE_BYTES`.
    pub message: String,
}

impl LoadError {
    /// Creates an error, truncating the message to `MAX_MESSAGE_BYTES` at a character boundary.
    #[must_use]
    pub fn new(kind: LoadErrorKind, message: impl Into<String>) -> Self {
        let mut message = message.into();
        message.truncate(message.floor_char_boundary(MAX_MESSAGE_BYTES));
        Self { kind, message }
    }
}

/// The category of a load failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum LoadErrorKind {
    /// The origin cannot be reached or refuses to serve.
    Unavailable,
    /// The origin query timed out.
    Timeout,
    /// The origin rejected the group's statement.
    BadStatement,
    /// The origin returned a result that is not a valid value.
    BadValue,
    /// The value exceeds the group's size limit.
    TooLarge,
    /// The key is invalid for this group.
    BadKey,
    /// This node had no capacity to query the origin.
    Overloaded,
    /// The load was abandoned: a bug, or a shutdown.
    Internal,
}

impl LoadErrorKind {
    /// Whether the failure is cached for `error_ttl`, to protect the origin from a retry storm.
    ///
    /// Only origin failures are cached. Caching `Overloaded` would prolong a brief condition. `BadKey` is detected
    /// without a query, and caching it would let clients pollute the cache. `Internal` is unrelated to the origin.
    #[must_use]
    pub(crate) fn is_remembered(self) -> bool {
        match self {
            Self::Unavailable
            | Self::Timeout
            | Self::BadStatement
            | Self::BadValue
            | Self::TooLarge => true,
            Self::BadKey | Self::Overloaded | Self::Internal => false,
        }
    }
}
