//! Runs repeated plain reads as prepared statements, with the replies of their original form. Pure.
//!
//! docs/internals/preparation.md has the argument for why those replies are the same.

mod admission;
mod analysis;
mod choice;
mod execution;
mod failure;
mod ledger;
mod machine;
mod reason;
pub(crate) mod report;
mod rewrite;
mod scope;
pub(crate) mod shapes;
mod text;

#[cfg(any(test, feature = "testing"))]
pub(crate) use self::analysis::check_text;
pub(crate) use self::machine::{Event, Preparer, Step};
pub(crate) use self::text::may_be_read;
