//! The callbacks that receive rows during a load.

use super::request::Row;
use crate::cache::Fallback;

/// A callback that receives each row as it arrives, with the index of its key in the request.
pub type RowCallback<'a> = dyn FnMut(usize, Row) + Send + 'a;

/// Like [`RowCallback`], but also receives whether an unreachable primary affected the row.
pub type MarkedRowCallback<'a> = dyn FnMut(usize, Row, Fallback) + Send + 'a;
