//! Released paths of `membership` modules that have been renamed.

/// The released path of `membership::announce`.
pub mod announcing {
    pub use crate::membership::announce::{
        AnnounceStep as Next, Announcer as Announcing, FATE_EVERY_MS,
    };
}

/// The released path of `membership::directory_gc`.
pub mod collecting {
    pub use crate::membership::directory_gc::{
        CHECKED_AT_ONCE, KEPT_DIRECTORIES, KEPT_FOR, ScannedDirectory as Lying, Step, is_removed,
        look,
    };
}

/// The released path of `membership::termination`.
pub mod ending {
    pub use crate::membership::termination::{
        DegradedMode as Outliving, DegradedStep as Next, EndAction as After, EndReason as Ended,
        LOOK_EVERY_MS, REOPEN_AFTER_MS, after, is_relieved,
    };
}

/// The released path of `membership::join`.
pub mod joining {
    pub use crate::membership::join::{JoinStep as Beginning, begin, may_begin_in};
}

/// The released path of `membership::leave`.
pub mod leaving {
    pub use crate::membership::leave::{
        GracefulLeave as Leaving, LeaveInputs as Seen, LeaveStep as Next, Obstacle, SAY_EVERY_MS,
        ShutdownStep as StopNext, ShutdownTimer as Stopping, Stage,
    };
}

/// The released path of `membership::open_log`.
pub mod opening {
    pub use crate::membership::open_log::{
        IntactLog as FoundLog, OpenOutcome as Found, OpenStep as Opening, open,
    };
}

/// The released path of `membership::rollback`.
pub mod promises {
    pub use crate::membership::rollback::{
        AckedState as Promised, ImpliedState as Promise, LocalLog as OwnLog, Staleness, Witness,
        stale,
    };
}

/// The released path of `membership::seed_status`.
pub mod seen {
    pub use crate::membership::seed_status::{KnownLeader as Leads, SeedStatus};
}

/// The released path of `membership::obsolete_log`.
pub mod superseded {
    pub use crate::membership::obsolete_log::{ObsoleteReason as Fate, fate};
}
