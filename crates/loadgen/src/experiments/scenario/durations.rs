//! Deserializes the times in a scenario file: an integer in the key's unit, or a duration such as `"1m30s"`. Pure.

use serde::de::Error as _;
use serde::{Deserialize, Deserializer};
use toml::Value;

use gcache_runtime::config::read_duration;

pub(super) fn seconds<'de, D: Deserializer<'de>, T: TryFrom<u128>>(
    deserializer: D,
) -> Result<T, D::Error> {
    count(&Value::deserialize(deserializer)?, 1_000, "seconds").map_err(D::Error::custom)
}

pub(super) fn optional_seconds<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<u64>, D::Error> {
    seconds(deserializer).map(Some)
}

pub(super) fn millis<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u64, D::Error> {
    count(&Value::deserialize(deserializer)?, 1, "milliseconds").map_err(D::Error::custom)
}

/// Returns `value` as a number of units, each `unit_ms` long.
fn count<T: TryFrom<u128>>(value: &Value, unit_ms: u128, unit: &str) -> Result<T, String> {
    let count = match value {
        Value::Integer(count) => u128::try_from(*count).ok(),
        Value::String(text) => {
            let millis = read_duration(text)?.as_millis();
            millis.is_multiple_of(unit_ms).then_some(millis / unit_ms)
        }
        _ => None,
    };
    let count = count.ok_or_else(|| {
        format!("expected a whole number of {unit}, zero or more, such as 90 or \"1m30s\"")
    })?;
    T::try_from(count).map_err(|_| "the duration is too long".to_owned())
}

#[cfg(test)]
mod tests {
    use crate::experiments::scenario::spec::Phase;
    use crate::experiments::scenario::spec::Wave;
    use gcache_runtime::config::from_toml;

    #[test]
    fn a_time_is_an_integer_or_a_duration() {
        let phase = |time: &str| {
            let text = format!("what = 'x'\nseconds = {time}\nhold_seconds = {time}");
            from_toml::<Phase>(&text).map(|spec| (spec.seconds, spec.hold_seconds))
        };
        assert_eq!(phase("90"), Ok((90, 90)));
        assert_eq!(phase("'1m30s'"), Ok((90, 90)));
        for (time, cause) in [
            ("'1.5s'", "whole number of seconds"),
            ("-1", "whole number of seconds"),
            ("'1M'", "minutes or months"),
            ("4294967296", "line 3, column 16: the duration is too long"),
        ] {
            let error = phase(time).unwrap_err();
            assert!(error.contains(cause), "{time}: {error}");
        }
        let wave = from_toml::<Wave>("what = 'x'\ncallers = 1\nkeys = 1\nafter_ms = '1.5s'");
        assert_eq!(wave.unwrap().after_ms, 1_500);
    }
}
