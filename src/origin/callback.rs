//! The callbacks that receive rows during a load.

use super::Row;
use crate::cache::Fallback;

/// A callback that receives each row as it arrives, with the index of its key in the request.
pub type Land<'a> = dyn FnMut(usize, Row) + Send + 'a;

/// Like [`Land`], but also receives whether an unreachable primary affected the row.
#[doc(hidden)]
pub type LandMarked<'a> = dyn FnMut(usize, Row, Fallback) + Send + 'a;
