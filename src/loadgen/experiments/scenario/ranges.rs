//! Checks the ranges of the numbers in a scenario file. Pure.

use std::fmt::Display;
use std::ops::RangeInclusive;

use super::parts::{Price, Stage, Wave, Workload};
use crate::loadgen::plan::{MAX_KEYS, MAX_RATE_PER_SECOND};

/// The maximum duration: one day, as for `--duration`.
const MAX_SECONDS: u64 = 24 * 60 * 60;

/// The limit on a wave's callers and on its rounds.
const MAX_COUNT: u64 = 1_000_000;

/// The largest Zipf exponent, as for `--distribution`.
const MAX_SKEW: f64 = 10.0;

fn within<T: PartialOrd + Display>(
    key: &str,
    value: &T,
    range: &RangeInclusive<T>,
) -> Result<(), String> {
    if range.contains(value) {
        return Ok(());
    }
    Err(format!(
        "{key} is {value}; expected {} to {}",
        range.start(),
        range.end()
    ))
}

fn positive(key: &str, value: f64) -> Result<(), String> {
    if value.is_finite() && value > 0.0 {
        return Ok(());
    }
    Err(format!("{key} is {value}; expected a number above 0"))
}

pub(super) fn seconds(key: &str, value: u64) -> Result<(), String> {
    within(key, &value, &(0..=MAX_SECONDS))
}

pub(super) fn load(rate: f64, keys: u64) -> Result<(), String> {
    positive("rate", rate)?;
    if rate > MAX_RATE_PER_SECOND {
        return Err(format!(
            "rate is {rate}; expected at most {MAX_RATE_PER_SECOND}"
        ));
    }
    within("keys", &keys, &(1..=MAX_KEYS))
}

pub(super) fn wave(wave: &Wave) -> Result<(), String> {
    within("callers", &(wave.callers as u64), &(1..=MAX_COUNT))?;
    within("keys", &wave.keys, &(1..=MAX_KEYS))?;
    within("after_ms", &wave.after_ms, &(0..=MAX_SECONDS * 1000))?;
    within("times", &wave.times, &(0..=MAX_COUNT))?;
    within(
        "quick_times",
        &wave.quick_times.unwrap_or(0),
        &(0..=MAX_COUNT),
    )
}

pub(super) fn workload(workload: &Workload) -> Result<(), String> {
    load(workload.rate, workload.keys)?;
    within("skew", &workload.skew, &(0.0..=MAX_SKEW))?;
    within("seconds", &workload.seconds, &(1..=MAX_SECONDS))
}

pub(super) fn stage(stage: &Stage) -> Result<(), String> {
    positive("power", stage.power)
}

pub(super) fn price(price: &Price) -> Result<(), String> {
    positive("rate", price.rate)?;
    positive("cores", price.cores)?;
    positive("gib", price.gib)
}
