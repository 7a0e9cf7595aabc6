//! Raft consensus, which replicates only the cluster topology.
//!
//! ```text
//! thread    owns the driver: ticks, inbox, watchdog
//! driver    events → effects, and Ready processing; see its README.md
//!   filter    validation of inbound messages
//!   log       Raft log, in memory and written through to disk
//! disk      rows in atomic batches: RocksDB or a simulated disk
//! transport gRPC streams between nodes
//! node_directories
//!           garbage collection of the directories of removed members
//! recovery  offline recovery after quorum loss
//! ```
//!
//! The types of raft-rs and of its older protobuf version are confined to this crate.

#![cfg_attr(not(test), warn(clippy::too_many_lines))]

pub mod directory;
pub mod disk;
pub mod driver;
pub mod envelope;
pub mod event;
pub mod filter;
pub mod latch;
pub mod log;
pub mod node_directories;
pub mod recovery;
pub mod rocks;
pub mod standalone;
pub mod thread;
pub mod transport;

#[cfg(any(test, feature = "testing"))]
pub mod fuzz;
mod logging;
mod quorum;
mod snapshot;
