//! The TLS and access settings of a frontend's client ports.

use super::request::Access;
use gcache_runtime::security::FrontendTls;

/// Client-facing security. The default is plain HTTP without authentication.
#[derive(Debug, Default)]
pub struct ClientSecurity {
    /// The tokens, and the operations that require one.
    pub access: Access,
    /// The TLS certificate of the client ports.
    pub front: Option<FrontendTls>,
}
