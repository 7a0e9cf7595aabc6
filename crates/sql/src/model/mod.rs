//! The replicated data of a statement group, and the formats of its arguments, keys and cached values. Pure.

pub mod admission;
pub(crate) mod arguments;
pub mod comparison;
pub(crate) mod derivation;
pub mod keys;
pub(crate) mod long_requests;
pub mod rows;
pub mod versions;
