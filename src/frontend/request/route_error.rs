//! Routing errors, which `gate` and `route` return and `problem` converts to client errors.

/// The reason that a request got no response from a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::frontend) enum RouteError {
    /// No eligible member is reachable, or the retry budget is exhausted.
    Unreachable,
    /// The limit in this setting was reached.
    Overloaded(&'static str),
    /// The request's deadline passed.
    Deadline,
    /// An invalidation was sent, and may or may not have been applied.
    Unknown,
    /// The members did not agree on the key's owner in time.
    Unsettled,
}
