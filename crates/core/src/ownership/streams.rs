//! Derives from a view the transfer and copy streams that a member sends and accepts. Pure.
//!
//! A move sends a partition's entries to its next owner, and copies go to standbys. See [`crate::cache::Feed`] and
//! [`crate::cache::StreamId`] for ordering, and [`mod@crate::topology::moves`] for the steps of a move.

use std::collections::{BTreeMap, BTreeSet};

use crate::cache::{Entry, Phase};
use crate::topology::moves::copies::UnresponsiveStandby;
use crate::topology::view::{Role, View};
use gcache_types::ids::{Epoch, Generation, GroupId, Millis, NodeId, Partition, Tenure};

/// The stamps of copies, by partition.
pub type CopyStamps = BTreeMap<Partition, Tenure>;

/// The partitions that move away from member `me`, by their next owner and their future tenure.
#[must_use]
pub fn moves_out(view: &View, me: NodeId) -> BTreeMap<(NodeId, Tenure), BTreeSet<Partition>> {
    let mut out: BTreeMap<_, BTreeSet<Partition>> = BTreeMap::new();
    for moving in view.moving().iter().filter(|moving| moving.from == me) {
        let partitions = out.entry((moving.to, moving.tenure)).or_default();
        partitions.insert(moving.partition);
    }
    out
}

/// The owners that send entries to member `me`, by the tenure of the move.
#[must_use]
pub fn moves_in(view: &View, me: NodeId) -> BTreeMap<Tenure, BTreeSet<NodeId>> {
    let mut senders: BTreeMap<Tenure, BTreeSet<NodeId>> = BTreeMap::new();
    for moving in view.moving().iter().filter(|moving| moving.to == me) {
        senders
            .entry(moving.tenure)
            .or_default()
            .insert(moving.from);
    }
    senders
}

/// Whether a partition still moves from `from` to `to` for `tenure`.
#[must_use]
pub fn is_moving(view: &View, (from, to): (NodeId, NodeId), tenure: Tenure) -> bool {
    let mut moving = view.moving().iter();
    moving.any(|moving| (moving.from, moving.to, moving.tenure) == (from, to, tenure))
}

/// Whether the move for `tenure` has made `to` the owner of `partition`.
#[must_use]
pub fn has_moved(view: &View, to: NodeId, tenure: Tenure, partition: Partition) -> bool {
    view.is_owner(to, partition) && view.route_of(partition).tenure == tenure
}

/// Whether `me` should keep accepting entries of `partition` for `tenure`: the move is pending or complete, or the view
/// predates the tenure.
#[must_use]
pub fn expects(view: &View, me: NodeId, partition: Partition, tenure: Tenure) -> bool {
    let moving = view.moving_of(partition);
    let is_incoming = moving.is_some_and(|moving| moving.to == me);
    let route = view.route_of(partition);
    let has_arrived =
        view.is_owner(me, partition) && (route.tenure == tenure || route.inherits == Some(tenure));
    is_incoming || has_arrived || view.epoch().0 < tenure.0
}

/// Whether `me` should keep accepting copies of `partition` with `stamp`: it is the standby, or the view predates the
/// stamp.
#[must_use]
pub fn expects_copies(view: &View, me: NodeId, partition: Partition, stamp: Tenure) -> bool {
    let is_standby = view.role_of(me, partition) == Role::Standby
        && view.copies_of(partition).stamp() == Some(stamp);
    is_standby || view.epoch().0 < stamp.0
}

/// Whether `me` may start accepting copies with `stamp`. The owner may not, unless its view predates the stamp, in
/// which case it is about to become the standby.
#[must_use]
pub fn may_keep_copies(view: &View, me: NodeId, partition: Partition, stamp: Tenure) -> bool {
    view.epoch().0 < stamp.0 || !view.is_owner(me, partition)
}

