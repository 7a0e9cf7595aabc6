//! The connections that a cluster may have to each server of its origin, and what each member has of them. Pure.
//!
//! [`crate::topology::connections`] shares them out.

use crate::ids::Epoch;

/// How many connections a cluster may have to each server, where no operator has set it: fewer than the hundred that
/// PostgreSQL takes by default.
pub const CONNECTIONS: u32 = 80;

/// The most that an operator may set.
pub const CONNECTIONS_MAX: u32 = 10_000;

/// How many are kept for members to come, so that a newcomer need not wait until others have closed some.
pub const SPARE: u32 = 2;

/// The most that a newcomer gets at once: as many as a node may have by default.
const FIRST_MAX: u32 = 8;

/// The name of the setting, as operators have it.
pub const NAME: &str = "origin.connections";

/// What one member has of the connections to each server.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Share {
    /// How many it may have.
    pub most: u32,
    /// How many it may still have by an earlier share: never fewer than `most`. Nobody else gets these.
    pub held: u32,
    /// The epoch that made `most` what it is.
    pub since: Epoch,
}

impl Share {
    /// The share of a member that comes in the epoch `since`, while `free` connections belong to nobody. Half of them
    /// stay for those who come with it.
    #[must_use]
    pub fn first(free: u32, since: Epoch) -> Self {
        let most = free.div_ceil(2).min(FIRST_MAX);
        Self {
            most,
            held: most,
            since,
        }
    }
}

/// The fewest connections that so many members can share.
#[must_use]
pub fn least(members: usize) -> u32 {
    u32::try_from(members)
        .unwrap_or(u32::MAX)
        .saturating_add(SPARE)
}

/// What is wrong with this number for so many members, in words for an operator.
#[must_use]
pub fn mistake(connections: u32, members: usize) -> Option<String> {
    let least = least(members);
    if connections < least {
        return Some(format!(
            "{NAME} {connections} is less than {least}: each member needs one (currently {members}), and {SPARE} \
             are reserved for new members"
        ));
    }
    let is_too_many = connections > CONNECTIONS_MAX;
    is_too_many.then(|| format!("{NAME} {connections} exceeds the maximum of {CONNECTIONS_MAX}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn newcomers_leave_some_to_those_who_come_with_them() {
        let (mut free, mut firsts) = (60, Vec::new());
        while free > 0 {
            let share = Share::first(free, Epoch(1));
            free -= share.most;
            firsts.push(share.most);
        }
        assert_eq!(firsts, [8, 8, 8, 8, 8, 8, 6, 3, 2, 1]);
        assert_eq!(Share::first(0, Epoch(1)).most, 0);
    }

    #[test]
    fn a_budget_has_one_for_each_member_and_some_for_members_to_come() {
        assert_eq!((mistake(5, 3), mistake(CONNECTIONS_MAX, 256)), (None, None));
        assert_eq!(
            mistake(4, 3).unwrap(),
            "origin.connections 4 is less than 5: each member needs one (currently 3), and 2 are reserved for \
             new members"
        );
        assert!(mistake(CONNECTIONS_MAX + 1, 1).is_some());
    }
}
