//! Statement groups, which cache the results of an application's own `SELECT` statements. Pure.
//!
//! The change reader derives each statement's dependencies (`derive`), and replicates them as a `Derivation`. It
//! admits and withdraws each statement on its own (`roster`, `admission`), and adds those that clients repeat
//! (`learning`).
//!
//! A frontend turns a name (`request`) or SQL text (`shape`, `matching`) into a request, reads the versions of its
//! dependencies, and then the result under their digest (`keys`, `versions`). docs/internals/change-stream.md has the
//! argument.

pub mod admission;
pub(crate) mod arguments;
pub(crate) mod comparison;
mod derivation;
pub(crate) mod derive;
#[cfg(any(test, feature = "fuzz"))]
pub(crate) mod fuzz;
pub(crate) mod key_plan;
pub(crate) mod keys;
pub mod learning;
mod list;
mod long_requests;
mod matching;
mod outer_joins;
pub(crate) mod recipe;
pub(crate) mod request;
pub(crate) mod revalidation;
pub mod roster;
pub(crate) mod row_filter;
pub(crate) mod rows;
pub(crate) mod secrets;
pub(crate) mod shape;
pub(crate) mod sharing;
pub(crate) mod syntax;
pub(crate) mod usage;
pub mod versions;

pub(crate) use self::derivation::{
    Binding, Dependency, Derivation, Derived, MAX_REASON_BYTES, ParameterType, SESSION_SETTINGS,
    TEXT_LISTS_VERSION, ValueType,
};
pub(crate) use self::list::{
    ADMISSION_VERSION, ARGUMENTS_VERSION, MAX_PARAMETERS, MAX_STATEMENTS, STATEMENTS_VERSION,
    Statements, parameter_count,
};
pub(crate) use self::matching::TextRead;
