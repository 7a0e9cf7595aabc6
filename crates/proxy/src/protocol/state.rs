//! The state of the protocol on one connection, as the state machines see it. Pure.

/// What the relay knows about the connection at an event.
#[derive(Clone, Copy, Default)]
pub(crate) struct RelayState {
    /// As of the last `ReadyForQuery`.
    pub(crate) status: u8,
    /// Whether a transaction block is open after the pending requests.
    pub(crate) is_in_transaction: bool,
    /// Whether nothing but `BEGIN` has been executed since the server was last idle.
    pub(crate) is_quiet: bool,
    /// Whether no reply is outstanding.
    pub(crate) is_answered: bool,
    /// Whether the last request awaits a `Sync`.
    pub(crate) is_batch_open: bool,
    /// Whether the server ignores all requests up to a `Sync`.
    pub(crate) is_skipping: bool,
    /// Whether replies can no longer be matched with requests.
    pub(crate) is_lost: bool,
    /// Whether the client has too much unread output for another result.
    pub(crate) is_congested: bool,
}
