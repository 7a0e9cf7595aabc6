//! Parses sizes and durations, and names the cause when a text is rejected. Pure.
//!
//! `bytesize` and `humantime` define the units. This module does the arithmetic itself, in integers, because their
//! parsers are too lenient: `bytesize` rounds and saturates, and `humantime` reads `1 5s` as 15 seconds and `1M` as a
//! month.

#[cfg(test)]
mod tests;

use std::time::Duration;

use crate::config::redact::quote;

const NANOS_PER_MILLI: u128 = 1_000_000;

/// The longest unit that has a fixed length. Months and years do not.
const WEEK: Duration = Duration::from_hours(7 * 24);

const DURATION_EXAMPLES: &str = "\"250ms\", \"1.5s\" or \"1h30m\"";
const SIZE_EXAMPLES: &str = "\"64KiB\", \"1.5GiB\" or \"1GB\"";

/// A decimal number and the letters after it.
struct Term<'a> {
    /// Digits with at most one decimal point.
    number: &'a str,
    /// The unit; empty if the number has none.
    unit: &'a str,
}

/// Why a term cannot be represented as an integer multiple of the base unit.
enum Inexact {
    Overflow,
    /// The product rounded down, unless the number has too many decimals to compute it.
    Fraction(Option<u128>),
}

impl Term<'_> {
    /// Returns the number times `factor`, exactly.
    fn times(&self, factor: u128) -> Result<u128, Inexact> {
        let (whole, fraction) = self.number.split_once('.').unwrap_or((self.number, ""));
        let scale = |digits: &str| match digits {
            "" => Some(0),
            digits => digits.parse::<u128>().ok()?.checked_mul(factor),
        };
        let whole = scale(whole).ok_or(Inexact::Overflow)?;
        let fraction = fraction.trim_end_matches('0');
        let divisor = u32::try_from(fraction.len()).ok();
        let divisor = divisor.and_then(|digits| 10_u128.checked_pow(digits));
        match scale(fraction).zip(divisor) {
            Some((scaled, divisor)) if scaled.is_multiple_of(divisor) => {
                whole.checked_add(scaled / divisor).ok_or(Inexact::Overflow)
            }
            parts => {
                Err(Inexact::Fraction(parts.and_then(|(scaled, divisor)| {
                    whole.checked_add(scaled / divisor)
                })))
            }
        }
    }

    /// The number for a suggestion, or `1` if it is too long to repeat.
    fn example(&self) -> &str {
        if self.number.len() > 12 {
            "1"
        } else {
            self.number
        }
    }
}

/// Splits `text` into one or more terms, which may be separated by whitespace.
fn terms(text: &str) -> Option<Vec<Term<'_>>> {
    let mut terms = Vec::new();
    let mut rest = text.trim();
    loop {
        let after_number = rest.trim_start_matches(|c: char| c.is_ascii_digit() || c == '.');
        let number = &rest[..rest.len() - after_number.len()];
        if number.is_empty() || number.ends_with('.') || number.matches('.').count() > 1 {
            return None;
        }
        let at_unit = after_number.trim_start();
        let after_unit = at_unit.trim_start_matches(char::is_alphabetic);
        let unit = &at_unit[..at_unit.len() - after_unit.len()];
        terms.push(Term { number, unit });
        rest = after_unit.trim_start();
        if rest.is_empty() {
            return Some(terms);
        }
    }
}

/// Explains why `text` is not a sequence of numbers and units.
fn syntax_error(text: &str, kind: &str, examples: &str) -> String {
    let text = text.trim();
    let after_digits = text.trim_start_matches(|c: char| c.is_ascii_digit());
    if text.strip_prefix('-').and_then(terms).is_some() {
        format!("a {kind} cannot be negative")
    } else if after_digits.len() < text.len() && after_digits.starts_with(',') {
        "a comma is ambiguous: use a decimal point, as in 1.5, and no thousands separator"
            .to_owned()
    } else {
        format!("expected a {kind} such as {examples}")
    }
}

