//! Invalidation from the WAL: the reader, its spare, and the link between the reader and every node.

mod check;
mod context;
mod hub;
mod lag;
mod learners;
pub(in crate::node) mod link;
mod metrics;
mod obsolete;
mod reader;
pub(in crate::node) mod roles;
mod service;
mod spare;
mod status;
mod subscriber;
mod unwritable;
mod usage;
mod versions;

pub(in crate::node) use self::hub::Hub;
pub(in crate::node) use self::service::Service;