/// Returns the sorted groups that have copies and, for each standby, the `partitions` that `me` copies to it with their
/// stamps.
#[must_use]
pub fn copies_out(
    view: &View,
    me: NodeId,
    partitions: impl Iterator<Item = Partition>,
) -> (Box<[GroupId]>, BTreeMap<NodeId, CopyStamps>) {
    let copied = view
        .cache_groups()
        .filter(|group| group.definition.copies > 1);
    let mut groups: Box<[GroupId]> = copied.map(|group| group.id).collect();
    groups.sort_unstable();
    let mut by_standby: BTreeMap<NodeId, CopyStamps> = BTreeMap::new();
    let Some(local_index) = view.index_of(me).filter(|_| !groups.is_empty()) else {
        return (groups, by_standby);
    };
    let routes = partitions.map(|partition| view.route_of(partition));
    for route in routes.filter(|route| route.owner == Some(local_index)) {
        let stamp = view.copies_of(route.partition).stamp();
        if let (Some(standby), Some(stamp)) = (route.standby, stamp) {
            let stamps = by_standby.entry(view.at(standby).id).or_default();
            stamps.insert(route.partition, stamp);
        }
    }
    (groups, by_standby)
}

/// Whether a broken copy stream may restart. All `stamps` must be later than `broken`, up to which the standby may have
/// missed invalidations.
#[must_use]
pub fn may_begin_anew(broken: Tenure, stamps: &CopyStamps) -> bool {
    stamps.values().all(|stamp| *stamp > broken)
}

/// Builds the report that `standby` may have missed invalidations, up to the latest of `broken` and `stamps`.
#[must_use]
pub fn unheard(standby: NodeId, broken: Tenure, stamps: &CopyStamps) -> UnresponsiveStandby {
    let latest = stamps.values().copied().max().unwrap_or_default();
    UnresponsiveStandby {
        standby,
        since: Epoch(broken.max(latest).0),
    }
}

/// Whether the previous owner may return this entry to the next owner. It must be fresh, stamped with `tenure` or
/// `inherits`, and of the requester's `generation`.
#[must_use]
pub fn may_give(
    entry: &Entry,
    (tenure, inherits): (Tenure, Option<Tenure>),
    generation: Generation,
    now: Millis,
) -> bool {
    let has_valid_tenure = entry.tenure() == tenure || Some(entry.tenure()) == inherits;
    let is_same_generation = entry.generation() == generation;
    // An entry that is due for a refresh would still be due at the new owner.
    let is_fresh = entry.phase(now) == Phase::Fresh;
    let is_transferable = !entry.is_standby() && entry.error().is_none();
    has_valid_tenure && is_same_generation && is_fresh && is_transferable
}

/// Whether `me` may start accepting a transfer of `partition` for `tenure`.
///
/// An owner may not, because it may already have invalidated keys. A stream for the current or an earlier tenure is
/// outdated: its entries would be forwarded to the next owner despite local invalidations.
#[must_use]
pub fn may_expect(view: &View, me: NodeId, partition: Partition, tenure: Tenure) -> bool {
    !view.is_owner(me, partition) && view.route_of(partition).tenure < tenure
}

