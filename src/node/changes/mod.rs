//! Invalidation from the WAL: the reader, its spare, and the link between the reader and every node.

mod hub;
mod status;
mod tracker;

pub(in crate::node) use self::hub::Hub;
pub(in crate::node) use self::tracker::ChangeTracker;
