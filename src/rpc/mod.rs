//! gRPC (port 8001 by default): generated code, pipelines, clients, the server, and the mapping of errors to statuses.

#[expect(
    missing_docs,
    clippy::allow_attributes,
    clippy::allow_attributes_without_reason,
    clippy::too_many_lines,
    reason = "generated; the .proto file documents it"
)]
pub mod proto {
    //! Generated from `proto/cache.proto`.
    tonic::include_proto!("gcache.v1");

    /// The file descriptor set for server reflection.
    pub const DESCRIPTORS: &[u8] = tonic::include_file_descriptor_set!("descriptors");
}

#[expect(
    missing_docs,
    clippy::allow_attributes,
    clippy::allow_attributes_without_reason,
    clippy::too_many_lines,
    reason = "generated; the .proto file documents it"
)]
pub mod control_proto {
    //! Generated from `proto/control.proto`.
    tonic::include_proto!("gcache.control.v1");
}

pub(crate) mod admission;
pub(crate) mod after;
pub(crate) mod behind;
pub(crate) mod body;
pub(crate) mod bootstrap;
pub mod borrowing;
pub(crate) mod changes;
pub mod codec;
mod connect;
pub mod control;
mod counted;
pub mod crowded;
pub(crate) mod departures;
pub(crate) mod etag;
pub mod explain;
#[cfg(any(test, feature = "fuzz"))]
pub(crate) mod fuzz;
mod health;
pub(crate) mod inbox;
mod lane;
pub mod leader;
pub(crate) mod lease;
mod liveness;
pub mod meant;
pub(crate) mod near_cache;
pub mod outbox;
pub mod parts;
mod pending;
pub mod pipeline;
pub(crate) mod probe;
pub(crate) mod renewal;
pub(crate) mod replica_read;
pub(crate) mod seed_monitor;
pub mod server;
mod settings;
mod shown;
pub mod status;
mod stream;
pub mod transfer;
pub mod unsent;
pub(crate) mod verify;
pub(crate) mod watch;
pub mod wire;

// Re-exports that keep the paths of earlier releases working.
pub use self::transfer as hand_over;
pub use crate::overload::shares;
