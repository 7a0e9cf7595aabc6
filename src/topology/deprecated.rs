//! Former paths of modules that have moved, kept for programs written against a1f2860.

pub use super::commands::refusal;
pub use super::model::{member, partitions, quorum, rules};
pub use super::moves::{copies, forecast};
pub use super::placement::rendezvous;
pub use super::state::{recover, snapshot_file as saved};
pub use super::view::fixed;

/// The former path of [`crate::topology::commands`].
#[deprecated(note = "use `topology::commands`")]
pub mod command {
    pub use crate::topology::commands::*;
    pub use crate::topology::state::codec::DecodeError;
}

/// The former path of [`crate::topology::model::group`].
#[deprecated(note = "use `topology::model::group`")]
pub mod group {
    pub use crate::topology::model::group::*;
    pub use crate::topology::model::keys::{KeyType, NotAKey};
}
