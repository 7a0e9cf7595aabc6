//! How a read may use the cache, and which responses satisfy `Cache-Control: no-cache`. Pure.

use bytes::Bytes;

use gcache_core::changes::{After, Position};
use gcache_core::topology::model::group::CacheGroup;
use gcache_rpc::pipeline::{after, replica_read};
use gcache_rpc::proto::{Answer, Call, Detail, Op, Role, Status, Via};
use gcache_rpc::wire::Reply;
use gcache_types::ids::NodeId;

/// How one key is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReadMode {
    /// From the cache, with a load on a miss.
    Normal,
    /// As `Normal`, for a client that cannot see the `behind` mark.
    Unmarked,
    /// As `Unmarked`, for a result whose version is behind.
    Behind,
    /// From the cache only.
    CachedOnly,
    /// Like the modes above, but the value must reflect the given commits.
    After { after: After, cached_only: bool },
    /// After an acknowledged invalidation, which only an active owner is guaranteed to have applied.
    Reload,
    /// From the primary, by a load that starts after the request did.
    ///
    /// The node is called as a last resort. In that role every release ignores cached entries and replicas and stores
    /// nothing, but it may join a load that is already running.
    Bypass {
        /// The node at which this read has already joined a running load and waited for it to complete.
        waited_at: Option<NodeId>,
    },
}

impl ReadMode {
    /// The first attempt of a bypass.
    pub(crate) const BYPASS: Self = Self::Bypass { waited_at: None };

    /// Returns the equivalent mode for a read that must reflect the commits in `after`. A reload already reflects all
    /// commits.
    pub(crate) fn after(self, after: Option<After>) -> Self {
        match after {
            Some(after) if self.allows_cached() => {
                let cached_only = self.is_cached_only();
                Self::After { after, cached_only }
            }
            _ => self,
        }
    }

    /// Returns the equivalent mode that loads nothing.
    pub(crate) fn cached_only(self) -> Self {
        match self {
            Self::After { after, .. } => Self::CachedOnly.after(Some(after)),
            _ => Self::CachedOnly,
        }
    }

    pub(crate) fn is_cached_only(self) -> bool {
        self.call(Role::Owner).0 == Op::Cached
    }

    /// Whether a value loaded before the request may be served.
    pub(crate) fn allows_cached(self) -> bool {
        matches!(
            self,
            Self::Normal | Self::Unmarked | Self::Behind | Self::CachedOnly | Self::After { .. }
        )
    }

    /// Whether the near cache may serve the read, or be filled by it.
    pub(crate) fn allows_near_cache(self) -> bool {
        matches!(self, Self::Normal | Self::Unmarked | Self::CachedOnly) || self.token().is_some()
    }

    /// The position that a near-cache entry must reflect.
    #[inline]
    pub(crate) fn token(self) -> Option<Position> {
        match self {
            Self::After {
                after: After::Position(token),
                ..
            } => Some(token),
            _ => None,
        }
    }

    /// Lets the owner wait for a reload if the key is behind and the client would not notice.
    #[inline]
    pub(crate) fn allow_wait(self, call: &mut Call, group: &CacheGroup) {
        if self == Self::Unmarked && group.definition.is_followed() {
            call.set_op(Op::GetUnmarked);
        }
    }

    /// Tells a last resort that the read is no bypass, so that it may use its cache while it is isolated.
    #[inline]
    pub(crate) fn mark_last_resort(self, call: &mut Call, role: Role) {
        if role == Role::LastResort && matches!(self, Self::Normal | Self::Unmarked) {
            call.set_op(Op::GetLastResort);
        }
    }

    /// Adds the mode's consistency requirement to `call`, and returns the bytes to send as its key.
    #[inline]
    pub(crate) fn attach(self, call: &mut Call, key: Bytes) -> Bytes {
        match self {
            Self::After { after, .. } => after::attach(after, call, &key),
            Self::Behind => {
                call.set_op(Op::GetBehind);
                key
            }
            _ => key,
        }
    }

    /// The operation and role to send to a node that has `role` for the key.
    pub(crate) fn call(self, role: Role) -> (Op, Role) {
        match self {
            Self::CachedOnly
            | Self::After {
                cached_only: true, ..
            } => (Op::Cached, role),
            Self::Normal | Self::Unmarked | Self::Behind | Self::Reload | Self::After { .. } => {
                (Op::Get, role)
            }
            Self::Bypass { .. } => (Op::Get, Role::LastResort),
        }
    }

