//! The proxy's RESP client for gcache.

pub(crate) mod commands;
pub(crate) mod flights;
pub(crate) mod pool;
