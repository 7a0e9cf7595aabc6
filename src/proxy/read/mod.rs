//! Decides how a read is answered. Pure.

pub(crate) mod ddl;
pub(crate) mod machine;
mod result;
pub(crate) mod verify;
