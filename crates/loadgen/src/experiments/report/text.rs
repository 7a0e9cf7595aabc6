//! Formatting of numbers and of text from scenario files. Pure.

/// The placeholder for a missing value.
pub(super) const NONE: &str = "–";

/// The length to which node names are truncated. ECS task IDs are long, but differ in their first characters.
const NAME_BYTES_MAX: usize = 8;

/// Formats an integer with thousands separators.
pub(super) fn count(value: u64) -> String {
    let digits = value.to_string();
    let mut text = String::new();
    for (index, digit) in digits.chars().enumerate() {
        if index > 0 && (digits.len() - index).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

/// Formats a number with at most `digits` significant digits. The integer part is never shortened.
pub(super) fn significant(value: f64, digits: i32) -> String {
    if value == 0.0 {
        return "0".into();
    }
    if value >= 1000.0 {
        return count(value.round() as u64);
    }
    let magnitude = value.abs().log10().floor() as i32;
    let decimals = usize::try_from(digits - 1 - magnitude).unwrap_or(0);
    let text = format!("{value:.decimals$}");
    if text.contains('.') {
        text.trim_end_matches('0').trim_end_matches('.').to_owned()
    } else {
        text
    }
}

/// Appends a unit, given in the plural, to a formatted number.
pub(super) fn with_unit(number: &str, unit: &str) -> String {
    match (number, unit) {
        (_, "" | "%" | "×") => format!("{number}{unit}"),
        ("1", "queries") => "1 query".into(),
        ("1", _) if unit.len() > 2 => format!("1 {}", unit.strip_suffix('s').unwrap_or(unit)),
        _ => format!("{number} {unit}"),
    }
}

/// Formats a number of things, such as `1 wave` or `1,000 waves`.
pub(super) fn count_with_unit(value: u64, plural: &str) -> String {
    with_unit(&count(value), plural)
}

/// `part` as a percentage of `whole`; 0 if `whole` is 0.
pub(super) fn percent(part: u64, whole: u64) -> f64 {
    100.0 * part as f64 / whole.max(1) as f64
}

/// A node's name, shortened for labels.
pub(super) fn short_name(name: &str) -> &str {
    name.get(..NAME_BYTES_MAX).unwrap_or(name)
}

/// Replaces control characters and bidirectional overrides, so that text can neither start a line nor control a terminal.
pub(super) fn printable(text: &str) -> String {
    text.replace(gcache_types::escape::is_unprintable, " ")
}

/// Breaks text at spaces into lines of at most `width` characters. A longer word gets a line of its own.
pub(super) fn wrap(text: &str, width: usize) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    for word in printable(text).split_whitespace() {
        match lines.last_mut() {
            Some(line) if line.chars().count() + word.chars().count() < width => {
                line.push(' ');
                line.push_str(word);
            }
            _ => lines.push(word.to_owned()),
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_have_separators_significant_digits_and_units() {
        assert_eq!([0, 999, 1_075_020].map(count), ["0", "999", "1,075,020"]);
        let numbers =
            [-0.0, 0.007_734, -0.5, 30.0, 100.0, 49_950.0].map(|value| significant(value, 3));
        assert_eq!(numbers, ["0", "0.00773", "-0.5", "30", "100", "49,950"]);
        let units = ["%", "s", "ms", "queries", "waves"].map(|unit| with_unit("1", unit));
        assert_eq!(units, ["1%", "1 s", "1 ms", "1 query", "1 wave"]);
        assert_eq!(count_with_unit(2_000, "queries"), "2,000 queries");
    }

    #[test]
    fn wrapping_keeps_every_word() {
        assert_eq!(
            wrap("a zone\nis partitioned", 9),
            ["a zone is", "partitioned"]
        );
    }
}
