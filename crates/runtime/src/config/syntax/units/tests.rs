//! The accepted spellings, the causes of rejections, and compatibility with the grammar of earlier releases.

use fastrand::Rng;

use super::*;
use crate::config::{ByteSize, show_duration};

const RELEASED_SIZE_UNITS: [(&str, u64); 5] = [
    ("", 1),
    ("B", 1),
    ("KiB", 1 << 10),
    ("MiB", 1 << 20),
    ("GiB", 1 << 30),
];

const RELEASED_DURATION_UNITS: [(&str, u64); 5] = [
    ("ms", 1),
    ("s", 1_000),
    ("m", 60_000),
    ("h", 3_600_000),
    ("d", 86_400_000),
];

/// The parser of earlier releases: an integer and one unit.
fn released(text: &str, units: &[(&str, u64)]) -> Option<u64> {
    let digits = text.bytes().take_while(u8::is_ascii_digit).count();
    let (_, factor) = units.iter().find(|(unit, _)| *unit == &text[digits..])?;
    text[..digits].parse::<u64>().ok()?.checked_mul(*factor)
}

/// An integer of any magnitude, sometimes next to the largest one that fits with `factor`.
fn integer(random: &mut Rng, factor: u64) -> u128 {
    match random.u8(..4) {
        0 => u128::from(u64::MAX / factor) - 1 + random.u128(..3),
        _ => u128::from(random.u64(..) >> random.u32(..64)),
    }
}

#[test]
fn every_released_spelling_keeps_its_meaning() {
    let mut random = Rng::with_seed(1);
    let (mut accepted, mut overflowing) = (0, 0);
    for round in 0..20_000 {
        let zeros = "0".repeat([0, 0, 1, 50][random.usize(..4)]);
        let (unit, factor) = RELEASED_SIZE_UNITS[round % 5];
        let text = format!("{zeros}{}{unit}", integer(&mut random, factor));
        let expected = released(&text, &RELEASED_SIZE_UNITS);
        assert_eq!(read_size(&text).ok(), expected, "{text}");

        let (unit, factor) = RELEASED_DURATION_UNITS[round % 5];
        let text = format!("{zeros}{}{unit}", integer(&mut random, factor));
        let expected = released(&text, &RELEASED_DURATION_UNITS).map(Duration::from_millis);
        assert_eq!(read_duration(&text).ok(), expected, "{text}");
        accepted += usize::from(expected.is_some());
        overflowing += usize::from(expected.is_none());
    }
    assert!(accepted > 1_000 && overflowing > 1_000);
}

#[test]
fn printed_values_parse_back_also_in_earlier_releases() {
    let mut random = Rng::with_seed(2);
    for round in 0..20_000 {
        let amount = random.u64(..) >> random.u32(..64);
        let (_, factor) = RELEASED_SIZE_UNITS[round % 5];
        let bytes = amount / factor * factor;
        let text = ByteSize(bytes).to_string();
        assert_eq!(read_size(&text), Ok(bytes));
        assert_eq!(released(&text, &RELEASED_SIZE_UNITS), Some(bytes));

        let (_, factor) = RELEASED_DURATION_UNITS[round % 5];
        let millis = amount / factor * factor;
        let text = show_duration(Duration::from_millis(millis));
        assert_eq!(read_duration(&text), Ok(Duration::from_millis(millis)));
        assert_eq!(released(&text, &RELEASED_DURATION_UNITS), Some(millis));
    }
}

#[test]
fn accepted_values_agree_with_humantime_and_bytesize() {
    let mut random = Rng::with_seed(3);
    for _ in 0..5_000 {
        let mut term = |units: &[&str]| {
            let fraction = ["", ".5", ".25", ".750"][random.usize(..4)];
            let space = ["", " "][random.usize(..2)];
            let unit = units[random.usize(..units.len())];
            format!("{}{fraction}{space}{unit}", random.u16(..))
        };
        let text = term(&["w", "days", "h", "hr"]) + &term(&["m", "min", "s", "seconds"]);
        let expected = humantime::parse_duration(&text).unwrap();
        assert_eq!(read_duration(&text), Ok(expected), "{text}");
        let text = term(&["kB", "KiB", "mb", "Mi", "GB", "GiB", "TiB"]);
        let expected = text.parse::<bytesize::ByteSize>().unwrap();
        assert_eq!(read_size(&text), Ok(expected.0), "{text}");
    }
}

#[test]
fn common_duration_formats_are_parsed() {
    for (text, millis) in [
        ("0", 0),
        ("0.0", 0),
        ("1.5s", 1_500),
        (".5s", 500),
        ("2min", 120_000),
        ("1h30m", 5_400_000),
        (" 1 hour 30 minutes\r\n", 5_400_000),
        ("1H", 3_600_000),
        ("0.001h", 3_600),
        ("2000us", 2),
        ("1w", 604_800_000),
    ] {
        let expected = Duration::from_millis(millis);
        assert_eq!(read_duration(text), Ok(expected), "{text}");
    }
}

#[test]
fn common_size_formats_are_parsed() {
    for (text, bytes) in [
        ("0", 0),
        ("1.5GiB", 3 << 29),
        ("1.2GiB", 1_288_490_188),
        ("512Mi", 512 << 20),
        ("64\u{a0}KiB\n", 64 << 10),
        ("1gib", 1 << 30),
        ("1GB", 1_000_000_000),
        ("512mb", 512_000_000),
        ("8.2MB", 8_200_000),
        ("100b", 100),
        ("1TiB", 1 << 40),
        ("9007199254740993.0B", 9_007_199_254_740_993),
    ] {
        assert_eq!(read_size(text), Ok(bytes), "{text}");
    }
}

#[test]
fn a_rejected_duration_is_explained() {
    for (text, cause) in [
        ("60", "with a unit, such as \"60s\" or \"60ms\""),
        ("1h30", "each number needs its own unit"),
        ("1 5s", "each number needs its own unit"),
        ("5M", "minutes or months: write \"5m\""),
        ("1y", "no fixed length"),
        ("2 months", "no fixed length"),
        ("1,5s", "a comma is ambiguous"),
        ("-1s", "cannot be negative"),
        ("5 parsecs", "unknown unit \"parsecs\""),
        ("0.5ms", "whole number of milliseconds"),
        ("1.0000000001s", "whole number of milliseconds"),
        ("999999999999999999d", "too long"),
        ("18446744073709551615s1000ms", "too long"),
        ("00:05:00", "expected a duration such as"),
        ("1.s", "expected a duration such as"),
        ("", "expected a duration such as"),
    ] {
        let error = read_duration(text).unwrap_err();
        assert!(error.contains(cause), "{text}: {error}");
    }
}

#[test]
fn a_rejected_size_is_explained() {
    for (text, cause) in [
        ("1Gb", "could mean bits: write \"1GiB\""),
        ("1Gib", "could mean bits"),
        ("512m", "1000 or of 1024: write \"512MiB\""),
        ("2G", "or \"2GB\""),
        ("1,5GiB", "a comma is ambiguous"),
        ("1,024", "a comma is ambiguous"),
        ("-1", "cannot be negative"),
        ("1 gig", "unknown unit \"gig\""),
        ("0.0001KiB", "whole number of bytes"),
        ("1.5", "whole number of bytes"),
        ("16EiB", "too large"),
        ("18446744073709551616", "too large"),
        ("1GiB 512MiB", "expected a size such as"),
        ("1.000.000", "expected a size such as"),
        ("MiB", "expected a size such as"),
    ] {
        let error = read_size(text).unwrap_err();
        assert!(error.contains(cause), "{text}: {error}");
    }
}
