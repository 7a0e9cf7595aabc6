//! The prepared statements of a server session. Pure.

pub(crate) mod reserved;
pub(crate) mod texts;
