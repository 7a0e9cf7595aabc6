//! Checks groups against the catalog and query plans.

mod batch_dependence;
pub(super) mod columns;
mod explain;
mod expression;
#[cfg(any(test, feature = "fuzz"))]
pub(in crate::origin::postgres) mod fuzz;
pub(super) mod hidden_rows;
mod indexes;
pub(in crate::origin::postgres) mod inspect;
pub(super) mod lock_handlers;
mod plan_tree;
pub(super) mod query_check;
mod scans;
mod spellings;
pub(super) mod sql_text;
mod tables;
