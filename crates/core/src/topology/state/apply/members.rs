//! Applies membership commands: joins, restarts, status changes and removals. Pure.

use std::fmt::Display;
use std::sync::Arc;

use super::connections;
use super::epoch::{bump, next_epoch};
use crate::topology::commands::refusal::Refusal;
use crate::topology::commands::{Change, Joiner, Resume, SetStatus, SetVoting, SharedSettings};
use crate::topology::model::connections::Share;
use crate::topology::model::member::{
    MAX_MEMBERS, MAX_WEIGHT, MemberRecord, MemberStatus, Tombstone,
};
use crate::topology::model::rules::{is_host, is_name};
use crate::topology::state::{KEPT_TOMBSTONES, State};
use gcache_types::ids::NodeId;

/// The valid name format, for error messages.
const NAME: &str =
    "a name of 1 to 63 characters from a-z 0-9 . - that starts and ends with a letter or digit";

/// Validates a node's metadata.
pub(in crate::topology) fn check_joiner(joiner: &Joiner) -> Result<(), Refusal> {
    let host = "an IP address or a DNS name";
    let port = "a port from 1 to 65535";
    check_field("name", &joiner.name, is_name(&joiner.name), NAME)?;
    check_field("zone", &joiner.zone, is_name(joiner.zone.as_str()), NAME)?;
    check_field("host", &joiner.host, is_host(&joiner.host), host)?;
    check_field("raft_port", joiner.raft_port, joiner.raft_port > 0, port)?;
    check_field("grpc_port", joiner.grpc_port, joiner.grpc_port > 0, port)?;
    joiner
        .cluster_name
        .as_deref()
        .map_or(Ok(()), check_cluster_name)?;
    if !(1..=MAX_WEIGHT).contains(&joiner.weight) {
        return Err(Refusal::BadWeight(joiner.weight));
    }
    Ok(())
}

fn check_field(
    field: &'static str,
    found: impl Display,
    is_valid: bool,
    expects: &'static str,
) -> Result<(), Refusal> {
    if is_valid {
        return Ok(());
    }
    Err(Refusal::BadField {
        field,
        found: found.to_string(),
        expects,
    })
}

/// Checks that a node's settings match the cluster's.
pub(in crate::topology) fn check_settings(
    ours: &SharedSettings,
    joiner: &Joiner,
) -> Result<(), Refusal> {
    let theirs = &joiner.settings;
    check_setting("hash", &ours.hash, &theirs.hash)?;
    check_setting("hash_seed", ours.hash_seed, theirs.hash_seed)?;
    check_setting("partitions", ours.partitions, theirs.partitions)?;
    check_setting("protocol", ours.protocol, theirs.protocol)
}

fn check_setting<T: Display + PartialEq>(
    setting: &'static str,
    ours: T,
    theirs: T,
) -> Result<(), Refusal> {
    if ours == theirs {
        return Ok(());
    }
    Err(Refusal::SettingDiffers {
        setting,
        ours: ours.to_string(),
        theirs: theirs.to_string(),
    })
}

/// Validates a cluster name.
pub(in crate::topology) fn check_cluster_name(name: &str) -> Result<(), Refusal> {
    check_field("cluster.name", name, is_name(name), NAME)
}

/// Checks that a node's configured cluster name matches the cluster's, if it has one.
pub(in crate::topology) fn check_name(state: &State, joiner: &Joiner) -> Result<(), Refusal> {
    let theirs = joiner.cluster_name.as_ref();
    match &state.cluster_name {
        Some(ours) if Some(ours) != theirs => Err(name_mismatch(ours, theirs)),
        _ => Ok(()),
    }
}

/// Builds the refusal for a mismatched or missing cluster name.
pub(in crate::topology) fn name_mismatch(ours: &Arc<str>, theirs: Option<&Arc<str>>) -> Refusal {
    Refusal::OtherName {
        ours: ours.clone(),
        theirs: theirs.cloned(),
    }
}

/// Checks that a node is compatible with this cluster.
fn check(state: &State, joiner: &Joiner) -> Result<(), Refusal> {
    check_joiner(joiner)?;
    check_settings(&state.settings, joiner)?;
    if joiner.version < state.version {
        return Err(Refusal::TooOld {
            ours: state.version,
            theirs: joiner.version,
        });
    }
    check_name(state, joiner)
}

/// Adds a node under a new ID. It replaces a down member with the same name.
pub(super) fn join(state: &mut State, joiner: &Joiner) -> Result<Change, Refusal> {
    check(state, joiner)?;
    let holder = holder(state, &joiner.name).map(|record| (record.id, record.clone()));
    if let Some((id, record)) = &holder {
        // This may be a retry after a lost response, possibly from a new address.
        let status = record.status;
        let is_same = joiner.nonce != 0
            && joiner.nonce == record.nonce
            && joiner.incarnation == record.incarnation;
        let retried = MemberRecord {
            share: record.share,
            ..joiner.record(*id, status)
        };
        if is_same && retried == *record {
            return Ok(Change::Joined(*id));
        }
        if is_same && status == MemberStatus::Joining {
            *state.record_mut(*id) = retried;
            bump(state);
            return Ok(Change::Joined(*id));
        }
        if status != MemberStatus::Down {
            return Err(Refusal::NameTaken {
                name: joiner.name.clone(),
                holder: *id,
            });
        }
    }
    if state.members.len() >= MAX_MEMBERS {
        return Err(Refusal::TooManyMembers);
    }
    let id = state.next_node;
    if let Some((holder, _)) = holder {
        state.record_mut(holder).replaced_by = Some(id);
    }
    state.next_node = NodeId(id.0 + 1);
    let mut record = joiner.record(id, MemberStatus::Joining);
    if state.shares_connections() {
        record.share = Share::first(connections::free(state), next_epoch(state));
    }
    state.members.insert(id, record);
    bump(state);
    Ok(Change::Joined(id))
}

