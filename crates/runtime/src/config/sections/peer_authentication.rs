//! Whether a cluster's processes accept only their own user and root on loopback (`node.peer_authentication`).

use std::net::IpAddr;

use super::RuntimeConfig;
use crate::config::syntax::rule::Choice;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerAuthentication {
    /// The same as `Always`.
    Auto,
    Always,
    Never,
}

pub(in crate::config) const PEER_AUTHENTICATION: Choice<PeerAuthentication> = Choice(&[
    (PeerAuthentication::Auto, "auto"),
    (PeerAuthentication::Always, "always"),
    (PeerAuthentication::Never, "never"),
]);

impl RuntimeConfig {
    /// Whether the process checks the user of a node that it reaches on loopback without mTLS.
    pub fn checks_servers(&self) -> bool {
        self.node.peer_authentication != PeerAuthentication::Never
    }

    /// Whether a node that listens on `address` checks the user of each plaintext connection. Only a local client has
    /// a known user.
    pub fn checks_clients(&self, address: IpAddr) -> bool {
        self.checks_servers() && address.is_loopback()
    }
}
