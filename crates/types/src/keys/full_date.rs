//! `date` keys over PostgreSQL's whole range, spelled as in its ISO output. Pure.

use time::{Date, Month};

use super::timestamp::{CYCLE_YEARS, number};

/// The number of days in [`CYCLE_YEARS`].
const CYCLE_DAYS: i64 = 146_097;

/// The Julian days from 24 November 4714 BC to 31 December 5874897.
const JULIAN_DAYS: std::ops::Range<i64> = 0..2_147_483_494;

/// The Julian day of 1 January 2000.
const POSTGRES_EPOCH: i64 = 2_451_545;

/// Returns PostgreSQL's binary representation of a date: the days since 2000, or a limit of `i32` for an infinity.
/// `None` unless `text` is the canonical spelling of a date.
pub fn day_number(text: &str) -> Option<i32> {
    match text {
        "infinity" => return Some(i32::MAX),
        "-infinity" => return Some(i32::MIN),
        _ => {}
    }
    let before_christ = text.strip_suffix(" BC");
    let (year, rest) = before_christ.unwrap_or(text).split_once('-')?;
    let (month, day) = rest.split_once('-')?;
    let max_digits = if year.starts_with('0') { 4 } else { 7 };
    let year = number::<i32>(year, 4, max_digits).filter(|year| *year > 0)?;
    let year = before_christ.map_or(year, |_| 1 - year);
    let month = Month::try_from(number::<u8>(month, 2, 2)?).ok()?;
    let in_cycle =
        Date::from_calendar_date(year.rem_euclid(CYCLE_YEARS), month, number(day, 2, 2)?);
    let cycles = i64::from(year.div_euclid(CYCLE_YEARS));
    let julian = i64::from(in_cycle.ok()?.to_julian_day()) + cycles * CYCLE_DAYS;
    let days = i32::try_from(julian - POSTGRES_EPOCH).ok();
    days.filter(|_| JULIAN_DAYS.contains(&julian))
}

/// Returns the canonical spelling of a date that differs from it at most in letter case.
pub(super) fn canonical(text: &str) -> Option<String> {
    let cases = [text.to_ascii_lowercase(), text.to_ascii_uppercase()];
    cases.into_iter().find(|text| day_number(text).is_some())
}
