//! The RESP2 and RESP3 adapter: serves Redis clients through the request core.

mod backlog;
mod closing;
mod coalesce;
mod command;
mod connection;
mod errors;
mod executor;
#[cfg(any(test, feature = "testing"))]
pub mod fuzz;
mod inline;
mod input;
mod keys;
mod listener;
mod order;
mod output;
mod parser;
mod prefetch;
mod query;
mod record;
mod reply;
mod schedule;
mod session;
mod stats;
mod store;
mod window;

pub(super) use self::closing::CloseSources;
pub(super) use self::listener::Server;
pub(super) use self::stats::Stats;
