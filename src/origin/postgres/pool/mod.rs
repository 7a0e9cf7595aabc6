//! Connections to one server: opening them, limiting their number and sharing them between groups.

mod circuit;
pub(super) mod connections;
pub(super) mod credentials;
pub(super) mod dial;
mod dns_change;
pub(super) mod lanes;
pub(super) mod permits;
#[cfg(feature = "cloud-map")]
mod secrets_manager;
#[cfg(not(feature = "cloud-map"))]
#[path = "no_secrets_manager.rs"]
mod secrets_manager;
pub(super) mod server;
pub(super) mod server_limit;
pub(super) mod session;
mod socket;
pub(super) mod tls;
