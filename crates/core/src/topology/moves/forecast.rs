//! A dry run of membership changes, which predicts the resulting partition moves. Pure.
//!
//! The leader uses the same placement algorithm, table and member IDs, so the forecast is exact unless the topology
//! changes in the meantime.

use std::collections::BTreeMap;

use crate::topology::model::member::{MAX_WEIGHT, Member, MemberRecord, MemberStatus, Zone};
use crate::topology::model::partitions::PartitionTable;
use crate::topology::placement::place;
use crate::topology::state::State;
use gcache_types::ids::{Epoch, NodeId};

/// The reason why a change is impossible.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ForecastError {
    /// No member has the name.
    #[error("member {name:?} does not exist: the members are {known}")]
    Unknown {
        /// The name.
        name: String,
        /// The existing member names.
        known: String,
    },
    /// The new member's name is already in use.
    #[error("{0:?} is already a member")]
    Taken(String),
    /// The weight is out of range.
    #[error("weight must be an integer from 1 to {MAX_WEIGHT}, got {0}")]
    Weight(u32),
    /// No eligible owner would remain.
    #[error("no member would remain up")]
    Nobody,
}

/// A membership change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// A new member joins.
    Join {
        /// The member's name.
        name: String,
        /// The member's zone. Defaults to the zone with the lowest total weight.
        zone: Option<String>,
        /// The member's weight. Defaults to the mean weight of the members that are up.
        weight: Option<u32>,
    },
    /// The named member leaves.
    Leave(String),
    /// The named member's weight changes.
    Weight(String, u32),
}

/// A member's partition counts before and after the change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Share {
    /// The member after the change.
    pub member: Member,
    /// Partitions owned before the change.
    pub before: usize,
    /// Partitions owned after the change.
    pub after: usize,
    /// Partitions that move to the member.
    pub gained: usize,
    /// Partitions that move away from the member.
    pub lost: usize,
}

/// The moves that a change would cause.
#[derive(Clone, Debug)]
pub struct Forecast {
    /// Every member's share, sorted by ID.
    pub shares: Vec<Share>,
    /// The number of partitions moved, by source and target.
    pub moved: BTreeMap<(NodeId, NodeId), usize>,
}

impl Forecast {
    /// Forecasts the moves caused by applying all `changes` together.
    ///
    /// # Errors
    /// [`ForecastError`], for the first change that cannot be made.
    pub fn of(state: &State, changes: &[Change]) -> Result<Self, ForecastError> {
        let mut members: Vec<Member> = state.members().map(MemberRecord::member).collect();
        let mut next_id = state.next_node();
        for change in changes {
            apply(&mut members, &mut next_id, change)?;
        }
        if !members.iter().any(Member::may_own) {
            return Err(ForecastError::Nobody);
        }
        let before = state.table();
        let after = place(&members, Some(before), Epoch(state.epoch().0 + 1));
        Ok(Self::between(members, before, &after))
    }

    fn between(mut members: Vec<Member>, before: &PartitionTable, after: &PartitionTable) -> Self {
        members.sort_unstable_by_key(|member| member.id);
        let mut moved = BTreeMap::new();
        let (mut gained, mut lost) = (BTreeMap::new(), BTreeMap::new());
        for (partition, old) in before.iter() {
            let planned = after[partition];
            if old.owner == planned.owner {
                continue;
            }
            for (id, count) in [(old.owner, &mut lost), (planned.owner, &mut gained)] {
                if let Some(id) = id {
                    *count.entry(id).or_default() += 1;
                }
            }
            if let (Some(from), Some(to)) = (old.owner, planned.owner) {
                *moved.entry((from, to)).or_default() += 1;
            }
        }
        let share = |member: Member| Share {
            before: before.owned_by(member.id),
            after: after.owned_by(member.id),
            gained: gained.get(&member.id).copied().unwrap_or_default(),
            lost: lost.get(&member.id).copied().unwrap_or_default(),
            member,
        };
        Self {
            shares: members.into_iter().map(share).collect(),
            moved,
        }
    }
}

fn apply(
    members: &mut Vec<Member>,
    next_id: &mut NodeId,
    change: &Change,
) -> Result<(), ForecastError> {
    match change {
        Change::Join { name, zone, weight } => {
            if members.iter().any(|member| *member.name == **name) {
                return Err(ForecastError::Taken(name.clone()));
            }
            let zone = zone.as_deref().map(Zone::new);
            let weight = weight.map_or_else(|| Ok(mean_weight(members)), check_weight)?;
            members.push(Member {
                id: *next_id,
                name: name.as_str().into(),
                host: "".into(),
                grpc_port: 0,
                zone: zone.unwrap_or_else(|| lightest_zone(members)),
                weight,
                status: MemberStatus::Up,
            });
            next_id.0 += 1;
        }
        Change::Leave(name) => find_member(members, name)?.status = MemberStatus::Leaving,
        Change::Weight(name, weight) => find_member(members, name)?.weight = check_weight(*weight)?,
    }
    Ok(())
}

