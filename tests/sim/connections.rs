//! The origin connection budget, without a simulated origin. Each member opens its whole share and closes excess
//! connections after a delay. No member may ever hold more than the state allows.

use gcache_core::topology::commands::Command;
use gcache_core::topology::connections::{Connections, allowed};
use gcache_core::topology::model::connections::least;
use gcache_core::topology::state::State;
use gcache_types::ids::{Millis, NodeId};

use crate::dice::Dice;
use crate::lapses::Lapse;
use crate::leases::Leasing;
use crate::violation::{Checked, Promise, ensure};
use crate::world::World;

/// The connections that a member wants: enough that the budget is always scarce.
const WANTED: u32 = 30;

/// The probability, per mille, that a member closes its excess connections on a tick.
pub(crate) const CLOSES: u32 = 300;

/// Members that may join after the budget is set. A member without a share would wait forever.
const COMING: usize = 8;

/// The maximum by which the budget exceeds the minimum for all these members.
const MORE_MAX: u64 = 40;

/// The connections of one node.
#[derive(Debug, Default)]
pub(crate) struct Open {
    count: u32,
    /// Injected bug: it uses its whole share before it holds a lease.
    never_waits: bool,
}

impl Open {
    pub(crate) fn new(lapse: Option<Lapse>) -> Self {
        Self {
            count: 0,
            never_waits: lapse == Some(Lapse::ShareBeforeLease),
        }
    }
}

impl Leasing {
    /// Opens connections up to this node's share in `state`. Drops the excess only if it `closes`.
    pub(crate) fn connect(&mut self, id: u64, state: &State, closes: bool) {
        let has_had_lease = self.lease.until() > Millis(0) || self.open.never_waits;
        let allowed = allowed(state, NodeId(id), has_had_lease);
        let most = allowed.map_or(WANTED, |most| most.min(WANTED));
        if most >= self.open.count || closes {
            self.open.count = most;
            let share = state.member(NodeId(id)).map(|record| record.share);
            let share = share.filter(|_| has_had_lease);
            self.lease.connects(Connections {
                keeps_to: share.unwrap_or_default().since,
                wanted: WANTED,
            });
        }
    }

    /// Drops the previous process's connections on a restart.
    pub(crate) fn disconnect(&mut self) {
        self.open.count = 0;
    }
}

/// The command that sets the cluster's connection budget.
pub(crate) fn command(dice: &mut Dice, state: &State) -> Command {
    let least = least(state.members().len() + COMING);
    Command::SetConnections(least + dice.within(0..MORE_MAX) as u32)
}

impl World {
    /// Checks that each member is within its share in the newest state.
    pub(crate) fn check_connections(&self) -> Checked {
        if self.wild.is_some() {
            // A node that starts from an old copy of its log does not know which connections it released.
            return Ok(());
        }
        let states = self.nodes.values().filter_map(|node| node.state.as_deref());
        let states = states.chain([self.checks.log.state()]);
        let Some(newest) = states.max_by_key(|state| state.epoch()) else {
            return Ok(());
        };
        if !newest.shares_connections() {
            return Ok(());
        }
        for node in self.nodes.values().filter(|node| node.is_up()) {
            let Some((leasing, record)) = node.leasing.as_ref().zip(newest.member(NodeId(node.id)))
            else {
                continue;
            };
            let (open, held) = (leasing.open.count, record.share.held);
            ensure(open <= held, Promise::SharesAreKept, || {
                format!(
                    "node {} has {open} connections, but its share is {held}",
                    node.id
                )
            })?;
        }
        Ok(())
    }
}
