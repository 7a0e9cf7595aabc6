//! Scenario files: the load, the actions and the hypotheses of an experiment. Pure.
//!
//! The runner uses the crate-private `Spec`, `Operation` and `Metric`, and new keys, actions and measures go there. The
//! public types are a subset that is fixed for compatibility.

pub mod action;
mod durations;
pub(crate) mod measure;
pub(crate) mod operation;
mod parts;
mod ranges;
pub(crate) mod run_measure;
pub(crate) mod spec;

pub(crate) use self::parts::HypothesisKind;
pub use self::parts::{Keys, Price, Stage, Wave, Workload};
pub use crate::compat::scenario::{Hypothesis, Load, Phase, Scenario};

// Released names.
pub use self::parts::HypothesisKind as Whose;
