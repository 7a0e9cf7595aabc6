//! Decides which changed rows can affect a statement's result. Pure.
//!
//! `derive` finds a statement's dependencies, `sharing` limits their number, and `roster` admits them. After an
//! invalidation, `revalidation` decides whether to try a `key_plan` or a `row_filter` instead of a load.

pub mod derive;
pub mod key_plan;
mod outer_joins;
pub mod revalidation;
pub mod roster;
pub mod row_filter;
pub mod sharing;
pub mod syntax;
