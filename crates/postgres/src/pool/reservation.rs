//! Divides a node's connections to the primary between loads and following changes. Pure.

/// The inputs from which the connection limits are computed.
#[derive(Clone, Copy, Debug, Default)]
pub struct Budget {
    /// The node's share of `origin.connections`, if the cluster has assigned shares.
    pub share: Option<usize>,
    /// The connections outside the pool. They count against the share, but not against `origin.max_connections`.
    pub reserved: usize,
    /// What the server's own limit leaves for the whole cluster, unless the operator has set `origin.connections`.
    pub(crate) default_limit: Option<usize>,
    pub members: usize,
    /// The connections that all members together set aside for following changes.
    pub(crate) cluster_reserved: usize,
}

/// The resulting limits.
#[derive(Debug, PartialEq, Eq)]
pub struct Limits {
    pub total: usize,
    pub pool: usize,
}

impl Budget {
    /// Lowers `max_connections` to this node's part of the default limit, but not below one.
    pub(crate) fn for_loads(self, max_connections: usize) -> usize {
        self.default_limit.map_or(max_connections, |limit| {
            let part = limit.saturating_sub(self.cluster_reserved) / self.members.max(1);
            max_connections.min(part.max(1))
        })
    }

    /// Reserved connections take priority, but at least one connection remains for loads.
    pub fn limits(self, max_connections: usize) -> Limits {
        let desired = self.for_loads(max_connections) + self.reserved;
        let total = self.share.map_or(desired, |share| share.min(desired));
        let pool = total.saturating_sub(self.reserved).max(total.min(1));
        Limits { total, pool }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reserved_connections_stay_within_the_share_and_leave_one_for_loads() {
        for (share, reserved, total, pool) in [
            (None, 0, 8, 8),
            (None, 3, 11, 8),
            (Some(20), 3, 11, 8),
            (Some(6), 0, 6, 6),
            (Some(6), 3, 6, 3),
            (Some(2), 3, 2, 1),
            (Some(0), 3, 0, 0),
        ] {
            let budget = Budget {
                share,
                reserved,
                ..Budget::default()
            };
            assert_eq!(budget.limits(8), Limits { total, pool });
        }
    }
}
