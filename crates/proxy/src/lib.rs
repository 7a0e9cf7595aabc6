//! The proxy: relays PostgreSQL's protocol for an application, and answers its costly reads from a statement group.
//!
//! It is a RESP client like a driver hook, with one server connection for each client and no state of its own.
//! docs/internals/proxy.md describes its directories, and has the argument for its guarantees.

#![cfg_attr(not(test), warn(clippy::too_many_lines))]

mod check;
mod client;
#[cfg(any(test, feature = "testing"))]
pub mod fuzz;
mod policy;
mod prepared;
mod protocol;
mod read;
mod server;
mod session;
mod snapshot;

pub use self::client::pool::CacheOptions;
pub use self::server::{ProxyContext, UnixSocket, spawn};
