//! PostgreSQL's messages, values and statements. Pure.

pub(crate) mod batch;
pub(crate) mod request;
pub(crate) mod rows;
pub(crate) mod startup;
pub(crate) mod state;
pub(crate) mod statement;
pub(crate) mod values;
pub(crate) mod wire;
