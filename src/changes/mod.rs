//! Invalidation from PostgreSQL's WAL: the protocol, as decisions without effects. Pure.
//!
//! `node/changes` carries the decisions out, and the simulator in `tests/sim/changes` runs the same code.
//! `docs/change-stream.md` has the argument. This module is public only for the simulator, and is not a stable API.

mod barrier;
mod event;
mod position;
mod snapshot;

pub use self::barrier::{Barrier, GroupStart, PartitionSet};
pub use self::event::{Event, Work};
pub use self::position::{After, Lsn, Position, PositionError};
pub use self::snapshot::Snapshot;
