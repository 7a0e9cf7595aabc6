//! The size limit for values read from an origin. Pure.

use crate::cache::{LoadError, LoadErrorKind};
use crate::topology::model::group::{GroupDefinition, OnOversize};

/// The largest value that is read for a group.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ValueLimit {
    pub(crate) bytes: u64,
    /// The setting behind the limit, for error messages.
    source: &'static str,
}

impl ValueLimit {
    /// The limit of a group on a node that can send values of up to `transport_bytes`.
    pub(crate) fn for_group(definition: &GroupDefinition, transport_bytes: u64) -> Self {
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
    pub(crate) fn check(self, size: u64) -> Result<(), LoadError> {
        let Self { bytes, source } = self;
        if size <= bytes {
            return Ok(());
        }
        let message = format!("the value is {size} bytes; {source} is {bytes}");
        Err(LoadError::new(LoadErrorKind::TooLarge, message))
    }
}
