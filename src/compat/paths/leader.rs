//! Released paths of `topology::leader` modules that have been renamed.

/// The released path of `topology::leader::interface`.
pub mod event {
    pub use crate::topology::leader::interface::{
        Caller, CheckPurpose as About, Effect, Event, EventContext as Around,
        LeadershipCheck as Question, Outcome, RaftStatus as Standing, Removal,
        RenewalResponse as Answer, Report, Settled,
    };
}

/// The released path of `topology::leader::injected_bug`.
pub mod mistake {
    pub use crate::topology::leader::injected_bug::InjectedBug as Mistake;
}

/// The released path of `topology::leader::autopilot`.
pub mod decide {
    pub use crate::topology::leader::autopilot::{Decision as Next, Step, decide};
}
