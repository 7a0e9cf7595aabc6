//! Where processes run: on separate loopback addresses, or on separate hosts if links are to be cut. In both cases, the
//! caller can reach all of them.

use std::net::Ipv4Addr;
use std::process::Command;

use super::address::Block;
use super::network::{HUB, Network};

/// Assigns addresses, and starts processes at them.
pub(crate) enum Place {
    /// On this machine's loopback.
    Loopback(Block),
    /// On hosts whose links can be cut.
    Apart(Network),
}

impl Place {
    /// Reserves a block of loopback addresses.
    pub(crate) fn loopback() -> Self {
        Self::Loopback(Block::claim())
    }

    /// Creates hosts for the nodes and frontends. The calling thread, and everything that it starts later, moves into a
    /// namespace that reaches all of them. Panics without root.
    pub(crate) fn apart(nodes: usize, frontends: usize) -> Self {
        Self::Apart(Network::new(nodes, frontends))
    }

    /// The network, if the processes have separate hosts.
    pub(crate) fn network(&self) -> Option<&Network> {
        match self {
            Self::Loopback(_) => None,
            Self::Apart(network) => Some(network),
        }
    }

    /// The address of the node with this index, from 0.
    pub(crate) fn node(&self, index: usize) -> Ipv4Addr {
        match self {
            Self::Loopback(block) => block.node(index),
            Self::Apart(network) => network.node(index),
        }
    }

    /// The address of the frontend with this index, from 0.
    pub(crate) fn frontend(&self, index: usize) -> Ipv4Addr {
        match self {
            Self::Loopback(block) => block.frontend(index),
            Self::Apart(network) => network.frontend(index),
        }
    }

    /// The address of the node with this index after it has moved. Panics if the processes have separate hosts.
    pub(crate) fn moved(&self, index: usize) -> Ipv4Addr {
        match self {
            Self::Loopback(block) => block.moved(index),
            Self::Apart(_) => panic!("a host does not move"),
        }
    }

    /// An address for a service outside the cluster that nodes connect to.
    pub(crate) fn outside(&self) -> Ipv4Addr {
        match self {
            Self::Loopback(block) => block.outside(),
            Self::Apart(_) => HUB,
        }
    }

    /// Wraps `command` so that it runs on this host.
    pub(crate) fn command(&self, host: Ipv4Addr, command: Command) -> Command {
        match self {
            Self::Loopback(_) => command,
            Self::Apart(network) => {
                let mut inside = network.at(host);
                inside.arg(command.get_program()).args(command.get_args());
                inside
            }
        }
    }
}
