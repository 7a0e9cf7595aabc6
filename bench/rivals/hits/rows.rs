//! The client's copy of a dataset, laid out for fast lookups.

use super::plan::Dataset;
use crate::workload::{KEY_BYTES, VALUE_BYTES, rows};

pub(super) struct Rows {
    pub(super) dataset: Dataset,
    keys: Vec<u8>,
    values: Vec<u8>,
}

/// The dataset's table in PostgreSQL.
pub(super) fn table(dataset: Dataset) -> String {
    format!("rows_{}", dataset.keys)
}

/// The key under which every RESP server has a row.
pub(super) fn redis_key(key: &str) -> String {
    format!("rows:{key}")
}

impl Rows {
    pub(super) fn new(dataset: Dataset) -> Self {
        let (keys, values): (String, String) = rows(dataset.keys).unzip();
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
        &self.values[row * VALUE_BYTES..][..VALUE_BYTES]
    }
}
