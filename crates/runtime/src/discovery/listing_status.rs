//! Whether discovery lists an address.

/// Whether discovery lists an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ListingStatus {
    /// The address is a seed, or a seed name resolves to it.
    Yes,
    /// All names have resolved recently and repeatedly, without this address.
    No,
    /// Inconclusive: no seed is a name, or a name's results are insufficient or outdated.
    Unknown,
}
