//! The guarantee: a read that begins after an acknowledged invalidation returns no older version.

use gcache_core::cache::Role;
use gcache_core::ownership::read_action;

use super::world::KEYS;
use crate::queue::{MILLISECOND, Micros};

/// How a call was served, as far as the guarantee depends on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Detail {
    Owner,
    Standby,
    /// By a standby, from a copy of the owner's entry.
    Copy,
    LastResort,
    Isolated,
}

impl Detail {
    /// The detail that a client sees in a response from this role.
    pub(super) fn of(role: Role, detail: read_action::Detail) -> Self {
        match (detail, role) {
            (read_action::Detail::Isolated, _) => Self::Isolated,
            (_, Role::Owner) => Self::Owner,
            (_, Role::Standby) => Self::Standby,
            (_, Role::LastResort) => Self::LastResort,
        }
    }
}

/// The maximum duration of a load.
pub(super) const LOAD_MAX: Micros = 500 * MILLISECOND;

/// The maximum age of a standby or last-resort response when the read begins: 2 s on a clock that is 1% slow.
const STAND_IN_MAX: Micros = 2_021 * MILLISECOND;

/// The acknowledgments that clients have received.
#[derive(Default)]
pub(super) struct Oracle {
    /// By key: the time of each acknowledgment, and the oldest version that may be served after it.
    floors: [Vec<(Micros, u64)>; KEYS],
    pub(super) broken: Option<String>,
}

impl Oracle {
    /// Records that no version older than `version` may be served from `now` on.
    pub(super) fn acknowledged(&mut self, key: usize, version: u64, now: Micros) {
        self.floors[key].push((now, version));
    }

    /// An entry was sent and received with this much TTL left.
    pub(super) fn transferred(&mut self, sent_ms: i64, received_ms: i64) {
        if received_ms.max(0) != sent_ms.max(0) && self.broken.is_none() {
            self.broken = Some(format!(
                "a transfer changed an entry's remaining TTL from {sent_ms} ms to {received_ms} ms"
            ));
        }
    }

    /// Checks the response to a call that began at `began`.
    pub(super) fn answered(&mut self, key: usize, version: u64, began: Micros, detail: Detail) {
        let by = match detail {
            Detail::Owner | Detail::Copy => began,
            Detail::Standby | Detail::LastResort => began.saturating_sub(STAND_IN_MAX),
            Detail::Isolated => return,
        };
        let known = self.floors[key].iter().filter(|(at, _)| *at <= by);
        let floor = known.map(|(_, version)| *version).max().unwrap_or(0);
        if version < floor && self.broken.is_none() {
            self.broken = Some(format!(
                "key {key} was read at {began} µs and served with version {version} \
                 by {detail:?}, after {floor} was acknowledged"
            ));
        }
    }
}
