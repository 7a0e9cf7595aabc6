//! Rules that parse, validate, describe and format setting values, with one type per kind of value. Pure.
//!
//! `sections` and `groups` assign a rule to each setting.

use std::fmt;
use std::time::Duration;

use super::units::{read_duration, read_size};
use super::value::{ByteSize, RawValue, show_duration};
use crate::config::redact::redact;

/// The syntax and valid values of a setting.
pub(in crate::config) trait Rule {
    /// The parsed type.
    type Out;

    /// Reads a value; `None` if the rule does not accept it.
    fn read(&self, raw: &RawValue) -> Option<Self::Out>;

    /// Describes the valid values, for "expected {}". The comment in `default.toml` must match.
    fn expects(&self) -> String;

    /// Describes the accepted syntax if `raw` does not parse. `None` if it parses, or if `expects` is sufficient.
    fn syntax_hint(&self, _raw: &RawValue) -> Option<&'static str> {
        None
    }

    /// Returns the second half of the error for the rejected value `raw`: the rule that it breaks, and the remedy.
    fn explain(&self, raw: &RawValue) -> String {
        if let RawValue::Text(text) = raw
            && self.read(&RawValue::Untyped(text.clone())).is_some()
        {
            return "write the value without quotes".to_owned();
        }
        match self.syntax_hint(raw) {
            Some(hint) => format!("expected {} ({hint})", self.expects()),
            None => format!("expected {}", self.expects()),
        }
    }

    /// The value as TOML, without credentials.
    fn show(&self, value: &Self::Out) -> String;
}

/// A type-erased [`Rule`], as stored in the schema.
pub(in crate::config) trait AnyRule: Sync {
    /// See [`Rule::expects`].
    #[cfg(test)]
    fn expects(&self) -> String;

    /// See [`Rule::explain`].
    fn explain(&self, raw: &RawValue) -> String;

    /// The value as TOML, without credentials; `None` if the rule does not accept it.
    fn show_raw(&self, raw: &RawValue) -> Option<String>;
}

impl<R: Rule + Sync> AnyRule for R {
    #[cfg(test)]
    fn expects(&self) -> String {
        Rule::expects(self)
    }

    fn explain(&self, raw: &RawValue) -> String {
        Rule::explain(self, raw)
    }

    fn show_raw(&self, raw: &RawValue) -> Option<String> {
        self.read(raw).map(|value| self.show(&value))
    }
}

/// An integer in an inclusive range.
pub(in crate::config) struct Count<T> {
    pub(in crate::config) min: T,
    pub(in crate::config) max: T,
}

impl<T: Copy + TryFrom<i128> + PartialOrd + fmt::Display> Rule for Count<T> {
    type Out = T;

    fn read(&self, raw: &RawValue) -> Option<T> {
        let RawValue::Integer(number) = raw.scalar() else {
            return None;
        };
        T::try_from(number)
            .ok()
            .filter(|number| *number >= self.min && *number <= self.max)
    }

    fn expects(&self) -> String {
        format!("an integer from {} to {}", self.min, self.max)
    }

    fn show(&self, value: &T) -> String {
        value.to_string()
    }
}

/// One of two integers.
pub(in crate::config) struct Either(pub(in crate::config) usize, pub(in crate::config) usize);

impl Rule for Either {
    type Out = usize;

    fn read(&self, raw: &RawValue) -> Option<usize> {
        let RawValue::Integer(number) = raw.scalar() else {
            return None;
        };
        let number = usize::try_from(number).ok()?;
        (number == self.0 || number == self.1).then_some(number)
    }

    fn expects(&self) -> String {
        format!("{} or {}", self.0, self.1)
    }

    fn show(&self, value: &usize) -> String {
        value.to_string()
    }
}

/// A floating-point number in an inclusive range.
pub(in crate::config) struct FloatRange {
    pub(in crate::config) min: f64,
    pub(in crate::config) max: f64,
}

impl Rule for FloatRange {
    type Out = f64;

    fn read(&self, raw: &RawValue) -> Option<f64> {
        let number = match raw.scalar() {
            RawValue::Float(number) => number,
            // Accept `1` for `1.0`. An integer large enough to be rounded is out of range anyway.
            RawValue::Integer(number) => number as f64,
            _ => return None,
        };
        (self.min..=self.max).contains(&number).then_some(number)
    }

