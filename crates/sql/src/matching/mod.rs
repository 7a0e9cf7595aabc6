//! Finds the statement and the arguments that a client asks for. Pure.
//!
//! `list` holds a group's statements. `request` reads one by name, and `index` by the `shape` of its SQL.

pub mod functions;
pub(crate) mod index;
pub(crate) mod list;
pub mod recipe;
pub mod request;
pub mod shape;
