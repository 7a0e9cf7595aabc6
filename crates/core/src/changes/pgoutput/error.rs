//! The reasons why a replication stream cannot continue. Pure.

/// Why a replication stream cannot continue.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The server sent an error with this SQLSTATE.
    #[error("error from PostgreSQL: {message} ({code})")]
    Server {
        /// The five-character SQLSTATE.
        code: String,
        /// The primary message of the error.
        message: String,
    },
    /// The server ended the stream in an orderly way, as it does when it shuts down.
    #[error("the server ended the replication stream")]
    Ended,
    /// A message violates the protocol in the way described.
    #[error("malformed replication stream: {0}")]
    Malformed(&'static str),
    /// A message has this unexpected type byte.
    #[error("unexpected message type {0:#04x} in the replication stream")]
    UnknownMessage(u8),
    /// The table descriptions exceed the memory limit. This includes dropped tables, because the stream does not report
    /// drops.
    #[error("the replication stream has described too many tables")]
    TooManyRelations,
}
