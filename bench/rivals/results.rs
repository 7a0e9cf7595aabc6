//! The results of each part of the comparison.

use serde::Serialize;

use crate::{hits, memory, misses, stampede};

/// Results by part. A part that was not selected has none.
#[derive(Default, Serialize)]
pub(crate) struct Results {
    /// The cases of `lookups`, `hot` and `http`.
    pub(crate) comparisons: Vec<hits::Comparison>,
    pub(crate) misses: Option<Vec<misses::Measured>>,
    pub(crate) memory: Option<Vec<memory::Measured>>,
    pub(crate) stampede: Option<Vec<stampede::Measured>>,
}
