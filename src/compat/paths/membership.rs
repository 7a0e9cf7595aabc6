//! Released paths of `membership` modules that have been renamed.

/// The released path of `membership::announce`.
pub mod announcing {
    pub use crate::membership::announce::{Announcing, FATE_EVERY_MS, Next};
}

/// The released path of `membership::directory_gc`.
pub mod collecting {
    pub use crate::membership::directory_gc::{
        CHECKED_AT_ONCE, KEPT_DIRECTORIES, KEPT_FOR, Lying, Step, is_removed, look,
    };
}

/// The released path of `membership::termination`.
pub mod ending {
    pub use crate::membership::termination::{
        After, Ended, LOOK_EVERY_MS, Next, Outliving, REOPEN_AFTER_MS, after, is_relieved,
    };
}

/// The released path of `membership::join`.
pub mod joining {
    pub use crate::membership::join::{Beginning, begin, may_begin_in};
}

/// The released path of `membership::leave`.
pub mod leaving {
    pub use crate::membership::leave::{
        Leaving, Next, Obstacle, SAY_EVERY_MS, Seen, Stage, StopNext, Stopping,
    };
}

/// The released path of `membership::open_log`.
pub mod opening {
    pub use crate::membership::open_log::{Found, FoundLog, Opening, open};
}

/// The released path of `membership::rollback`.
pub mod promises {
    pub use crate::membership::rollback::{OwnLog, Promise, Promised, Staleness, Witness, stale};
}

/// The released path of `membership::seed_status`.
pub mod seen {
    pub use crate::membership::seed_status::{Leads, SeedStatus};
}

/// The released path of `membership::obsolete_log`.
pub mod superseded {
    pub use crate::membership::obsolete_log::{Fate, fate};
}
