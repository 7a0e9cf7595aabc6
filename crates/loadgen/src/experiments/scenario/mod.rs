//! Scenario files: the load, the actions and the hypotheses of an experiment. Pure.

pub mod action;
mod durations;
pub(crate) mod measure;
mod parts;
mod ranges;
pub(crate) mod run_measure;
pub mod spec;

pub(crate) use self::parts::HypothesisKind;
pub(crate) use self::parts::{Keys, Stage, Wave, Workload};
