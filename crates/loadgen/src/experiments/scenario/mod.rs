//! Scenario files: the load, the actions and the hypotheses of an experiment. Pure.

pub(crate) use self::spec::{HypothesisKind, Keys, Stage, Wave, Workload};

pub mod action;
mod durations;
pub(crate) mod measure;
mod ranges;
pub mod spec;