/// The member that currently has this name.
fn holder<'a>(state: &'a State, name: &Arc<str>) -> Option<&'a MemberRecord> {
    state
        .members
        .values()
        .find(|record| record.replaced_by.is_none() && record.name == *name)
}

/// Records a member's new incarnation and metadata. A down or leaving member returns to `Joining`.
pub(super) fn resume(state: &mut State, resume: &Resume) -> Result<Change, Refusal> {
    let Resume { id, ref node } = *resume;
    let record = state.require_member(id)?.clone();
    check(state, node)?;
    if let Some(by) = record.replaced_by {
        return Err(Refusal::Replaced { id, by });
    }
    if record.name != node.name {
        return Err(Refusal::Renamed {
            id,
            known: record.name,
            found: node.name.clone(),
        });
    }
    // The member keeps its original nonce; the nonce in the command is ignored.
    let status = match record.status {
        MemberStatus::Up => MemberStatus::Up,
        MemberStatus::Joining | MemberStatus::Leaving | MemberStatus::Down => MemberStatus::Joining,
    };
    let resumed = MemberRecord {
        nonce: record.nonce,
        share: record.share,
        ..node.record(id, status)
    };
    if node.incarnation <= record.incarnation {
        return Err(Refusal::OtherIncarnation {
            id,
            known: record.incarnation,
            found: node.incarnation,
        });
    }
    *state.record_mut(id) = resumed;
    Ok(bump(state))
}

/// Changes the status of a member.
pub(super) fn set_status(state: &mut State, set: &SetStatus) -> Result<Change, Refusal> {
    let SetStatus {
        id,
        status,
        incarnation,
    } = *set;
    let record = state.require_incarnation(id, incarnation)?;
    if record.status == status {
        return Ok(Change::Nothing);
    }
    if status == MemberStatus::Joining {
        return Err(Refusal::CannotBeJoining);
    }
    if let Some(by) = record.replaced_by {
        return Err(Refusal::Replaced { id, by });
    }
    let record = state.record_mut(id);
    record.status = status;
    match status {
        MemberStatus::Leaving => record.has_left = true,
        MemberStatus::Up => record.has_left = false,
        MemberStatus::Joining | MemberStatus::Down => {}
    }
    Ok(bump(state))
}

/// Sets whether a member is a non-preferred voter.
pub(super) fn set_voting(state: &mut State, set: &SetVoting) -> Result<Change, Refusal> {
    let SetVoting {
        id,
        incarnation,
        votes_last,
    } = *set;
    if state.require_incarnation(id, incarnation)?.votes_last == votes_last {
        return Ok(Change::Nothing);
    }
    state.record_mut(id).votes_last = votes_last;
    Ok(bump(state))
}

/// Removes a member permanently.
pub(super) fn remove(state: &mut State, id: NodeId) -> Result<Change, Refusal> {
    let record = state.require_member(id)?;
    if state.quorum.contains(id) {
        return Err(Refusal::InQuorum(id));
    }
    let tombstone = Tombstone {
        id,
        name: record.name.clone(),
        incarnation: record.incarnation,
    };
    let count = |is_counted: fn(&crate::topology::Assignment, NodeId) -> bool| {
        let table = state.table.iter();
        table
            .filter(|(_, assignment)| is_counted(assignment, id))
            .count()
    };
    let owned = count(|assignment, id| assignment.owner == Some(id));
    let standby_count = count(|assignment, id| assignment.standby == Some(id));
    let moving = count(|assignment, id| assignment.move_to.is_some_and(|moving| moving.to == id));
    if owned + standby_count + moving > 0 {
        return Err(Refusal::HasPartitions {
            id,
            owned,
            stood_by: standby_count,
            moving,
        });
    }
    state.members.remove(&id);
    state.tombstones.push(tombstone);
    let excess = state.tombstones.len().saturating_sub(KEPT_TOMBSTONES);
    state.tombstones.drain(..excess);
    Ok(bump(state))
}

impl Joiner {
    /// The record of this node as member `id`.
    pub(in crate::topology) fn record(&self, id: NodeId, status: MemberStatus) -> MemberRecord {
        MemberRecord {
            id,
            name: self.name.clone(),
            host: self.host.clone(),
            raft_port: self.raft_port,
            grpc_port: self.grpc_port,
            admin_port: self.admin_port,
            zone: self.zone.clone(),
            weight: self.weight,
            incarnation: self.incarnation,
            version: self.version,
            nonce: self.nonce,
            leaves_on_term: self.leaves_on_term,
            has_left: false,
            votes_last: self.votes_last,
            status,
            replaced_by: None,
            share: Share::default(),
        }
    }
}
