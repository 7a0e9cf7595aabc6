//! Reads tables, views and their fingerprints from the system catalog, on a connection that the caller provides.

pub(crate) mod fingerprint;
pub(crate) mod quote;
pub(crate) mod relations;
pub(crate) mod session;
