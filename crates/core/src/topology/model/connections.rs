//! The cluster's per-server origin connection budget, and each member's share of it. Pure.
//!
//! [`crate::topology::connections`] allocates the shares.

use gcache_types::ids::Epoch;

/// The default budget. With this value, the nodes also limit themselves to a fraction of what the server allows.
pub const CONNECTIONS: u32 = 80;

/// The maximum budget.
pub const CONNECTIONS_MAX: u32 = 10_000;

/// Connections reserved for new members, so that they need not wait for others to release connections.
pub(crate) const SPARE: u32 = 2;

/// The maximum initial share, equal to a node's default connection limit.
const MAX_INITIAL_SHARE: u32 = 8;

/// The user-facing name of the setting.
pub const NAME: &str = "origin.connections";

/// A member's share of the connections to each server.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Share {
    /// The current connection limit.
    pub most: u32,
    /// Connections that may still be open under an earlier limit, and so cannot be reallocated. At least `most`.
    pub held: u32,
    /// The epoch in which `most` last changed.
    pub since: Epoch,
}

impl Share {
    /// The initial share of a member that joins in epoch `since`. Leaves half of the `free` connections for concurrent
    /// joins.
    #[must_use]
    pub fn first(free: u32, since: Epoch) -> Self {
        let limit = free.div_ceil(2).min(MAX_INITIAL_SHARE);
        Self {
            most: limit,
            held: limit,
            since,
        }
    }
}

/// The minimum budget for this number of members.
#[must_use]
pub fn least(members: usize) -> u32 {
    u32::try_from(members)
        .unwrap_or(u32::MAX)
        .saturating_add(SPARE)
}

/// Returns an error message if the budget is out of range for this number of members.
#[must_use]
pub fn mistake(connections: u32, members: usize) -> Option<String> {
    let min = least(members);
    if connections < min {
        return Some(format!(
            "{NAME} {connections} is less than {min}: each member needs one (currently {members}), and {SPARE} \
             are reserved for new members"
        ));
    }
    let exceeds_max = connections > CONNECTIONS_MAX;
    exceeds_max.then(|| format!("{NAME} {connections} exceeds the maximum of {CONNECTIONS_MAX}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn initial_shares_leave_connections_for_concurrent_joiners() {
        let (mut free, mut initial_shares) = (60, Vec::new());
        while free > 0 {
            let share = Share::first(free, Epoch(1));
            free -= share.most;
            initial_shares.push(share.most);
        }
        assert_eq!(initial_shares, [8, 8, 8, 8, 8, 8, 6, 3, 2, 1]);
        assert_eq!(Share::first(0, Epoch(1)).most, 0);
    }

    #[test]
    fn a_budget_has_one_connection_per_member_and_a_reserve_for_new_ones() {
        assert_eq!((mistake(5, 3), mistake(CONNECTIONS_MAX, 256)), (None, None));
        assert_eq!(
            mistake(4, 3).unwrap(),
            "origin.connections 4 is less than 5: each member needs one (currently 3), and 2 are reserved for \
             new members"
        );
        assert!(mistake(CONNECTIONS_MAX + 1, 1).is_some());
    }
}
