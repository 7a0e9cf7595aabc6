//! The cache and the protocols of a cluster. Pure: input, time and randomness are arguments, so the simulator runs this
//! code unchanged.

#![cfg_attr(not(test), warn(clippy::too_many_lines))]

pub mod cache;
pub mod changes;
pub mod membership;
pub mod near_cache;
pub mod ownership;
pub mod resp_reply;
pub mod topology;
