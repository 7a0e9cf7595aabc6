//! Released paths of `ownership` modules that have been renamed.

/// The released path of `ownership::read_action`.
pub mod answer {
    pub use crate::ownership::read_action::{Answer, Detail, answer, may_answer};
}

/// The released path of `ownership::loan_cache`.
pub mod borrowed {
    pub use crate::ownership::loan_cache::{Borrowed, Key, Lent, Look, Question, Recalls, Room};
}

/// The released path of `ownership::authority`.
pub mod duty {
    pub use crate::ownership::authority::{Duty, LeaseState};
}

/// The released path of `ownership::replica_fences`.
pub mod fences {
    pub use crate::ownership::replica_fences::{FENCED_KEYS_MAX, Fences, Loaded, Need, Position};
}
