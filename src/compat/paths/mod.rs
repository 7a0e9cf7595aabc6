//! Released names and paths of items that have been renamed or moved.

pub(crate) mod cache;
pub(crate) mod rpc;
pub(crate) mod topology;
