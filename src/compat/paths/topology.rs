//! Former paths of modules that have moved, kept for programs written against a1f2860.

pub use crate::topology::commands::refusal;
pub use crate::topology::model::{member, partitions, quorum, rules};
pub use crate::topology::moves::{copies, forecast};
pub use crate::topology::placement::rendezvous;
pub use crate::topology::state::{recover, snapshot_file as saved};
pub use crate::topology::view::fixed;

/// The former path of [`crate::topology::commands`].
#[deprecated(note = "use `topology::commands`")]
pub mod command {
    pub use crate::topology::commands::*;
    pub use crate::topology::state::codec::DecodeError;
}

/// The former path of [`crate::topology::model::group`].
#[deprecated(note = "use `topology::model::group`")]
pub mod group {
    pub use crate::keys::{InvalidKey as NotAKey, KeyType};
    pub use crate::topology::model::group::*;
}
