//! The workload: rows with 16-byte keys in redis-benchmark's format, whose values are derived from their keys.

pub(crate) const KEY_BYTES: usize = 16;
pub(crate) const VALUE_BYTES: usize = 100;

/// The key with this number.
pub(crate) fn key(number: usize) -> String {
    format!("key:{number:012}")
}

/// The value of `key`, which is unique to it.
pub(crate) fn value(key: &str) -> String {
    key.chars().cycle().take(VALUE_BYTES).collect()
}

/// The first `count` keys, with their values.
pub(crate) fn rows(count: usize) -> impl Iterator<Item = (String, String)> {
    (0..count).map(|number| (key(number), value(&key(number))))
}
