//! Checks the ranges of the numbers in a scenario file. Pure.

use std::fmt::Display;
use std::ops::RangeInclusive;

use super::spec::{Price, Stage, Wave, Workload};
use crate::plan::{MAX_KEYS, MAX_RATE_PER_SECOND};

/// The maximum duration: one day, as for `--duration`.
const MAX_SECONDS: u64 = 24 * 60 * 60;

/// The limit on a wave's callers and on its rounds.
const MAX_COUNT: u64 = 1_000_000;

/// The largest Zipf exponent, as for `--distribution`.
const MAX_SKEW: f64 = 10.0;

fn check_range<T: PartialOrd + Display>(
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

fn check_positive(key: &str, value: f64) -> Result<(), String> {
    if value.is_finite() && value > 0.0 {
        return Ok(());
    }
    Err(format!("{key} is {value}; expected a number above 0"))
}

pub(super) fn check_seconds(key: &str, value: u64) -> Result<(), String> {
    check_range(key, &value, &(0..=MAX_SECONDS))
}

pub(super) fn check_load(rate: f64, keys: u64) -> Result<(), String> {
    check_positive("rate", rate)?;
    if rate > MAX_RATE_PER_SECOND {
        return Err(format!(
            "rate is {rate}; expected at most {MAX_RATE_PER_SECOND}"
        ));
    }
    check_range("keys", &keys, &(1..=MAX_KEYS))
}

pub(super) fn check_wave(wave: &Wave) -> Result<(), String> {
    check_range("callers", &(wave.callers as u64), &(1..=MAX_COUNT))?;
    check_range("keys", &wave.keys, &(1..=MAX_KEYS))?;
    check_range("after_ms", &wave.after_ms, &(0..=MAX_SECONDS * 1000))?;
    check_range("times", &wave.times, &(0..=MAX_COUNT))?;
    check_range(
        "quick_times",
        &wave.quick_times.unwrap_or(0),
        &(0..=MAX_COUNT),
    )
}

pub(super) fn check_workload(workload: &Workload) -> Result<(), String> {
    check_load(workload.rate, workload.keys)?;
    check_range("skew", &workload.skew, &(0.0..=MAX_SKEW))?;
    check_range("seconds", &workload.seconds, &(1..=MAX_SECONDS))
}

pub(super) fn check_stage(stage: &Stage) -> Result<(), String> {
    check_positive("power", stage.power)
}

pub(super) fn check_price(price: &Price) -> Result<(), String> {
    check_positive("rate", price.rate)?;
    check_positive("cores", price.cores)?;
    check_positive("gib", price.gib)
}
