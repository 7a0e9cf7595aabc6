//! Frames and forwards one connection's messages, and keeps their replies in order. Pure.

pub(crate) mod relay;
mod tracker;
