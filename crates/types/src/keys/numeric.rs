//! The canonical spelling of `numeric` keys. Pure.

/// Returns the canonical spelling of a decimal number: with `scale` decimal places, or without trailing zeros if there
/// is no scale. `None` if `text` is not a number in plain notation, or has more decimal places than `scale`.
pub(super) fn canonical(text: &str, scale: Option<u16>) -> Option<String> {
    let (sign, unsigned) = match text.strip_prefix('-') {
        Some(unsigned) => ("-", unsigned),
        None => ("", text.strip_prefix('+').unwrap_or(text)),
    };
    if text.eq_ignore_ascii_case("nan") {
        return Some("NaN".to_owned());
    }
    if unsigned.eq_ignore_ascii_case("infinity") || unsigned.eq_ignore_ascii_case("inf") {
        return Some(format!("{sign}Infinity"));
    }
    let (integer, fraction) = unsigned.split_once('.').unwrap_or((unsigned, ""));
    let mut digits = integer.bytes().chain(fraction.bytes());
    if integer.len() + fraction.len() == 0 || !digits.all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    let (integer, fraction) = (
        integer.trim_start_matches('0'),
        fraction.trim_end_matches('0'),
    );
    let is_zero = integer.is_empty() && fraction.is_empty();
    let sign = if is_zero { "" } else { sign };
    let places = scale.map_or(fraction.len(), usize::from);
    let point = if places == 0 { "" } else { "." };
    (fraction.len() <= places).then(|| format!("{sign}{integer:0>1}{point}{fraction:0<places$}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_numbers_have_one_spelling() {
        for (text, scale, expected) in [
            ("1.50", None, Some("1.5")),
            ("100", None, Some("100")),
            ("100.", None, Some("100")),
            ("+01.5", Some(2), Some("1.50")),
            ("-.5", Some(2), Some("-0.50")),
            ("-0.000", Some(2), Some("0.00")),
            ("7.0", Some(0), Some("7")),
            ("nan", Some(2), Some("NaN")),
            ("-inf", None, Some("-Infinity")),
            ("1.505", Some(2), None),
            ("-nan", None, None),
            ("1e3", None, None),
            ("1.2.3", None, None),
            ("--1", None, None),
            (".", None, None),
            ("", None, None),
        ] {
            assert_eq!(canonical(text, scale).as_deref(), expected, "{text}");
        }
    }
}
