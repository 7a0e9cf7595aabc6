//! The arguments and the per-key result of a load.

use std::time::Duration;

use bytes::Bytes;

use crate::cache::LoadError;
use crate::ownership::replica_fences::ServerRequirement;
use crate::topology::model::group::CacheGroup;

/// The result of loading one key: its value, `None` if the key does not exist, or an error.
pub type Row = Result<Option<Bytes>, LoadError>;

/// The arguments of `Backend::load_with_fallback`.
#[derive(Clone, Copy, Debug)]
pub struct FallbackRequest<'a> {
    pub(crate) group: &'a CacheGroup,
    pub(crate) keys: &'a [Bytes],
    /// The freshness requirement of each key, in the order of `keys`.
    pub(crate) needs: &'a [ServerRequirement],
    /// The timeout for a probe query, after which the primary is considered unreachable.
    pub(crate) max_silence: Duration,
}
