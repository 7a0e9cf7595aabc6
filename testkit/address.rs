//! Loopback addresses reserved for one test or benchmark.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};

/// The standard ports.
pub(crate) const HTTP: u16 = 9999;
pub(crate) const RESP: u16 = 9379;
pub(crate) const GRPC: u16 = 8001;
pub(crate) const RAFT: u16 = 7000;
pub(crate) const ADMIN: u16 = 2112;

/// The addresses 127.N.0.0 to 127.N.255.255, for an N that no other test or benchmark on this machine uses.
///
/// The reservation is a bound socket, so it is released however the process exits.
#[derive(Debug)]
pub(crate) struct Block {
    number: u8,
    _claim: TcpListener,
}

impl Block {
    /// Reserves the first free block. 127.0 is left for manual use.
    pub(crate) fn claim() -> Self {
        (1..=255)
            .find_map(|number| {
                let claim = TcpListener::bind((Ipv4Addr::new(127, number, 0, 1), GRPC)).ok()?;
                Some(Self {
                    number,
                    _claim: claim,
                })
            })
            .expect("fewer than 255 tests run at once")
    }

    /// The address of the node with this index, from 0: 127.N.1.1 and up.
    pub(crate) fn node(&self, index: usize) -> Ipv4Addr {
        self.host(1, index)
    }

    /// The address of the frontend with this index, from 0: 127.N.2.1 and up.
    pub(crate) fn frontend(&self, index: usize) -> Ipv4Addr {
        self.host(2, index)
    }

    /// The address of the node with this index after it has moved: 127.N.3.1 and up.
    pub(crate) fn moved(&self, index: usize) -> Ipv4Addr {
        self.host(3, index)
    }

    /// An address for a service outside the cluster that nodes connect to: 127.N.4.1.
    pub(crate) fn outside(&self) -> Ipv4Addr {
        self.host(4, 0)
    }

    /// The address 127.N.`kind`.1 and up, by an index from 0. Kinds up to 4 are reserved by the methods above.
    pub(crate) fn host(&self, kind: u8, index: usize) -> Ipv4Addr {
        let last = u8::try_from(index + 1).expect("the index fits in an address");
        Ipv4Addr::new(127, self.number, kind, last)
    }
}

/// Whether nothing listens on `address`.
pub(crate) fn is_free(address: SocketAddr) -> bool {
    TcpListener::bind(address).is_ok()
}
