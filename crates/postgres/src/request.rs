//! The arguments, the size limit and the per-key result of a load. Pure.

use std::time::Duration;

use bytes::Bytes;

use gcache_core::cache::{Fallback, LoadError, LoadErrorKind};
use gcache_core::ownership::replica_fences::ServerRequirement;
use gcache_core::topology::model::group::{CacheGroup, GroupDefinition, OnOversize};

/// The result of loading one key: its value, `None` if the key does not exist, or an error.
pub type Row = Result<Option<Bytes>, LoadError>;

/// The arguments of `Loading::load_with_fallback`.
#[derive(Clone, Copy, Debug)]
pub struct FallbackRequest<'a> {
    /// The group whose query is run.
    pub group: &'a CacheGroup,
    /// The keys to load. Rows refer to them by index.
    pub keys: &'a [Bytes],
    /// The freshness requirement of each key, in the order of `keys`.
    pub needs: &'a [ServerRequirement],
    /// The timeout for a probe query, after which the primary is considered unreachable.
    pub max_silence: Duration,
}

/// A callback that receives each row as it arrives, with the index of its key in the request.
pub type RowCallback<'a> = dyn FnMut(usize, Row) + Send + 'a;

/// Like [`RowCallback`], but also receives whether an unreachable primary affected the row.
pub type MarkedRowCallback<'a> = dyn FnMut(usize, Row, Fallback) + Send + 'a;

/// The largest value that is read for a group.
#[derive(Clone, Copy, Debug)]
pub struct ValueLimit {
    /// The maximum size of one value, in bytes.
    pub bytes: u64,
    /// The setting behind the limit, for error messages.
    source: &'static str,
}

impl ValueLimit {
    /// The limit of a group on a node that can send values of up to `transport_bytes`.
    pub fn for_group(definition: &GroupDefinition, transport_bytes: u64) -> Self {
        let bytes = definition.max_value_bytes;
        if definition.on_oversize == OnOversize::Refuse && bytes <= transport_bytes {
            Self {
                bytes,
                source: "the group's max_value_bytes",
            }
        } else {
            Self {
                bytes: transport_bytes,
                source: "the limit set by pipeline.max_message",
            }
        }
    }

    /// Fails with [`LoadErrorKind::TooLarge`] if a value of `size` bytes exceeds the limit.
    pub fn check(self, size: u64) -> Result<(), LoadError> {
        let Self { bytes, source } = self;
        if size <= bytes {
            return Ok(());
        }
        let message = format!("the value is {size} bytes; {source} is {bytes}");
        Err(LoadError::new(LoadErrorKind::TooLarge, message))
    }
}
