//! Statement groups, which cache the results of an application's own `SELECT` statements. Pure.
//!
//! Each directory imports only those before it:
//!
//! | Directory | Job |
//! |---|---|
//! | `model` | The replicated `Derivation`, and the formats of arguments, keys, versions and results |
//! | `matching` | Turns a name or SQL text into a request for one of a group's `Statements` |
//! | `dependencies` | Derives each statement's dependencies, admits and withdraws it, and revalidates its results |
//! | `learning` | Adds the statements that clients repeat |
//! | `usage` | Reports what an application's statements cost its database |
//!
//! A frontend reads the versions of a request's dependencies, and then the result under their digest.
//! docs/internals/change-stream.md has the argument.

#![cfg_attr(not(test), warn(clippy::too_many_lines))]

pub mod dependencies;
#[cfg(any(test, feature = "testing"))]
pub mod fuzz;
pub mod learning;
pub mod matching;
pub mod model;
pub mod usage;

pub use self::matching::index::TextRead;
pub use self::matching::list::{
    Learning, MAX_PARAMETERS, MAX_STATEMENTS, Statements, parameter_count,
};
pub use self::model::derivation::{
    Binding, Dependency, Derivation, Derived, MAX_REASON_BYTES, ParameterType, SESSION_SETTINGS,
    ValueType,
};
