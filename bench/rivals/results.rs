//! What each part of the comparison came to.

use serde::Serialize;

use crate::{hits, memory, misses, stampede};

/// The parts; one that was not asked for is none.
#[derive(Default, Serialize)]
pub(crate) struct Results {
    /// The cases of `lookups`, `hot` and `http`.
    pub(crate) comparisons: Vec<hits::Comparison>,
    pub(crate) misses: Option<Vec<misses::Measured>>,
    pub(crate) memory: Option<Vec<memory::Measured>>,
    pub(crate) stampede: Option<Vec<stampede::Measured>>,
}
