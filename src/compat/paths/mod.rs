//! Released names and paths of items that have been renamed or moved.

pub(crate) mod cache;
pub(crate) mod experiments;
pub(crate) mod leader;
pub(crate) mod membership;
pub(crate) mod model;
pub(crate) mod overload;
pub(crate) mod ownership;
pub(crate) mod raft;
pub(crate) mod rpc;
pub(crate) mod topology;