    fn expects(&self) -> String {
        format!("a number from {:?} to {:?}", self.min, self.max)
    }

    fn show(&self, value: &f64) -> String {
        // `Debug` writes the `.0` that makes it a TOML float.
        format!("{value:?}")
    }
}

/// A boolean.
pub(in crate::config) struct Switch;

impl Rule for Switch {
    type Out = bool;

    fn read(&self, raw: &RawValue) -> Option<bool> {
        match raw.scalar() {
            RawValue::Boolean(boolean) => Some(boolean),
            _ => None,
        }
    }

    fn expects(&self) -> String {
        "true or false".to_owned()
    }

    fn show(&self, value: &bool) -> String {
        value.to_string()
    }
}

/// A duration in an inclusive range, with millisecond precision.
pub(in crate::config) struct DurationRange {
    pub(in crate::config) min: Duration,
    pub(in crate::config) max: Duration,
}

impl Rule for DurationRange {
    type Out = Duration;

    fn read(&self, raw: &RawValue) -> Option<Duration> {
        let duration = read_duration(&raw.quantity()).ok()?;
        (self.min..=self.max)
            .contains(&duration)
            .then_some(duration)
    }

    fn expects(&self) -> String {
        let (min, max) = (show_duration(self.min), show_duration(self.max));
        format!("a duration from \"{min}\" to \"{max}\"")
    }

    fn explain(&self, raw: &RawValue) -> String {
        let cause = read_duration(&raw.quantity()).err();
        cause.unwrap_or_else(|| format!("expected {}", Rule::expects(self)))
    }

    fn show(&self, value: &Duration) -> String {
        format!("{:?}", show_duration(*value))
    }
}

/// A size in bytes in an inclusive range.
pub(in crate::config) struct Size {
    pub(in crate::config) min: ByteSize,
    pub(in crate::config) max: ByteSize,
}

impl Rule for Size {
    type Out = ByteSize;

    fn read(&self, raw: &RawValue) -> Option<ByteSize> {
        let size = ByteSize(read_size(&raw.quantity()).ok()?);
        (self.min..=self.max).contains(&size).then_some(size)
    }

    fn expects(&self) -> String {
        format!("a size from \"{}\" to \"{}\"", self.min, self.max)
    }

    fn explain(&self, raw: &RawValue) -> String {
        let (text, range) = (raw.quantity(), Rule::expects(self));
        match read_size(&text) {
            Err(cause) => cause,
            Ok(1..) if text.parse::<u64>().is_ok() => {
                format!("expected {range} (a number without a unit counts bytes)")
            }
            Ok(_) => format!("expected {range}"),
        }
    }

    fn show(&self, value: &ByteSize) -> String {
        format!("\"{value}\"")
    }
}

/// Explains a value that is neither valid for `rule` nor the word `auto`.
pub(in crate::config) fn explain_or_auto(rule: &impl Rule, raw: &RawValue) -> String {
    let cause = rule.explain(raw);
    if cause.starts_with("expected ") {
        format!("{cause}, or \"auto\"")
    } else {
        cause
    }
}

/// A string with a custom parser, such as a name, an address, a URL or a keyword.
pub(crate) struct Text<T> {
    /// A description of the valid values.
    pub(in crate::config) expects: &'static str,
    /// Parses the string; `None` if it is invalid.
    pub(in crate::config) read: fn(&str) -> Option<T>,
    /// Formats a value; the inverse of `read`.
    pub(in crate::config) write: fn(&T) -> String,
}

impl<T> Rule for Text<T> {
    type Out = T;

    fn read(&self, raw: &RawValue) -> Option<T> {
        raw.text().and_then(self.read)
    }

    fn expects(&self) -> String {
        self.expects.to_owned()
    }

    fn show(&self, value: &T) -> String {
        toml::Value::String(redact(&(self.write)(value))).to_string()
    }
}

