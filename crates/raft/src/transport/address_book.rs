//! The address book: peer addresses from the replicated state, overridden by newer announced ones.
//!
//! If all nodes restart with new addresses, they must reach each other before they can update the state. An announced
//! or discovered address is therefore used until the state catches up. This module performs no I/O;
//! [`Transport`](super::Transport) acts on the changes.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use gcache_runtime::config::host_port;
use gcache_types::ids::{Incarnation, NodeId};

/// Maximum length of a DNS name.
const MAX_HOST_BYTES: usize = 253;

/// Maximum number of learned addresses while the state is empty, as on a node awaiting its first snapshot.
const MAX_LEARNED: usize = 64;

/// The address of a node's Raft port. A host name is resolved for every connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Address {
    /// An IP address or a DNS name.
    pub host: String,
    /// The port.
    pub port: u16,
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&host_port(&self.host, self.port))
    }
}

/// An address could not be parsed.
#[derive(Debug, thiserror::Error)]
#[error("not an address of the form host:port or [ipv6]:port")]
pub struct ParseAddressError;

impl FromStr for Address {
    type Err = ParseAddressError;

    fn from_str(text: &str) -> Result<Self, ParseAddressError> {
        let (host, port) = text.rsplit_once(':').ok_or(ParseAddressError)?;
        let bracketed = host.strip_prefix('[').and_then(|h| h.strip_suffix(']'));
        let is_plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_');
        let is_valid = match bracketed {
            Some(host) => host.parse::<std::net::Ipv6Addr>().is_ok(),
            None => !host.is_empty() && host.len() <= MAX_HOST_BYTES && host.chars().all(is_plain),
        };
        let port = port.parse().map_err(|_| ParseAddressError)?;
        if !is_valid || port == 0 {
            return Err(ParseAddressError);
        }
        Ok(Self {
            host: bracketed.unwrap_or(host).to_owned(),
            port,
        })
    }
}

impl From<std::net::SocketAddr> for Address {
    fn from(address: std::net::SocketAddr) -> Self {
        Self {
            host: address.ip().to_string(),
            port: address.port(),
        }
    }
}

/// The address of one incarnation of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AddressEntry {
    /// The node at the address.
    pub node: NodeId,
    /// The incarnation that announced the address.
    pub incarnation: Incarnation,
    /// The address of the Raft port.
    pub address: Address,
}

/// The current address of each node.
#[derive(Debug, Default)]
pub(super) struct AddressBook {
    known: BTreeMap<NodeId, AddressEntry>,
    /// Announced addresses that are newer than those in the state.
    learned: BTreeMap<NodeId, AddressEntry>,
}

impl AddressBook {
    /// Replaces the addresses from the state. A learned address is dropped if the state has the same address, has an
    /// equal or newer incarnation, or no longer lists the node.
    ///
    /// An empty state keeps all learned addresses, so that a joining node can respond to the leader.
    pub(super) fn replace(&mut self, listings: impl IntoIterator<Item = AddressEntry>) {
        self.known = listings.into_iter().map(|l| (l.node, l)).collect();
        if self.known.is_empty() {
            return;
        }
        let known = &self.known;
        self.learned.retain(|node, learned| {
            known.get(node).is_some_and(|known| {
                known.incarnation < learned.incarnation && known.address != learned.address
            })
        });
    }

    /// Records an announced address. Returns whether it was accepted as the node's current address.
    pub(super) fn learn(&mut self, listing: AddressEntry) -> bool {
        let is_newer = |old: &AddressEntry| old.incarnation < listing.incarnation;
        let is_wanted = match self.known.get(&listing.node) {
            Some(known) => is_newer(known) && known.address != listing.address,
            // A node without a state has no peer addresses, but must be able to respond to the leader.
            None => {
                self.known.is_empty()
                    && (self.learned.len() < MAX_LEARNED
                        || self.learned.contains_key(&listing.node))
            }
        };
        let is_latest = self.learned.get(&listing.node).is_none_or(is_newer);
        if is_wanted && is_latest {
            self.learned.insert(listing.node, listing);
        }
        is_wanted && is_latest
    }

    /// Every node's address.
    pub(super) fn addresses(&self) -> BTreeMap<NodeId, Address> {
        // Learned addresses come last, so they take precedence.
        self.known
            .values()
            .chain(self.learned.values())
            .map(|listing| (listing.node, listing.address.clone()))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn listing(node: u64, incarnation: u64, address: &str) -> AddressEntry {
        AddressEntry {
            node: NodeId(node),
            incarnation: Incarnation(incarnation),
            address: address.parse().unwrap(),
        }
    }

    fn lookup(book: &AddressBook, node: u64) -> Option<String> {
        let address = book.addresses().remove(&NodeId(node));
        address.map(|address| address.to_string())
    }

    #[test]
    fn addresses_round_trip() {
        for text in ["node-1.example:7000", "10.0.0.1:7000", "[::1]:7000"] {
            assert_eq!(text.parse::<Address>().unwrap().to_string(), text);
        }
        let long = format!("{}:7000", "a".repeat(MAX_HOST_BYTES + 1));
        for text in [
            "", "a", "a:", ":7", "a:0", "a:70000", "::1:7", "a/b:7", "[a]:7", &long,
        ] {
            assert!(text.parse::<Address>().is_err(), "{text}");
        }
    }

    #[test]
    fn a_later_incarnation_overrides_the_state_until_it_has_caught_up() {
        let mut book = AddressBook::default();
        book.replace([listing(2, 5, "old:7000")]);
        assert!(!book.learn(listing(2, 5, "new:7000")), "same incarnation");
        assert!(book.learn(listing(2, 6, "new:7000")));
        assert!(
            !book.learn(listing(2, 6, "other:7000")),
            "an incarnation's first address wins"
        );
        book.replace([listing(2, 5, "old:7000")]);
        assert_eq!(
            lookup(&book, 2).unwrap(),
            "new:7000",
            "the state has not caught up"
        );
        book.replace([listing(2, 6, "agreed:7000")]);
        assert_eq!(lookup(&book, 2).unwrap(), "agreed:7000");
    }

    #[test]
    fn addresses_learned_without_a_state_survive_an_empty_state() {
        let mut book = AddressBook::default();
        assert!(book.learn(listing(1, 3, "leader:7000")));
        book.replace([]);
        assert_eq!(lookup(&book, 1).as_deref(), Some("leader:7000"));
        book.replace([listing(1, 3, "leader:7000"), listing(2, 1, "own:7000")]);
        assert_eq!(book.addresses().len(), 2);
    }

    #[test]
    fn a_node_missing_from_the_state_is_not_learned() {
        let mut book = AddressBook::default();
        assert!(
            book.learn(listing(1, 1, "leader:7000")),
            "there is no state"
        );
        book.replace([listing(2, 1, "a:7000")]);
        assert_eq!(lookup(&book, 1), None);
        assert!(!book.learn(listing(1, 9, "b:7000")));
    }

    #[test]
    fn addresses_learned_without_a_state_are_limited() {
        let mut book = AddressBook::default();
        for node in 0..1000 {
            book.learn(listing(node, 1, "a:7000"));
        }
        assert_eq!(book.addresses().len(), MAX_LEARNED);
    }
}
