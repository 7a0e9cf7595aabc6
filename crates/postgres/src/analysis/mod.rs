//! Catalog analysis: builds and checks the statements of groups, on a connection that the caller provides.
//!
//! `plan` builds a group's load statement, and `validate` checks it.

pub(crate) mod describe;
pub(crate) mod key_column;
pub(crate) mod keys;
pub(crate) mod plan;
mod table;
pub(crate) mod validate;
