//! Compares the rows that a hit would have sent with those that the database sends. Pure.

use std::sync::Arc;

use xxhash_rust::xxh3::xxh3_64;

use crate::client::commands::{Lookup, Reply};
use crate::protocol::rows::{Verdict, compare_rows, rows_of};
use crate::protocol::statement::Read;
use gcache_sql::usage::Outcome;

#[derive(Debug)]
pub(crate) struct Comparison {
    pub(crate) read: Arc<Read>,
    /// Repeats the read.
    pub(crate) lookup: Lookup,
    result_hash: Option<u64>,
    /// `DataRow` messages. Those of the database end one byte after gcache's.
    cached: Vec<u8>,
    actual: Vec<u8>,
}

impl Comparison {
    /// `replies` are the messages that were made from gcache's `reply`.
    pub(crate) fn new(read: &Arc<Read>, lookup: Lookup, reply: &Reply, replies: &[u8]) -> Self {
        Self {
            read: Arc::clone(read),
            lookup: Lookup {
                after: "now".to_owned(),
                ..lookup
            },
            result_hash: reply.result().map(xxh3_64),
            cached: rows_of(replies),
            actual: Vec::new(),
        }
    }

    /// Takes the next bytes of the database's rows.
    pub(crate) fn add(&mut self, bytes: &[u8]) {
        let room = self.cached.len() + 1 - self.actual.len();
        self.actual
            .extend_from_slice(&bytes[..bytes.len().min(room)]);
    }

    /// `None` if the rows differ. [`Self::explain`] then needs the reply to another lookup.
    pub(crate) fn verdict(&self) -> Option<Verdict> {
        compare_rows(&self.cached, &self.actual)
    }

    /// A commit between the two reads changes gcache's result, or at least invalidates it.
    pub(crate) fn explain(&self, again: &Reply) -> Verdict {
        if again.outcome() == Outcome::Hit && again.result().map(xxh3_64) == self.result_hash {
            Verdict::Mismatch
        } else {
            Verdict::Raced
        }
    }
}
