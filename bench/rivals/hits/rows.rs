//! The client's copy of a dataset, laid out for fast lookups, and the order in which it reads the rows.

use std::cell::Cell;
use std::sync::Arc;

use bytes::Bytes;
use rand::SeedableRng;
use rand::distr::Distribution;
use rand::rngs::SmallRng;
use rand::seq::SliceRandom;
use rand_distr::Zipf;

use super::plan::Dataset;
use crate::workload::{Data, ROWS};

pub(super) const KEY_BYTES: usize = ROWS.start.len() + ROWS.digits;

/// Most of its first 10,000 keys are as long as padded ones.
const UNPADDED: Data = Data {
    start: "key-00000000",
    digits: 1,
    ..ROWS
};

/// The length of the Zipf sequence per key. The least popular key is then expected in it several times.
const DRAWS_PER_KEY: usize = 50;

pub(super) struct Rows {
    pub(super) dataset: Dataset,
    keys: Bytes,
    values: Vec<u8>,
    /// Drawn in advance, because a draw costs as much as the client's other work for a pipelined key. Empty if uniform.
    sequence: Vec<u32>,
}

/// The keys and values of a dataset.
pub(super) fn data(dataset: Dataset) -> Data {
    let format = if dataset.is_padded { ROWS } else { UNPADDED };
    Data {
        // It is the number of the last row.
        keys: dataset.keys - 1,
        value_bytes: dataset.value_bytes,
        ..format
    }
}

/// The dataset's table in PostgreSQL.
pub(super) fn table(dataset: Dataset) -> String {
    let digits = data(dataset).digits;
    format!("rows_{}_{}_{digits}", dataset.keys, dataset.value_bytes)
}

/// The key under which every RESP server has a row.
pub(super) fn redis_key(key: &str) -> String {
    format!("rows:{key}")
}

impl Rows {
    pub(super) fn new(dataset: Dataset) -> anyhow::Result<Self> {
        let (keys, values): (String, String) = data(dataset).rows().unzip();
        let mut sequence = Vec::new();
        if dataset.is_zipf {
            let mut random = SmallRng::seed_from_u64(1);
            // Popular rows are not neighbors in any server's memory.
            let mut by_rank: Vec<u32> = (0..u32::try_from(dataset.keys)?).collect();
            by_rank.shuffle(&mut random);
            let ranks = Zipf::new(dataset.keys as f64, 0.99)?.sample_iter(random);
            let ranks = ranks.take(DRAWS_PER_KEY * dataset.keys);
            sequence.extend(ranks.map(|rank: f64| by_rank[(rank as usize).min(dataset.keys) - 1]));
        }
        Ok(Self {
            dataset,
            keys: keys.into(),
            values: values.into(),
            sequence,
        })
    }

    pub(super) fn key(&self, row: usize) -> &[u8] {
        &self.keys[row * KEY_BYTES..][..KEY_BYTES]
    }

    pub(super) fn shared_key(&self, row: usize) -> Bytes {
        self.keys.slice_ref(self.key(row))
    }

    pub(super) fn value(&self, row: usize) -> &[u8] {
        let length = self.dataset.value_bytes;
        &self.values[row * length..][..length]
    }
}

/// Chooses rows by the dataset's distribution. All connections of a client share one.
pub(super) struct Chooser {
    pub(super) rows: Arc<Rows>,
    position: Cell<usize>,
}

impl Chooser {
    /// Starts anywhere in the sequence, so that a sample does not repeat the previous one.
    pub(super) fn new(rows: Arc<Rows>) -> Self {
        let position = Cell::new(fastrand::usize(..=rows.sequence.len()));
        Self { rows, position }
    }

    pub(super) fn choose(&self) -> usize {
        let sequence = &self.rows.sequence;
        if sequence.is_empty() {
            return fastrand::usize(..self.rows.dataset.keys);
        }
        let position = self.position.get().checked_sub(1);
        self.position.set(position.unwrap_or(sequence.len() - 1));
        sequence[self.position.get()] as usize
    }
}
