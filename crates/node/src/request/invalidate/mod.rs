//! Invalidations: `delete` for a client's request, and `batch` for the keys of the change stream.

mod batch;
mod delete;

pub(crate) use self::batch::Invalidator;
