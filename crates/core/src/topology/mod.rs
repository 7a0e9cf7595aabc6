//! Cluster topology: members, partition ownership, and immutable views of both.
//!
//! Pure: no I/O, clocks or tasks. The leader assigns partitions with [`place`], and every process looks up a key's
//! owner in a [`View`]. Both must give the same result on every platform and version, so they use only integer
//! arithmetic and are pinned by test vectors in `tests/data`.
//!
//! Raft replicates the [`State`]: every node applies the same [`Command`]s in the same order, and builds a view for
//! each epoch.
//!
//! Each module depends only on those listed before it:
//!
//! - `model`: members, groups, partitions, the Raft configuration, and their limits.
//! - `placement`: assignment of an owner and a standby to each partition.
//! - `commands`: the commands in the Raft log.
//! - `view`: the immutable snapshot for readers.
//! - `state`: the replicated state machine, its encoding and its snapshot file.
//! - `moves`: scheduling of partition moves and copies, and forecasts for membership changes.
//! - `connections`: allocation of origin connections to members.
//! - `lease`: ownership leases.
//! - `leader`: the leader state machine, which manages leases, moves, copies, members and voters.

pub mod model;

pub mod commands;
pub mod placement;

pub mod view;

pub mod state;

pub mod moves;

pub mod connections;

pub mod lease;

pub mod leader;

pub mod losses;

#[cfg(any(test, feature = "testing"))]
#[cfg_attr(not(test), expect(dead_code, reason = "the fuzzer needs only some"))]
#[expect(clippy::unwrap_used, reason = "test code")]
pub mod fixtures;

#[cfg(any(test, feature = "testing"))]
pub use commands::SharedSettings;
pub use commands::refusal::Refusal;
pub use commands::{COMMAND_VERSION, Command, Joiner};
pub use gcache_types::keys::KeyType;
pub use model::group::CacheGroup;
pub use model::member::{Member, MemberStatus, Zone};
pub(crate) use model::partitions::Assignment;
pub use model::partitions::moves;
pub use placement::place;
#[cfg(any(test, feature = "testing"))]
pub use state::BootstrapParams;
pub use state::State;
pub use state::codec::DecodeError;
pub use view::{Role, View};
