//! The workload: rows whose values are derived from their keys.

/// The path of the rows over HTTP.
const ROWS_PATH: &str = "/v1/rows";

/// Rows numbered from 0 to `keys` inclusive, because some tools count from 0 and others from 1.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Data {
    /// The key prefix.
    pub(crate) start: &'static str,
    /// The minimum number of digits after the prefix.
    pub(crate) digits: usize,
    pub(crate) keys: usize,
    pub(crate) value_bytes: usize,
}

/// 16-byte keys in redis-benchmark's format, with 100-byte values.
pub(crate) const ROWS: Data = Data {
    start: "key:",
    digits: 12,
    keys: 100_000,
    value_bytes: 100,
};

impl Data {
    /// The key with this number.
    pub(crate) fn key(self, number: usize) -> String {
        let Self { start, digits, .. } = self;
        format!("{start}{number:0digits$}")
    }

    /// The value of `key`, which is unique to it.
    pub(crate) fn value(self, key: &str) -> String {
        let mut value = key.repeat(self.value_bytes / key.len() + 1);
        value.truncate(self.value_bytes);
        value
    }

    /// All keys with their values.
    pub(crate) fn rows(self) -> impl Iterator<Item = (String, String)> {
        (0..=self.keys).map(move |number| {
            let key = self.key(number);
            let value = self.value(&key);
            (key, value)
        })
    }
}

/// The path of a key.
pub(crate) fn path(key: &str) -> String {
    format!("{ROWS_PATH}/{key}")
}
