//! When a node accepts only its own user and root on loopback (`node.peer_authentication`).

use std::net::IpAddr;

use super::RuntimeConfig;
use super::addresses::{AdvertisedHost, is_loopback_host};
use crate::config::syntax::rule::Choice;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PeerAuthentication {
    /// If `frontend.tokens` has an entry, or once a group has a token.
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
    /// Whether a node that listens on `address` checks the user of each plaintext connection. `Auto` remains only if
    /// that depends on the groups.
    ///
    /// Only a local client has a known user. A node that advertises another host may be reached through a proxy, so
    /// it checks only if told to.
    pub(crate) fn peer_authentication(&self, address: IpAddr) -> PeerAuthentication {
        let is_proxied = match &self.process.advertise_host {
            AdvertisedHost::Unset => false,
            host => !is_loopback_host(&host.to_string()),
        };
        match self.node.peer_authentication {
            _ if !address.is_loopback() => PeerAuthentication::Never,
            PeerAuthentication::Auto if is_proxied => PeerAuthentication::Never,
            PeerAuthentication::Auto if !self.frontend.tokens.0.is_empty() => {
                PeerAuthentication::Always
            }
            configured => configured,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use crate::config::{Layers, load_layers};

    fn authenticates(environment: &[&str], sets: &[&str]) -> bool {
        let pairs = environment.iter().filter_map(|it| it.split_once('='));
        let layers = Layers {
            environment: pairs
                .map(|(name, value)| (name.into(), value.into()))
                .collect(),
            sets: sets.iter().map(ToString::to_string).collect(),
            ..Layers::default()
        };
        let config = load_layers(&layers).unwrap().config;
        config.peer_authentication(Ipv4Addr::LOCALHOST.into()) == super::PeerAuthentication::Always
    }

    #[test]
    fn tokens_enable_it_unless_another_host_is_advertised() {
        let tokens = "frontend.tokens=name=app;env=TOKEN";
        assert!(!authenticates(&[], &[]) && authenticates(&[], &[tokens]));
        assert!(!authenticates(
            &[],
            &[tokens, "process.advertise_host=cache.example"]
        ));
    }

    #[test]
    fn the_packaged_units_enable_it_without_tokens() {
        for unit in [
            include_str!("../../../config/package/gcache.service"),
            include_str!("../../../config/package/gcache-node.service"),
        ] {
            let variables = unit
                .lines()
                .filter_map(|it| it.strip_prefix("Environment="));
            assert!(authenticates(&variables.collect::<Vec<_>>(), &[]));
        }
    }
}
