//! Released paths of `overload` modules that have been renamed.

/// The released path of `overload::permits`.
pub mod shares {
    pub use crate::overload::permits::{Full, Gate, Permit as Place, PermitLimits as Bounds};
}
