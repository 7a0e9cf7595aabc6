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

pub(crate) use self::admission::{CATCH_UP, is_plain_type, literal};
#[cfg(any(test, feature = "testing"))]
pub(crate) use self::analysis::check_text;
pub(crate) use self::failure::{Failure, write_as_read, write_cancellation};
pub(crate) use self::machine::{Event, Preparer, Step};
pub(crate) use self::scope::Scope;
pub(crate) use self::text::{Text, has_clock_word, may_be_read};
