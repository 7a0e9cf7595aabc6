//! The syntax of values, such as durations and sizes, and generic validation rules. Pure.

pub(super) mod rule;
pub(super) mod units;
pub(super) mod value;
