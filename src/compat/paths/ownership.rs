//! Released paths of `ownership` modules that have been renamed.

/// The released path of `ownership::read_action`.
pub mod answer {
    pub use crate::ownership::read_action::{Detail, ReadAction as Answer, answer, may_answer};
}

/// The released path of `ownership::loan_cache`.
pub mod borrowed {
    pub use crate::ownership::loan_cache::{
        GrantedLoan as Lent, Key, LoanBudget as Room, LoanCache as Borrowed, LoanLookup as Look,
        LoanRequest as Question, Recalls,
    };
}

/// The released path of `ownership::authority`.
pub mod duty {
    pub use crate::ownership::authority::{Authority as Duty, LeaseState};
}

/// The released path of `ownership::replica_fences`.
pub mod fences {
    pub use crate::ownership::replica_fences::{
        FENCED_KEYS_MAX, Fences, LoadKey as Loaded, Position, ServerRequirement as Need,
    };
}
