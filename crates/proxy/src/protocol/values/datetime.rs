//! Converts dates and times of the years 1 to 9999 in the ISO style, and intervals in the `postgres` style. Pure.

use time::{Date, Month};

use crate::protocol::wire::Reader;

/// The Julian day of 2000-01-01, from which the binary formats count.
const EPOCH: i32 = 2_451_545;

const SECOND: i64 = 1_000_000;
const DAY: i64 = 86_400 * SECOND;

pub(super) fn date_text(days: i32) -> Option<String> {
    let date = Date::from_julian_day(days.checked_add(EPOCH)?).ok();
    let (year, month, day) = date.filter(|it| it.year() > 0)?.to_calendar_date();
    Some(format!("{year:04}-{:02}-{day:02}", u8::from(month)))
}

pub(super) fn time_text(micros: i64) -> Option<String> {
    let (seconds, fraction) = (micros / SECOND, micros % SECOND);
    let (hour, minute, second) = (seconds / 3600, seconds / 60 % 60, seconds % 60);
    ((0..=DAY).contains(&micros))
        .then(|| format!("{hour:02}:{minute:02}:{second:02}.{fraction:06}"))
}

pub(super) fn timestamp_text(micros: i64) -> Option<String> {
    let date = date_text(micros.div_euclid(DAY).try_into().ok()?)?;
    Some(format!("{date} {}", time_text(micros.rem_euclid(DAY))?))
}

/// Each part has a sign, so that the text means the same in every style.
pub(super) fn interval_text(value: &[u8]) -> Option<String> {
    let mut reader = Reader(value);
    let micros = i64::from_be_bytes(reader.array()?);
    let [days, months] = [reader.u32()?, reader.u32()?].map(u32::cast_signed);
    // PostgreSQL 17 gives the extremes to infinity.
    let is_finite = !matches!(months, i32::MIN | i32::MAX);
    let text = format!("{months:+} months {days:+} days {micros:+} microseconds");
    reader.finish(text).filter(|_| is_finite)
}

fn number<T: std::str::FromStr>(digits: &str) -> Option<T> {
    let is_plain = digits.bytes().all(|it| it.is_ascii_digit());
    digits.parse().ok().filter(|_| is_plain)
}

pub(super) fn days(text: &str) -> Option<i32> {
    match text {
        "infinity" => Some(i32::MAX),
        "-infinity" => Some(i32::MIN),
        _ => {
            let (year, rest) = text.split_once('-')?;
            let (month, day) = rest.split_once('-')?;
            let month = Month::try_from(number::<u8>(month)?).ok()?;
            let date = Date::from_calendar_date(number(year)?, month, number(day)?);
            Some(date.ok()?.to_julian_day() - EPOCH)
        }
    }
}

/// Parses `H[:MM[:SS[.F]]]`.
pub(super) fn time_micros(text: &str) -> Option<i64> {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, "0"));
    let scale = 10_i64.pow(6_usize.checked_sub(fraction.len())? as u32);
    let (mut micros, mut units) = (number::<i64>(fraction)? * scale, [3600, 60, 1].into_iter());
    for part in whole.split(':') {
        micros = micros.checked_add(number::<i64>(part)?.checked_mul(units.next()? * SECOND)?)?;
    }
    Some(micros)
}

fn signed_micros(text: &str) -> Option<i64> {
    match text.strip_prefix('-') {
        Some(unsigned) => time_micros(unsigned).map(|it| -it),
        None => time_micros(text.strip_prefix('+').unwrap_or(text)),
    }
}

/// Parses a timestamp, with or without an offset.
pub(super) fn timestamp_micros(text: &str) -> Option<i64> {
    match text {
        "infinity" => Some(i64::MAX),
        "-infinity" => Some(i64::MIN),
        _ => {
            let (date, rest) = text.split_once(' ')?;
            let (time, offset) = rest
                .find(['+', '-'])
                .map_or((rest, "0"), |at| rest.split_at(at));
            let local = i64::from(days(date)?)
                .checked_mul(DAY)?
                .checked_add(time_micros(time)?)?;
            local.checked_sub(signed_micros(offset)?)
        }
    }
}

/// Takes a text such as `1 year 2 mons -3 days +04:05:06.7`.
pub(super) fn write_interval(text: &str, out: &mut Vec<u8>) -> Option<()> {
    let (mut words, mut micros, mut days, mut months) = (text.split(' '), 0, 0, 0_i32);
    while let Some(word) = words.next() {
        let count = word.parse::<i32>();
        match words.next().map(|it| it.trim_end_matches('s')) {
            Some("year") => months = count.ok()?.checked_mul(12)?,
            Some("mon") => months = months.checked_add(count.ok()?)?,
            Some("day") => days = count.ok()?,
            None if word.contains(':') => micros = signed_micros(word)?,
            _ => return None,
        }
    }
    out.extend(micros.to_be_bytes());
    out.extend([days, months].into_iter().flat_map(i32::to_be_bytes));
    Some(())
}
