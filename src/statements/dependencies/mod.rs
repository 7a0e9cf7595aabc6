//! Decides which changed rows can affect a statement's result. Pure.
//!
//! `derive` finds a statement's dependencies, `sharing` limits their number, and `roster` admits them. After an
//! invalidation, `revalidation` decides whether to try a `key_plan` or a `row_filter` instead of a load.

pub(crate) mod derive;
pub(crate) mod key_plan;
mod outer_joins;
pub(crate) mod revalidation;
pub mod roster;
pub(crate) mod row_filter;
pub(crate) mod sharing;
pub(crate) mod syntax;
