//! What every process needs: settings, sockets, TLS, HTTP, metrics, logs, discovery and shutdown.

#![cfg_attr(not(test), warn(clippy::too_many_lines))]

pub mod admin;
#[cfg(feature = "cloud-map")]
pub mod aws;
pub mod client;
pub mod clock;
pub mod config;
pub mod discovery;
pub mod file;
pub mod http;
pub mod identity;
pub mod machine;
pub mod metrics;
pub mod net;
pub mod security;
pub mod shutdown;
pub mod sock_diag;
pub mod task;
pub mod telemetry;
pub mod trace;
