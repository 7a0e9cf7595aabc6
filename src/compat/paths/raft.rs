//! Released paths of `raft` modules that have been renamed.

/// The released path of `raft::driver::injected_bug`.
pub mod mistake {
    pub use crate::raft::driver::injected_bug::InjectedBug as Mistake;
}

/// The released path of `raft::node_directories`.
pub mod graveyard {
    pub use crate::raft::node_directories::NodeDirectories as Graveyard;
}

/// The released path of `raft::transport::address_book`.
pub mod book {
    pub use crate::raft::transport::address_book::{
        Address, AddressEntry as Listing, ParseAddressError as NotAnAddress,
    };
}
