//! Forwards one connection's messages, and keeps their replies in order. Pure.

pub(crate) mod relay;
pub(crate) mod tracker;
