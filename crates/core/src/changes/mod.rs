//! Invalidation from PostgreSQL's WAL: the protocol, as decisions without effects. Pure.
//!
//! `node/changes` performs the I/O, and the simulator in `tests/sim/changes` runs the same code.
//! `docs/internals/change-stream.md` explains why the protocol is correct.

mod barrier;
mod coverage;
pub mod distrust;
pub mod entry_plan;
mod event;
pub mod feed;
#[cfg(any(test, feature = "testing"))]
pub mod fuzz;
pub mod pgoutput;
mod position;
mod read_plan;
pub mod reader;
pub mod row_log;
pub mod rules;
mod snapshot;
pub mod tags;
pub mod takeover;

pub use self::barrier::{Barrier, GroupStart, PartitionSet};
pub use self::coverage::BarrierOutcome;
pub use self::coverage::{Applied, Coverage, KeyScope};
pub use self::event::{Event, Work};
pub use self::position::{After, Lsn, Position, PositionError};
pub(crate) use self::read_plan::Read;
pub use self::read_plan::ReadPlan;
pub use self::snapshot::Snapshot;
