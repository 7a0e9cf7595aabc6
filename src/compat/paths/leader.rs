//! Released paths of `topology::leader` modules that have been renamed.

/// The released path of `topology::leader::interface`.
pub mod event {
    pub use crate::topology::leader::interface::{
        About, Answer, Around, Caller, Effect, Event, Outcome, Question, Removal, Report, Settled,
        Standing,
    };
}

/// The released path of `topology::leader::injected_bug`.
pub mod mistake {
    pub use crate::topology::leader::injected_bug::Mistake;
}

/// The released path of `topology::leader::autopilot`.
pub mod decide {
    pub use crate::topology::leader::autopilot::{Next, Step, decide};
}
