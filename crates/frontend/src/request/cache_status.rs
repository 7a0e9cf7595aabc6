//! Builds `Cache-Status` (RFC 9211), which reports how a value was obtained and whether it is stale or degraded. Pure.

use bytes::BufMut;

use crate::route::Routed;
use gcache_rpc::pipeline::{behind, replica_read};
use gcache_rpc::proto::{Answer, Detail, Role, Status, Via};

/// The `Cache-Status` parameters that mark a value as possibly outdated.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Marks {
    /// The parameter `detail`.
    pub(crate) detail: Option<&'static str>,
    /// Whether the parameter `ttl` is negative because an expired value was served.
    pub(crate) is_stale: bool,
}

impl Marks {
    /// The marks of a node's response to a read.
    pub(crate) fn from_routed(routed: &Routed) -> Self {
        let response = &routed.reply.answer;
        Self {
            detail: detail(response, routed.role).filter(|_| has_cache_status(response.status())),
            is_stale: matches!(response.status(), Status::Ok | Status::Absent)
                && ttl_seconds(response) < 0,
        }
    }
}

/// Whether a response with this status has a `Cache-Status`, because the cache or the origin was consulted.
pub(crate) fn has_cache_status(status: Status) -> bool {
    match status {
        Status::Ok
        | Status::Absent
        | Status::OriginUnavailable
        | Status::OriginTimeout
        | Status::BadStatement
        | Status::BadValue => true,
        Status::NotOwner
        | Status::NoSuchGroup
        | Status::BadKey
        | Status::TooLarge
        | Status::Overloaded
        | Status::Deadline
        | Status::Isolated
        | Status::NotCached
        | Status::Internal => false,
    }
}

/// Returns the `detail` parameter of `Cache-Status`. If several apply, the one that best indicates how outdated the
/// value may be takes precedence.
pub(super) fn detail(response: &Answer, role: Role) -> Option<&'static str> {
    match (response.detail(), role, response.via()) {
        (Detail::Replica, ..) => Some(replica_read::NAME),
        (Detail::Behind, ..) => Some(behind::NAME),
        (Detail::Hot, ..) => Some("hot"),
        (Detail::Isolated, ..) => Some("isolated"),
        (_, Role::LastResort, _) => Some("last-resort"),
        (Detail::Standby, ..) | (_, Role::Standby, _) => Some("standby"),
        (Detail::Peek, ..) => Some("peek"),
        (Detail::None, Role::Owner, Via::StaleIfError) => Some("stale-if-error"),
        (Detail::None, Role::Owner, _) => None,
    }
}

/// The remaining freshness, rounded down. It is negative exactly if an expired value was served.
fn ttl_seconds(response: &Answer) -> i64 {
    let seconds = response.ttl_ms.div_euclid(1000);
    match response.via() {
        Via::Stale | Via::StaleIfError => seconds.min(-1),
        // A row that was loaded for this request is not stale, even if it has no lifetime.
        Via::Miss | Via::Expired if response.detail() != Detail::Peek => seconds.max(0),
        Via::Hit | Via::Miss | Via::Expired => seconds,
    }
}

/// Writes the `Cache-Status` value of a response: at most 90 bytes.
pub(crate) fn cache_status(response: &Answer, role: Role, text: &mut impl BufMut) {
    text.put_slice(b"gcache; ");
    text.put_slice(match response.via() {
        Via::Hit | Via::Stale => &b"hit"[..],
        Via::Miss => b"fwd=miss",
        Via::Expired | Via::StaleIfError => b"fwd=stale",
    });
    if matches!(response.status(), Status::Ok | Status::Absent) {
        text.put_slice(b"; ttl=");
        text.put_slice(itoa::Buffer::new().format(ttl_seconds(response)).as_bytes());
    }
    if response.stored {
        text.put_slice(b"; stored");
    }
    if response.collapsed {
        text.put_slice(b"; collapsed");
    }
    if let Some(detail) = detail(response, role) {
        text.put_slice(b"; detail=");
        text.put_slice(detail.as_bytes());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(via: Via, change: impl FnOnce(&mut Answer), role: Role) -> String {
        let mut response = Answer {
            via: via.into(),
            ttl_ms: 59_900,
            ..Answer::default()
        };
        change(&mut response);
        let mut text = Vec::new();
        cache_status(&response, role, &mut text);
        String::from_utf8(text).unwrap()
    }

    #[test]
    fn cache_status_describes_how_the_response_was_produced() {
        let owner = Role::Owner;
        assert_eq!(status(Via::Hit, |_| (), owner), "gcache; hit; ttl=59");
        assert_eq!(
            status(Via::Miss, |a| a.stored = true, owner),
            "gcache; fwd=miss; ttl=59; stored"
        );
        assert_eq!(
            status(
                Via::Miss,
                |a| (a.stored, a.collapsed) = (true, true),
                Role::Standby
            ),
            "gcache; fwd=miss; ttl=59; stored; collapsed; detail=standby"
        );
        assert_eq!(
            status(Via::Hit, |a| a.set_detail(Detail::Hot), owner),
            "gcache; hit; ttl=59; detail=hot"
        );
        assert_eq!(
            status(Via::Stale, |a| a.ttl_ms = -1, owner),
            "gcache; hit; ttl=-1"
        );
        assert_eq!(
            status(Via::Miss, |a| a.ttl_ms = -1, Role::LastResort),
            "gcache; fwd=miss; ttl=0; detail=last-resort"
        );
        assert_eq!(
            status(Via::Expired, |a| a.ttl_ms = 0, owner),
            "gcache; fwd=stale; ttl=0"
        );
        assert_eq!(
            status(Via::Miss, |a| a.set_status(Status::OriginTimeout), owner),
            "gcache; fwd=miss"
        );
    }

    #[test]
    fn a_read_from_a_replica_has_its_detail_in_every_role() {
        for role in [Role::Owner, Role::Standby, Role::LastResort] {
            let header = status(Via::Miss, replica_read::mark, role);
            assert_eq!(header, "gcache; fwd=stale; ttl=-1; detail=replica");
        }
    }

    #[test]
    fn a_read_that_is_behind_has_its_detail_at_owner_and_standby() {
        for role in [Role::Owner, Role::Standby] {
            let header = status(Via::Hit, behind::mark, role);
            assert_eq!(header, "gcache; hit; ttl=59; detail=behind");
        }
    }
}
