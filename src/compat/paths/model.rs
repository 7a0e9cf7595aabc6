//! Released paths of `topology::model` modules that have been renamed or moved.

/// The released path of `topology::model::audit_log`.
pub mod audit {
    pub use crate::topology::model::audit_log::{
        AUDIT_VERSION, AuditRecord as Noted, KEPT_CHANGES, MAX_WHAT_BYTES, MAX_WHO_BYTES, shortened,
    };
}

/// The released path of `keys`.
pub mod keys {
    pub use crate::keys::{InvalidKey as NotAKey, KeyType, check_parts, date, joined, parts};
}