    /// Checks the reply to a read that requires a current value. A row from a replica is replaced with an error. For
    /// other replies, returns the result of [`repeat`](Self::repeat).
    pub(crate) fn check(self, node: NodeId, role: Role, reply: &mut Reply) -> Option<Self> {
        if !replica_read::is_marked(&reply.answer) {
            return self.repeat(node, role, &reply.answer);
        }
        reply.value.clear();
        reply.answer = Answer {
            status: Status::OriginUnavailable.into(),
            via: Via::Miss.into(),
            message: replica_read::REFUSED.to_owned(),
            ..Answer::default()
        };
        None
    }

    /// Returns the mode in which to repeat the read, if this response of `node` in `role` may predate the request.
    fn repeat(self, node: NodeId, role: Role, response: &Answer) -> Option<Self> {
        match self {
            Self::Normal
            | Self::Unmarked
            | Self::Behind
            | Self::CachedOnly
            | Self::After { .. } => None,
            Self::Reload => {
                // The `behind` mark can mask the `standby` and `isolated` marks.
                let is_degraded = match response.detail() {
                    Detail::Standby | Detail::Isolated | Detail::Behind => true,
                    Detail::None | Detail::Peek | Detail::Hot | Detail::Replica => false,
                };
                (is_degraded || role != Role::Owner).then_some(Self::BYPASS)
            }
            // A node has one joinable load per key and role, so the next load starts after the joined load.
            Self::Bypass { waited_at } => {
                let may_be_older = response.collapsed && waited_at != Some(node);
                may_be_older.then_some(Self::Bypass {
                    waited_at: Some(node),
                })
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn new_response(detail: Detail, collapsed: bool) -> Answer {
        Answer {
            detail: detail as i32,
            collapsed,
            ..Answer::default()
        }
    }

    #[test]
    fn a_reload_accepts_only_an_active_owner() {
        for (role, detail, is_accepted) in [
            (Role::Owner, Detail::None, true),
            (Role::Owner, Detail::Peek, true),
            (Role::Owner, Detail::Standby, false),
            (Role::Owner, Detail::Isolated, false),
            (Role::Standby, Detail::None, false),
            (Role::LastResort, Detail::None, false),
        ] {
            let response = new_response(detail, true);
            let next = ReadMode::Reload.repeat(NodeId(1), role, &response);
            assert_eq!(next, (!is_accepted).then_some(ReadMode::BYPASS));
            assert_eq!(ReadMode::Normal.repeat(NodeId(1), role, &response), None);
        }
    }

    #[test]
    fn a_reload_does_not_accept_a_value_that_is_behind() {
        let mut response = Answer::default();
        gcache_rpc::pipeline::behind::mark(&mut response);
        let next = ReadMode::Reload.repeat(NodeId(1), Role::Owner, &response);
        assert_eq!(next, Some(ReadMode::BYPASS));
    }

    #[test]
    fn a_row_from_a_replica_satisfies_neither_a_reload_nor_a_bypass() {
        for mode in [ReadMode::Reload, ReadMode::BYPASS] {
            let mut reply = Reply {
                answer: Answer::default(),
                value: "old".into(),
            };
            replica_read::mark(&mut reply.answer);
            assert_eq!(mode.check(NodeId(1), Role::Owner, &mut reply), None);
            assert_eq!(reply.answer.status(), Status::OriginUnavailable);
            assert!(reply.value.is_empty() && !replica_read::is_marked(&reply.answer));
        }
    }

    #[test]
    fn a_bypass_accepts_a_shared_load_only_after_waiting_for_one_at_the_same_node() {
        let repeat = |mode: ReadMode, node, collapsed| {
            let response = new_response(Detail::None, collapsed);
            mode.repeat(NodeId(node), Role::LastResort, &response)
        };
        assert_eq!(repeat(ReadMode::BYPASS, 1, false), None);
        let second = repeat(ReadMode::BYPASS, 1, true).unwrap();
        assert_eq!(repeat(second, 1, true), None);
        assert!(repeat(second, 2, true).is_some());
    }
}
