//! Checks groups against the catalog and query plans.

mod batch_dependence;
pub(crate) mod columns;
mod explain;
mod expression;
#[cfg(any(test, feature = "testing"))]
pub(crate) mod fuzz;
pub(crate) mod hidden_rows;
mod indexes;
pub(crate) mod inspect;
pub(crate) mod lock_handlers;
mod plan_tree;
pub(crate) mod query_check;
mod scans;
mod spellings;
pub(crate) mod sql_text;
mod tables;
