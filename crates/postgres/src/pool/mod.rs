//! Connections to one server: opening them, limiting their number and sharing them between groups.
//!
//! The limits, from the outermost:
//!
//! | Limit | Counts | Set by |
//! |---|---|---|
//! | `permits` | Every connection to the server, from before its login until the server has closed it | The node's share of `origin.connections`, at most `origin.max_connections` plus those that follow changes |
//! | `connections` | Usable connections, busy or idle (deadpool). It keeps and reuses them | The same, less those that follow changes (`reservation`) |
//! | `lanes` | Connections in use by statements | The same, less one for WAL position queries if there are replicas. Lower while the server refuses more, or has just recovered |
//! | A group's lanes | The connections of one group, or of all statement groups | Three quarters of the lanes |
//! | A lane's slots | Statements in flight on one connection | `origin.pipeline_depth`; 1 behind a pooler and for statement groups (`server::exclusive`) |
//! | `server::lock_retry` | Statements blocked by locks | One lane in PostgreSQL's lock queue, and paced retries for the others |
//!
//! By default, `server::limit` lowers the share to leave most of the server's connections to others. The node's loader limits
//! how many loads of a group request a slot (`origin.max_concurrent_loads`).

pub(crate) mod catalog_path;
mod circuit;
pub(crate) mod connections;
pub(crate) mod credentials;
pub(crate) mod dial;
mod dns_change;
pub(crate) mod lanes;
pub(crate) mod one_shot;
pub(crate) mod passfile;
pub(crate) mod permits;
pub(crate) mod reservation;
#[cfg(feature = "cloud-map")]
mod secrets_manager;
#[cfg(not(feature = "cloud-map"))]
#[path = "no_secrets_manager.rs"]
mod secrets_manager;
pub(crate) mod server;
pub(crate) mod session;
mod socket;
pub(crate) mod tls;