/// One of a fixed set of words. Error messages list them in this order.
pub(in crate::config) struct Choice<T: 'static>(pub(in crate::config) &'static [(T, &'static str)]);

impl<T: Copy + PartialEq> Rule for Choice<T> {
    type Out = T;

    fn read(&self, raw: &RawValue) -> Option<T> {
        let text = raw.text()?;
        let entry = self.0.iter().find(|(_, word)| *word == text);
        entry.map(|(value, _)| *value)
    }

    fn expects(&self) -> String {
        let words: Vec<_> = self.0.iter().map(|(_, word)| format!("{word:?}")).collect();
        let (last, others) = words.split_last().expect("a choice has several words");
        format!("{} or {last}", others.join(", "))
    }

    fn show(&self, value: &T) -> String {
        let entry = self.0.iter().find(|(other, _)| other == value);
        format!("{:?}", entry.map_or("", |(_, word)| *word))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{Layers, load_layers};

    fn untyped(text: &str) -> RawValue {
        RawValue::Untyped(text.to_owned())
    }

    #[test]
    fn ranges_are_inclusive() {
        let count = Count { min: 1u16, max: 9 };
        for (text, expected) in [("0", None), ("1", Some(1)), ("9", Some(9)), ("10", None)] {
            assert_eq!(count.read(&untyped(text)), expected, "{text}");
        }
        let duration = DurationRange {
            min: Duration::from_millis(10),
            max: Duration::from_secs(1),
        };
        for (text, accepted) in [
            ("9ms", false),
            ("10ms", true),
            ("1s", true),
            ("1001ms", false),
        ] {
            assert_eq!(duration.read(&untyped(text)).is_some(), accepted, "{text}");
        }
        let size = Size {
            min: ByteSize(2),
            max: ByteSize::kib(1),
        };
        for (text, accepted) in [("1", false), ("2B", true), ("1KiB", true), ("1025", false)] {
            assert_eq!(size.read(&untyped(text)).is_some(), accepted, "{text}");
        }
        let ratio = FloatRange { min: 0.0, max: 1.0 };
        for (text, accepted) in [("-0.1", false), ("0", true), ("1", true), ("1.1", false)] {
            assert_eq!(ratio.read(&untyped(text)).is_some(), accepted, "{text}");
        }
    }

    #[test]
    fn an_error_shows_the_range_only_if_the_value_parses() {
        for (set, is_out_of_range) in [
            ("node.memory=1,5GiB", false),
            ("node.memory=1Gb", false),
            ("node.memory=atuo", false),
            ("node.memory=1KiB", true),
            ("node.memory=5", true),
            ("hot.memory=1G", false),
            ("origin.timeout=1M", false),
            ("origin.timeout=5", false),
            ("origin.timeout=0", true),
            ("origin.timeout=1h30m", true),
            ("frontend.drain_delay=0.5ms", false),
        ] {
            let layers = Layers {
                sets: vec![set.to_owned()],
                ..Layers::default()
            };
            let error = load_layers(&layers).unwrap_err().to_string();
            assert_eq!(error.contains(" from \""), is_out_of_range, "{error}");
        }
    }

    #[test]
    fn a_switch_accepts_only_boolean_values() {
        for (raw, expected) in [
            (untyped("true"), Some(true)),
            (untyped("false"), Some(false)),
            (RawValue::Boolean(true), Some(true)),
            (untyped("yes"), None),
            (untyped("1"), None),
            (untyped(""), None),
            (RawValue::Text("true".to_owned()), None),
        ] {
            assert_eq!(Switch.read(&raw), expected, "{}", raw.describe());
        }
    }

    #[test]
    fn a_choice_of_two_numbers_rejects_other_values() {
        for (text, expected) in [("3", Some(3)), ("5", Some(5)), ("4", None), ("three", None)] {
            assert_eq!(Either(3, 5).read(&untyped(text)), expected, "{text}");
        }
    }

    #[test]
    fn non_numeric_values_are_rejected() {
        let ratio = FloatRange { min: 0.0, max: 1.0 };
        let count = Count {
            min: 0u64,
            max: u64::MAX,
        };
        for text in ["nan", "inf", "-inf", "half", "", "true"] {
            assert_eq!(ratio.read(&untyped(text)), None, "{text}");
            assert_eq!(count.read(&untyped(text)), None, "{text}");
        }
        assert_eq!(
            count.read(&RawValue::Text("5".to_owned())),
            None,
            "a string in a file"
        );
        assert_eq!(count.read(&untyped("99999999999999999999")), None);
    }
}