/// Whether `me` lost `partition` between the views `before` and `view`, so that its flights must be closed.
#[must_use]
pub fn is_lost(before: &View, view: &View, me: NodeId, partition: Partition) -> bool {
    before.is_owner(me, partition) && !view.is_owner(me, partition)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topology::fixtures::cluster;
    use crate::topology::model::member::{Member, MemberRecord};
    use crate::topology::model::partitions::{Copies, PartitionTable, PendingMove};
    use crate::topology::{Assignment, place};

    const ME: NodeId = NodeId(1);
    const OTHER: NodeId = NodeId(2);

    /// Returns a two-member view at epoch 5 and each member's first partition. `change` modifies the assignment of
    /// `ME`'s partition.
    fn view(change: impl Fn(&mut Assignment)) -> (View, Partition, Partition) {
        let members: Vec<Member> = cluster(2).members().map(MemberRecord::member).collect();
        let placed = place(&members, None, Epoch(1));
        let first = |owner| {
            let mut owned = placed
                .iter()
                .filter(|(_, assignment)| assignment.owner == Some(owner));
            owned.next().unwrap().0
        };
        let (local, remote) = (first(ME), first(OTHER));
        let table = PartitionTable::from_fn(|partition| {
            let mut assignment = placed[partition];
            assignment.copies = Copies {
                since: Epoch(3),
                are_kept: true,
            };
            if partition == local {
                change(&mut assignment);
            }
            assignment
        });
        let view = View::build("test", Epoch(5), members, &table, vec![]).unwrap();
        (view, local, remote)
    }

    #[test]
    fn moving_partitions_are_sent_and_expected_until_the_move_ends() {
        let (moving, local, remote) = view(|assignment| {
            assignment.move_to = Some(PendingMove {
                to: OTHER,
                tenure: Tenure(5),
            });
        });
        let out = moves_out(&moving, ME);
        assert_eq!(out[&(OTHER, Tenure(5))], BTreeSet::from([local]));
        assert_eq!(moves_in(&moving, OTHER)[&Tenure(5)], BTreeSet::from([ME]));
        assert!(moves_out(&moving, OTHER).is_empty() && moves_in(&moving, ME).is_empty());
        assert!(is_moving(&moving, (ME, OTHER), Tenure(5)));
        assert!(!is_moving(&moving, (ME, OTHER), Tenure(4)));
        assert!(!has_moved(&moving, OTHER, Tenure(5), local));
        let (moved, ..) = view(|assignment| {
            assignment.owner = Some(OTHER);
            assignment.standby = Some(ME);
            assignment.tenure = Tenure(5);
            assignment.since = Epoch(5);
        });
        assert!(
            has_moved(&moved, OTHER, Tenure(5), local)
                && !is_moving(&moved, (ME, OTHER), Tenure(5))
        );
        assert!(is_lost(&moving, &moved, ME, local) && !is_lost(&moving, &moved, ME, remote));
        let (idle, ..) = view(|_| {});
        // The view, the tenure, and whether the next owner expects entries.
        for (view, tenure, expected) in [
            (&moving, 5, true),
            (&moved, 5, true),
            (&idle, 5, false),
            (&idle, 6, true),
        ] {
            let actual = expects(view, OTHER, local, Tenure(tenure));
            assert_eq!(actual, expected, "{tenure}");
        }
    }

    #[test]
    fn a_standby_expects_copies_of_its_stamp_and_of_later_ones() {
        let (view, local, remote) = view(|_| {});
        // The member, the partition, the stamp, and whether it expects copies.
        let table = [
            (OTHER, local, 3, true),
            (OTHER, local, 4, false),
            (OTHER, local, 6, true),
            (ME, local, 3, false),
            (ME, remote, 3, true),
        ];
        for (me, partition, stamp, expected) in table {
            let actual = expects_copies(&view, me, partition, Tenure(stamp));
            assert_eq!(actual, expected, "{me} {partition} {stamp}");
        }
    }

    #[test]
    fn an_owner_by_an_older_view_may_keep_copies_as_the_standby_it_becomes() {
        let (view, local, _) = view(|_| {});
        // The member, the copies' stamp, and whether it may keep them.
        for (me, stamp, expected) in [(ME, 5, false), (ME, 6, true), (OTHER, 5, true)] {
            let actual = may_keep_copies(&view, me, local, Tenure(stamp));
            assert_eq!(actual, expected, "{me} {stamp}");
        }
    }

    #[test]
    fn an_unresponsive_standby_is_reported_for_all_copies_that_it_should_have() {
        let stamps = |stamp| CopyStamps::from([(Partition(1), Tenure(stamp))]);
        // The broken stream's stamp, the current stamp, whether the stream may restart, and the reported epoch.
        for (broken, now, may_restart, since) in
            [(5, 5, false, 5), (5, 6, true, 6), (5, 4, false, 5)]
        {
            assert_eq!(may_begin_anew(Tenure(broken), &stamps(now)), may_restart);
            let actual = unheard(OTHER, Tenure(broken), &stamps(now));
            assert_eq!((actual.standby, actual.since), (OTHER, Epoch(since)));
        }
    }
}