/// Parses a duration such as `250ms`, `1.5s`, `2min`, `1h30m` or `0`, which must be a multiple of one millisecond.
///
/// # Errors
/// Returns a message with the cause and the remedy. It does not quote `text`.
pub fn read_duration(text: &str) -> Result<Duration, String> {
    let too_long = || "the duration is too long".to_owned();
    let too_precise = || "a duration must be a whole number of milliseconds".to_owned();
    let terms = terms(text).ok_or_else(|| syntax_error(text, "duration", DURATION_EXAMPLES))?;
    let mut nanos = 0_u128;
    for term in &terms {
        if term.unit.is_empty() {
            let number = term.example();
            return match terms[..] {
                [_] if matches!(term.times(1), Ok(0)) => Ok(Duration::ZERO),
                [_] => Err(format!(
                    "expected a duration with a unit, such as \"{number}s\" or \"{number}ms\""
                )),
                _ => Err("each number needs its own unit, as in \"1h30m\"".to_owned()),
            };
        }
        nanos = match term.times(time_unit(term)?.as_nanos()) {
            Ok(term_nanos) => nanos.checked_add(term_nanos).ok_or_else(too_long)?,
            Err(Inexact::Overflow) => return Err(too_long()),
            Err(Inexact::Fraction(_)) => return Err(too_precise()),
        };
    }
    if !nanos.is_multiple_of(NANOS_PER_MILLI) {
        return Err(too_precise());
    }
    let millis = u64::try_from(nanos / NANOS_PER_MILLI).map_err(|_| too_long())?;
    Ok(Duration::from_millis(millis))
}

fn time_unit(term: &Term<'_>) -> Result<Duration, String> {
    if term.unit == "M" {
        let number = term.example();
        return Err(format!(
            "the unit \"M\" could mean minutes or months: write \"{number}m\" for minutes, or a number of days"
        ));
    }
    match humantime::parse_duration(&format!("1{}", term.unit.to_lowercase())) {
        Ok(unit) if unit <= WEEK => Ok(unit),
        Ok(_) => Err(
            "months and years have no fixed length: write a number of days, such as \"30d\""
                .to_owned(),
        ),
        Err(_) => Err(unknown_unit(term, "ms, s, m, h, d or w")),
    }
}

/// Parses a size such as `4096`, `1.5GiB`, `512Mi` or `1GB`. `1.2GiB` is rounded down to a byte.
///
/// # Errors
/// Returns a message with the cause and the remedy. It does not quote `text`.
pub(in crate::config) fn read_size(text: &str) -> Result<u64, String> {
    let too_large = || "the size is too large".to_owned();
    let terms = terms(text);
    let Some([term]) = terms.as_deref() else {
        return Err(syntax_error(text, "size", SIZE_EXAMPLES));
    };
    let unit = size_unit(term)?;
    match term.times(unit.into()) {
        Ok(bytes) => u64::try_from(bytes).map_err(|_| too_large()),
        Err(Inexact::Overflow) => Err(too_large()),
        Err(Inexact::Fraction(Some(bytes))) if unit > 1 && bytes > 0 => {
            u64::try_from(bytes).map_err(|_| too_large())
        }
        Err(Inexact::Fraction(None)) => Err("the size has too many decimals".to_owned()),
        Err(Inexact::Fraction(Some(_))) => Err(
            "a size must be a whole number of bytes: remove the fraction, or use a larger unit"
                .to_owned(),
        ),
    }
}

fn size_unit(term: &Term<'_>) -> Result<u64, String> {
    if term.unit.is_empty() {
        return Ok(1);
    }
    let Ok(unit) = term.unit.parse::<bytesize::Unit>() else {
        let units =
            "B, KiB, MiB, GiB or TiB (powers of 1024), or kB, MB, GB or TB (powers of 1000)";
        return Err(unknown_unit(term, units));
    };
    let factor = unit * 1_u64;
    // The units that `bytesize` accepts are ASCII.
    let (unit_text, prefix) = (term.unit, term.unit[..1].to_ascii_uppercase());
    // Docker and Java read `1G` as 1024³, Kubernetes as 1000³. `1Gb` is a gigabit, but lowercase `1gb` means bytes.
    let problem = if factor > 1 && unit_text.len() == 1 {
        "could be a power of 1000 or of 1024"
    } else if unit_text.ends_with('b') && unit_text.starts_with(&prefix) {
        "could mean bits"
    } else {
        return Ok(factor);
    };
    let number = term.example();
    Err(format!(
        "the unit \"{unit_text}\" {problem}: write \"{number}{prefix}iB\" (1024-based) or \"{number}{prefix}B\" (1000-based)"
    ))
}

fn unknown_unit(term: &Term<'_>, units: &str) -> String {
    // A longer word is not a unit, and could be part of a misplaced secret.
    if term.unit.len() > 12 {
        format!("unknown unit: use {units}")
    } else {
        format!("unknown unit {}: use {units}", quote(term.unit))
    }
}
