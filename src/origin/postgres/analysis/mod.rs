//! Catalog analysis: builds and checks the statements of groups, on a connection that the caller provides.
//!
//! `plan` builds a group's load statement, `validate` checks it, and `follow` determines the tables and the database
//! setup that a followed group depends on.

pub(super) mod describe;
pub(crate) mod follow;
pub(super) mod key_column;
pub(super) mod keys;
pub(super) mod plan;
mod table;
pub(super) mod validate;