fn check_weight(weight: u32) -> Result<u32, ForecastError> {
    match weight {
        1..=MAX_WEIGHT => Ok(weight),
        _ => Err(ForecastError::Weight(weight)),
    }
}

fn find_member<'a>(members: &'a mut [Member], name: &str) -> Result<&'a mut Member, ForecastError> {
    let index = members.iter().position(|member| *member.name == *name);
    match index {
        Some(index) => Ok(&mut members[index]),
        None => {
            let names: Vec<_> = members.iter().map(|member| &*member.name).collect();
            Err(ForecastError::Unknown {
                name: name.to_owned(),
                known: names.join(", "),
            })
        }
    }
}

fn mean_weight(members: &[Member]) -> u32 {
    let up: Vec<_> = members.iter().filter(|member| member.may_own()).collect();
    let total_weight: u64 = up.iter().map(|member| u64::from(member.weight)).sum();
    let mean = total_weight.checked_div(up.len() as u64).unwrap_or(1);
    u32::try_from(mean).unwrap_or(MAX_WEIGHT).max(1)
}

/// The zone with the lowest total weight, where a new member best balances the zones.
fn lightest_zone(members: &[Member]) -> Zone {
    let mut zones: BTreeMap<&Zone, u64> = BTreeMap::new();
    for member in members.iter().filter(|member| member.may_own()) {
        *zones.entry(&member.zone).or_default() += u64::from(member.weight);
    }
    let lightest = zones.into_iter().min_by_key(|(_, weight)| *weight);
    lightest.map_or_else(|| Zone::new("default"), |(zone, _)| zone.clone())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topology::commands::{Command, Joiner, SetStatus};
    use crate::topology::fixtures;
    use gcache_types::hash::PARTITIONS;
    use gcache_types::ids::ClusterId;

    fn joiner(name: &str, zone: &str) -> Joiner {
        Joiner {
            zone: Zone::new(zone),
            weight: 256,
            ..fixtures::named(name)
        }
    }

    /// A balanced cluster with `n1` and `n2` in zone `a`, and `n3` in zone `b`.
    fn state() -> State {
        let mut state = State::founded(ClusterId(1), joiner("n1", "a"));
        for (name, zone) in [("n2", "a"), ("n3", "b")] {
            join_and_rebalance(&mut state, joiner(name, zone));
        }
        state
    }

    /// Joins a node, marks it up and rebalances.
    fn join_and_rebalance(state: &mut State, joiner: Joiner) {
        let (id, incarnation) = (state.next_node(), joiner.incarnation);
        state.apply(&Command::Join(joiner)).unwrap();
        let up = SetStatus {
            id,
            incarnation,
            status: MemberStatus::Up,
        };
        state.apply(&Command::SetStatus(up)).unwrap();
        while let Some(assign) = state.plan_assign() {
            state.apply(&assign).unwrap();
        }
    }

    fn join(name: &str) -> Change {
        Change::Join {
            name: name.into(),
            zone: None,
            weight: None,
        }
    }

    #[test]
    fn the_forecast_of_a_join_is_accurate() {
        let mut state = state();
        let forecast = Forecast::of(&state, &[join("n4")]).unwrap();
        let fourth = forecast.shares.last().unwrap();
        assert_eq!(
            (fourth.member.zone.as_str(), fourth.member.weight),
            ("b", 256)
        );
        assert_eq!(
            (fourth.before, fourth.after, fourth.gained),
            (0, 1024, 1024)
        );
        assert_eq!(forecast.moved.values().sum::<usize>(), 1024);
        join_and_rebalance(&mut state, joiner("n4", "b"));
        for share in forecast.shares {
            assert_eq!(state.table().owned_by(share.member.id), share.after);
        }
    }

    #[test]
    fn a_leaving_member_loses_all_and_changes_add_up() {
        let changes = [
            Change::Leave("n2".into()),
            join("n4"),
            Change::Weight("n3".into(), 512),
        ];
        let forecast = Forecast::of(&state(), &changes).unwrap();
        let after: Vec<_> = forecast.shares.iter().map(|share| share.after).collect();
        assert_eq!((after.iter().sum::<usize>(), after[1]), (PARTITIONS, 0));
        assert_eq!(after[2], 2 * after[0]);
        for share in &forecast.shares {
            assert_eq!(share.before + share.gained - share.lost, share.after);
        }
    }

    #[test]
    fn impossible_changes_are_reported() {
        let state = state();
        let error_for = |changes: &[Change]| Forecast::of(&state, changes).unwrap_err().to_string();
        assert_eq!(error_for(&[join("n1")]), "\"n1\" is already a member");
        let unknown = "member \"n9\" does not exist: the members are n1, n2, n3";
        assert_eq!(error_for(&[Change::Leave("n9".into())]), unknown);
        assert!(error_for(&[Change::Weight("n1".into(), 0)]).contains("from 1 to 1000000"));
        let all = ["n1", "n2", "n3"].map(|name| Change::Leave(name.into()));
        assert_eq!(error_for(&all), "no member would remain up");
    }
}
