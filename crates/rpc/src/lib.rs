//! gRPC (port 8001 by default): generated code, pipelines, clients, the server, and the mapping of errors to statuses.

#![cfg_attr(not(test), warn(clippy::too_many_lines))]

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
    pub(crate) const DESCRIPTORS: &[u8] = tonic::include_file_descriptor_set!("descriptors");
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

pub mod changes;
pub(crate) mod codec;
mod connect;
pub mod control;
pub mod explain;
#[cfg(any(test, feature = "testing"))]
pub mod fuzz;
pub mod headers;
pub mod near_cache;
pub mod pipeline;
pub mod server;
pub mod status;
pub mod transfer;
pub mod wire;
