//! Invalidation from the WAL: the reader, its spare, and the link between the reader and every node.

mod check;
mod context;
mod hub;
mod lag;
mod learners;
pub(crate) mod link;
mod metrics;
mod obsolete;
mod reader;
pub(crate) mod roles;
mod service;
mod spare;
mod status;
mod subscriber;
mod unwritable;
mod usage;
mod versions;

pub(crate) use self::hub::Hub;
pub(crate) use self::service::Service;
