//! The proxy: relays PostgreSQL's protocol for an application, and runs its repeated reads as prepared statements.
//!
//! A client has one server connection, which a pool can pass on to the next. With a statement group, it also answers
//! repeated reads from its own store, and slow ones from gcache, as a RESP client like a driver hook.
//! docs/internals/proxy.md describes its directories, and has the argument for its guarantees.

#![cfg_attr(not(test), warn(clippy::too_many_lines))]

mod check;
mod client;
#[cfg(any(test, feature = "testing"))]
pub mod fuzz;
mod policy;
mod pool;
mod preparation;
mod prepared;
mod protocol;
mod read;
mod server;
mod session;
mod snapshot;
mod stack;
mod store;

pub use self::client::pool::CacheOptions;
pub use self::preparation::report::{Report, ReportedStatement};
pub use self::server::report::{FullReport, fetch_report};
pub use self::server::{PoolOptions, ProxyContext, UnixSocket, spawn};
pub use self::store::freshness;
pub use self::store::report::{StoreReport, StoredStatement};
