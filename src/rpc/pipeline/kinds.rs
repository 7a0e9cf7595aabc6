//! Exhaustive enums for the operation of a call and the mark of a response. Pure.
//!
//! The released `Op` and `Detail` enums are frozen, so they lack some wire values, which their generated getters decode
//! as a plain, unmarked read. Clippy bans those getters in favor of the ones defined here.

use crate::rpc::proto::{Answer, Call, Detail, Op};

/// The operation of a call, once `etag` has removed its flags. The discriminants are the wire values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(i32)]
pub(crate) enum Operation {
    Get = Op::Get as i32,
    /// A read that must not load.
    Cached = Op::Cached as i32,
    Delete = Op::Delete as i32,
    Expire = Op::Expire as i32,
    /// `Get` with `Gcache-After` in a suffix of the key.
    GetAfter = 4,
    /// `Cached` with `Gcache-After` in a suffix of the key.
    CachedAfter = 5,
    /// `Get` of a followed group, for a client that cannot see the `behind` mark. Older nodes decode it as `Get`.
    GetUnmarked = 6,
    /// `Get` at a last resort that an isolated node may serve from its cache. With a plain `Get`, that role always loads.
    /// Older nodes decode it as `Get`.
    GetLastResort = 7,
    /// `GetUnmarked` of a result whose version is behind, so that the result is behind too.
    GetBehind = 8,
}

/// How a response was served, if not normally by the key's owner. The discriminants are the wire values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(i32)]
pub(crate) enum Mark {
    None = Detail::None as i32,
    Standby = Detail::Standby as i32,
    /// By a node without a lease.
    Isolated = Detail::Isolated as i32,
    /// From the previous owner's cache.
    Peek = Detail::Peek as i32,
    NearCache = Detail::Hot as i32,
    /// From a read replica while the primary was unreachable.
    Replica = 5,
    /// Possibly without commits that are older than the group's `max_staleness`.
    Behind = 6,
}

impl Call {
    /// Returns the call's operation. An unknown value decodes as `Get`, the protobuf default.
    #[inline]
    pub(crate) fn operation(&self) -> Operation {
        match self.op {
            op if op == Operation::Cached as i32 => Operation::Cached,
            op if op == Operation::Delete as i32 => Operation::Delete,
            op if op == Operation::Expire as i32 => Operation::Expire,
            op if op == Operation::GetAfter as i32 => Operation::GetAfter,
            op if op == Operation::CachedAfter as i32 => Operation::CachedAfter,
            op if op == Operation::GetUnmarked as i32 => Operation::GetUnmarked,
            op if op == Operation::GetLastResort as i32 => Operation::GetLastResort,
            op if op == Operation::GetBehind as i32 => Operation::GetBehind,
            _ => Operation::Get,
        }
    }
}

impl Answer {
    /// Returns the response's mark. An unknown value decodes as `None`, so a node sends a new mark only to frontends
    /// that have declared support.
    #[inline]
    pub(crate) fn mark(&self) -> Mark {
        match self.detail {
            detail if detail == Mark::Standby as i32 => Mark::Standby,
            detail if detail == Mark::Isolated as i32 => Mark::Isolated,
            detail if detail == Mark::Peek as i32 => Mark::Peek,
            detail if detail == Mark::NearCache as i32 => Mark::NearCache,
            detail if detail == Mark::Replica as i32 => Mark::Replica,
            detail if detail == Mark::Behind as i32 => Mark::Behind,
            _ => Mark::None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_wire_value_has_its_own_variant() {
        for op in 0..=7 {
            assert_eq!(
                Call {
                    op,
                    ..Call::default()
                }
                .operation() as i32,
                op
            );
        }
        for detail in 0..=6 {
            assert_eq!(
                Answer {
                    detail,
                    ..Answer::default()
                }
                .mark() as i32,
                detail
            );
        }
    }
}
