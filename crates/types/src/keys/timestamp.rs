//! The canonical spelling of `timestamp` and `timestamptz` keys: that of PostgreSQL's JSON output in UTC. Pure.

use std::str::FromStr;

use time::{Date, Duration, Month, PrimitiveDateTime, Time};

/// PostgreSQL's first day, 24 November 4714 BC. Years are astronomical: 0 is 1 BC.
const FIRST_DAY: (i32, u8, u8) = (-4713, 11, 24);

/// PostgreSQL's last year.
const LAST_YEAR: i32 = 294_276;

/// The Gregorian calendar repeats after this many years, which maps PostgreSQL's years into the range of [`Date`].
pub(super) const CYCLE_YEARS: i32 = 400;

/// Returns the canonical spelling of an ISO 8601 or SQL timestamp, converted to UTC if `has_zone`.
///
/// `None` if it is malformed, out of range, finer than a microsecond, or has an offset that the type cannot represent.
pub(super) fn canonical(text: &str, has_zone: bool) -> Option<String> {
    let lower = text.to_ascii_lowercase();
    if matches!(&*lower, "infinity" | "-infinity") {
        return Some(lower);
    }
    let (text, is_bc) = match lower.strip_suffix(" bc") {
        Some(text) => (text, true),
        None => (&*lower, false),
    };
    let text = text.trim_end_matches(" utc").trim_end_matches('z');
    let (day, time) = text.split_once(['t', ' ']).unwrap_or((text, "00:00"));
    let (time, offset) = time.split_at(time.find(['+', '-']).unwrap_or(time.len()));
    let offset = parse_offset(offset).filter(|offset| has_zone || offset.is_zero())?;

    let (year, rest) = day.split_once('-')?;
    let (month, day) = rest.split_once('-')?;
    let year = number::<i32>(year, 4, 6).filter(|year| *year > 0)?;
    let year = if is_bc { 1 - year } else { year };
    let in_cycle = year.rem_euclid(CYCLE_YEARS);
    let month = Month::try_from(number::<u8>(month, 1, 2)?).ok()?;
    let date = Date::from_calendar_date(in_cycle, month, number(day, 1, 2)?).ok()?;
    let utc = PrimitiveDateTime::new(date, parse_time(time.trim_end())?).checked_sub(offset)?;
    format_timestamp(utc.year() + year - in_cycle, utc, has_zone)
}

/// Formats `timestamp` with its year replaced by `year`. Returns `None` if the result is outside PostgreSQL's range.
fn format_timestamp(year: i32, timestamp: PrimitiveDateTime, has_zone: bool) -> Option<String> {
    let (month, day) = (u8::from(timestamp.month()), timestamp.day());
    if (year, month, day) < FIRST_DAY || year > LAST_YEAR {
        return None;
    }
    let (year, era) = if year > 0 {
        (year, "")
    } else {
        (1 - year, " BC")
    };
    let (hour, minute, second, micros) = timestamp.as_hms_micro();
    let fraction = format!(".{micros:06}");
    let fraction = fraction.trim_end_matches('0').trim_end_matches('.');
    let zone = if has_zone { "+00:00" } else { "" };
    Some(format!(
        "{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}{fraction}{zone}{era}"
    ))
}

/// Parses `HH:MM[:SS[.FRACTION]]`.
fn parse_time(text: &str) -> Option<Time> {
    let (hour, rest) = text.split_once(':')?;
    let (minute, rest) = rest.split_once(':').unwrap_or((rest, "00"));
    let (second, fraction) = rest.split_once('.').unwrap_or((rest, ""));
    let micros = format!("{:0<6}", fraction.trim_end_matches('0'));
    let (hour, minute) = (number(hour, 1, 2)?, number(minute, 2, 2)?);
    Time::from_hms_micro(hour, minute, number(second, 2, 2)?, number(&micros, 6, 6)?).ok()
}

/// Parses `±HH`, `±HHMM` or `±HH:MM`. An empty text is UTC.
fn parse_offset(text: &str) -> Option<Duration> {
    if text.is_empty() {
        return Some(Duration::ZERO);
    }
    let (hours, minutes) = text.get(1..)?.split_at_checked(2)?;
    let minutes = match minutes {
        "" => 0,
        minutes => number::<i64>(minutes.strip_prefix(':').unwrap_or(minutes), 2, 2)?,
    };
    let offset = Duration::minutes(number::<i64>(hours, 2, 2)? * 60 + minutes);
    Some(if text.starts_with('-') {
        -offset
    } else {
        offset
    })
}

/// Parses a number of `min_digits` to `max_digits` digits.
pub(super) fn number<T: FromStr>(text: &str, min_digits: usize, max_digits: usize) -> Option<T> {
    let is_number = (min_digits..=max_digits).contains(&text.len())
        && text.bytes().all(|byte| byte.is_ascii_digit());
    text.parse().ok().filter(|_| is_number)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_instant_has_one_spelling() {
        for (text, expected) in [
            ("2024-03-05T10:00:00.000Z", "2024-03-05T10:00:00+00:00"),
            ("2024-03-05 10:00:00.50+00", "2024-03-05T10:00:00.5+00:00"),
            ("2024-03-01T01:00+05:30", "2024-02-29T19:30:00+00:00"),
            ("1999-12-31 23:00:00 -0100", "2000-01-01T00:00:00+00:00"),
            ("0001-01-01T00:00:00+01", "0001-12-31T23:00:00+00:00 BC"),
            ("4714-11-24 BC", "4714-11-24T00:00:00+00:00 BC"),
            ("294276-12-31", "294276-12-31T00:00:00+00:00"),
            ("-Infinity", "-infinity"),
        ] {
            assert_eq!(canonical(text, true).as_deref(), Some(expected), "{text}");
            assert_eq!(canonical(expected, true).as_deref(), Some(expected));
        }
        let local = canonical("2024-03-05 10:00:00.000001Z", false);
        assert_eq!(local.as_deref(), Some("2024-03-05T10:00:00.000001"));
    }

    #[test]
    fn a_value_that_postgresql_would_round_or_reject_has_no_spelling() {
        for text in [
            "2024-03-05T10:00:00.0000001",
            "2024-03-05T24:00:00",
            "2024-03-05T23:59:60",
            "2024-03-05T10:00:00+02:00",
            "1900-02-29",
            "0000-01-01",
            "4714-11-23 BC",
            "294277-01-01",
            "now",
            "2024-03-05T10:00+é",
        ] {
            assert_eq!(canonical(text, false), None, "{text}");
        }
    }
}
