//! The client's copy of a dataset, laid out for fast lookups.

use super::plan::Dataset;
use crate::workload::{Data, ROWS};

pub(super) const KEY_BYTES: usize = ROWS.start.len() + ROWS.digits;

pub(super) struct Rows {
    pub(super) dataset: Dataset,
    keys: Vec<u8>,
    values: Vec<u8>,
}

/// The keys and values of a dataset.
pub(super) fn data(dataset: Dataset) -> Data {
    Data {
        // It is the number of the last row.
        keys: dataset.keys - 1,
        value_bytes: dataset.value_bytes,
        ..ROWS
    }
}

/// The dataset's table in PostgreSQL.
pub(super) fn table(dataset: Dataset) -> String {
    format!("rows_{}_{}", dataset.keys, dataset.value_bytes)
}

/// The key under which every RESP server has a row.
pub(super) fn redis_key(key: &str) -> String {
    format!("rows:{key}")
}

impl Rows {
    pub(super) fn new(dataset: Dataset) -> Self {
        let (keys, values): (String, String) = data(dataset).rows().unzip();
        Self {
            dataset,
            keys: keys.into(),
            values: values.into(),
        }
    }

    /// Chooses a row uniformly.
    pub(super) fn choose(&self) -> usize {
        fastrand::usize(..self.dataset.keys)
    }

    pub(super) fn key(&self, row: usize) -> &[u8] {
        &self.keys[row * KEY_BYTES..][..KEY_BYTES]
    }

    pub(super) fn value(&self, row: usize) -> &[u8] {
        let length = self.dataset.value_bytes;
        &self.values[row * length..][..length]
    }
}
