//! Protobuf encoding of the state, and validation after decoding. Pure.

use std::sync::Arc;

use super::error::{DecodeError, bad_field, malformed};
use super::group::{definition, spec_to_wire};
use super::member::{
    agreed, agreed_to_wire, optional_name, optional_name_to_wire, quorum, quorum_to_wire, record,
    record_to_wire, tombstone, tombstone_to_wire,
};
use super::statements::{derivation, derivation_to_wire, texts, texts_to_wire};
use super::table::{table, table_to_wire};
use super::timing;
use super::{changes, databases, decode_all, identity, pb};
use crate::topology::model::audit_log::{AuditRecord, KEPT_CHANGES, MAX_WHAT_BYTES, MAX_WHO_BYTES};
use crate::topology::model::connections::{CONNECTIONS, CONNECTIONS_MAX, Share};
use crate::topology::model::group::{CacheGroup, GroupDefinition};
use crate::topology::model::member::MemberStatus;
use crate::topology::model::rules::{invalid_statements_field, is_name};
use crate::topology::state::apply::{MAX_NOTE_BYTES, check_set, check_spec};
use crate::topology::state::definitions::{Pool, Specs};
use crate::topology::state::{
    GroupsRevision, KEPT_REVISIONS, KEPT_SUPERSEDED, KEPT_TOMBSTONES, State,
};
use gcache_types::ids::{ClusterId, Epoch, Generation, GroupId, NodeId};

/// The exclusive limit for decoded counters, which leaves enough headroom that none can overflow.
const MAX_COUNTER: u64 = 1 << 62;

pub(super) fn to_wire(state: &State) -> pb::State {
    let mut pool = Pool::default();
    let mut revisions = Vec::new();
    for revision in &state.revisions {
        let indices = revision.groups.iter();
        let indices = indices.map(|(name, definition)| pool.add(name, definition).0 as u32);
        revisions.push(pb::Revision {
            number: revision.number,
            at_unix_ms: revision.at_unix_ms,
            note: revision.note.to_string(),
            specs: indices.collect(),
        });
    }
    let groups = state.groups.values().map(|group| pb::Group {
        id: group.id.0,
        generation: group.generation.0,
        copies_since: group.copies_since.0,
        derivation: group.derivation.as_deref().map(derivation_to_wire),
        learned: texts_to_wire(group.learned.iter().flat_map(|it| it.learned())),
        spec: pool
            .index_of(&group.name, &group.definition)
            .expect("the latest revision has every group") as u32,
    });
    let groups = groups.collect();
    let bytes = |cluster: ClusterId| cluster.0.to_be_bytes().to_vec();
    pb::State {
        version: state.version,
        cluster: bytes(state.cluster),
        supersedes: state.supersedes.iter().copied().map(bytes).collect(),
        settings: Some(agreed_to_wire(&state.settings)),
        epoch: state.epoch.0,
        next_node: state.next_node.0,
        next_group: state.next_group.0,
        members: state.members.values().map(record_to_wire).collect(),
        tombstones: state.tombstones.iter().map(tombstone_to_wire).collect(),
        quorum: Some(quorum_to_wire(&state.quorum)),
        table: Some(table_to_wire(&state.table)),
        specs: pool
            .pairs()
            .iter()
            .map(|(name, definition)| spec_to_wire(name, definition))
            .collect(),
        groups,
        revisions,
        is_paused: state.is_paused,
        cluster_name: optional_name_to_wire(state.cluster_name.as_deref()),
        timing: timing::to_wire(&state.timing),
        connections: match state.connections {
            CONNECTIONS => 0,
            other => other,
        },
        audit: state.audit.iter().map(audit_record_to_wire).collect(),
        databases: databases::to_wire(&state.databases),
        changes: changes::to_wire(&state.changes),
        identity: identity::to_wire(&state.identity),
    }
}

fn audit_record_to_wire(audit_record: &AuditRecord) -> pb::Noted {
    pb::Noted {
        epoch: audit_record.epoch.0,
        at_unix_ms: audit_record.at_unix_ms,
        who: audit_record.who.to_string(),
        what: audit_record.what.to_string(),
    }
}

fn audit_record(wire: pb::Noted) -> AuditRecord {
    AuditRecord {
        epoch: Epoch(wire.epoch),
        at_unix_ms: wire.at_unix_ms,
        who: wire.who.into(),
        what: wire.what.into(),
    }
}

pub(super) fn from_wire(wire: pb::State) -> Result<State, DecodeError> {
    let specs = wire.specs.into_iter().map(definition);
    let specs = specs
        .map(|pair| pair.map(|(name, definition)| (name, Arc::new(definition))))
        .collect::<Result<Vec<_>, _>>()?;
    let members = decode_all(wire.members, record)?;
    let groups = decode_all(wire.groups, |wire| group(&wire, &specs))?;
    Ok(State {
        version: wire.version,
        cluster: cluster(&wire.cluster)?,
        supersedes: decode_all(wire.supersedes, |id| cluster(&id))?,
        settings: agreed(wire.settings)?,
        epoch: Epoch(wire.epoch),
        next_node: NodeId(wire.next_node),
        next_group: GroupId(wire.next_group),
        members: members
            .into_iter()
            .map(|record| (record.id, record))
            .collect(),
        tombstones: wire.tombstones.into_iter().map(tombstone).collect(),
        quorum: quorum(wire.quorum)?,
        table: Arc::new(table(wire.table)?),
        groups: groups.into_iter().map(|group| (group.id, group)).collect(),
        revisions: decode_all(wire.revisions, |wire| revision(wire, &specs))?,
        is_paused: wire.is_paused,
        cluster_name: optional_name(wire.cluster_name),
        timing: timing::from_wire(wire.timing),
        connections: match wire.connections {
            0 => CONNECTIONS,
            other => other,
        },
        audit: Arc::new(wire.audit.into_iter().map(audit_record).collect()),
        databases: databases::from_wire(wire.databases),
        changes: changes::from_wire(wire.changes)?,
        identity: identity::from_wire(wire.identity)?,
    })
}

fn cluster(bytes: &[u8]) -> Result<ClusterId, DecodeError> {
    let bytes = bytes.try_into().map_err(|_| bad_field("cluster"))?;
    Ok(ClusterId(u128::from_be_bytes(bytes)))
}

type Pairs = [(Arc<str>, Arc<GroupDefinition>)];

fn pair(pairs: &Pairs, index: u32) -> Result<&(Arc<str>, Arc<GroupDefinition>), DecodeError> {
    let index = usize::try_from(index).ok();
    index
        .and_then(|index| pairs.get(index))
        .ok_or_else(|| bad_field("spec"))
}

fn group(wire: &pb::Group, pairs: &Pairs) -> Result<CacheGroup, DecodeError> {
    let (name, definition) = pair(pairs, wire.spec)?;
    let mut learned = None;
    if !wire.learned.is_empty() {
        let all = definition
            .statements()
            .map(|it| it.only(|_| true).learn(texts(wire.learned.clone())));
        let all = all.filter(|it| {
            it.learned().len() == wire.learned.len() && invalid_statements_field(it).is_none()
        });
        learned = Some(Arc::new(
            all.ok_or_else(|| bad_field("a learned statement"))?,
        ));
    }
    Ok(CacheGroup {
        learned,
        id: GroupId(wire.id),
        name: name.clone(),
        generation: Generation(wire.generation),
        copies_since: Epoch(wire.copies_since),
        derivation: wire.derivation.clone().map(derivation).transpose()?,
        definition: (**definition).clone(),
    })
}

fn revision(wire: pb::Revision, pairs: &Pairs) -> Result<GroupsRevision, DecodeError> {
    let specs = wire.specs.iter().map(|index| pair(pairs, *index).cloned());
    Ok(GroupsRevision {
        number: wire.number,
        at_unix_ms: wire.at_unix_ms,
        note: wire.note.into(),
        groups: Arc::new(specs.collect::<Result<Specs, _>>()?),
    })
}

/// Checks the invariants that every state produced by commands satisfies.
pub(super) fn check(state: &State) -> Result<(), DecodeError> {
    let counters = [state.epoch.0, state.next_node.0, state.revision()];
    if state.epoch.0 == 0 || counters.into_iter().any(|counter| counter >= MAX_COUNTER) {
        return Err(bad_field("a counter"));
    }
    let is_assigned = |id: NodeId| id.0 > 0 && id < state.next_node;
    for record in state.members.values() {
        let is_valid = record.replaced_by.is_none_or(|by| {
            is_assigned(by) && by > record.id && record.status == MemberStatus::Down
        });
        if !is_assigned(record.id) || !is_valid {
            return Err(bad_field("a member"));
        }
    }
    let is_removed = |id: NodeId| is_assigned(id) && !state.members.contains_key(&id);
    if !state
        .tombstones
        .iter()
        .all(|tombstone| is_removed(tombstone.id))
    {
        return Err(bad_field("a tombstone"));
    }
    if state.tombstones.len() > KEPT_TOMBSTONES || state.supersedes.len() > KEPT_SUPERSEDED {
        return Err(malformed(
            "there are too many tombstones or superseded clusters",
        ));
    }
    if let Some(field) = state.premature_field() {
        return Err(bad_field(field));
    }
    if state
        .cluster_name
        .as_deref()
        .is_some_and(|name| !is_name(name))
    {
        return Err(bad_field("the cluster name"));
    }
    timing::check(state)?;
    check_shares(state)?;
    check_audit(state)?;
    databases::check(state)?;
    identity::check(state)?;
    check_groups(state)?;
    changes::check(state)?;
    state.view().map_err(malformed)?;
    Ok(())
}

/// Checks the invariants of the audit log.
fn check_audit(state: &State) -> Result<(), DecodeError> {
    let is_valid = |audit_record: &AuditRecord| {
        audit_record.epoch <= state.epoch
            && audit_record.who.len() <= MAX_WHO_BYTES
            && audit_record.what.len() <= MAX_WHAT_BYTES
    };
    if state.audit.len() <= KEPT_CHANGES && state.audit.iter().all(is_valid) {
        Ok(())
    } else {
        Err(bad_field("an audit record"))
    }
}

/// Checks the invariants of the origin connection shares.
fn check_shares(state: &State) -> Result<(), DecodeError> {
    let is_valid = |share: &Share| share.held >= share.most && share.since <= state.epoch;
    let mut shares = state.members.values().map(|member| &member.share);
    if state.connections <= CONNECTIONS_MAX && shares.all(is_valid) {
        Ok(())
    } else {
        Err(bad_field("a share of the origin connections"))
    }
}

/// Checks that the groups are those of the latest revision, and that all revisions are valid.
fn check_groups(state: &State) -> Result<(), DecodeError> {
    let numbers = state.revisions.iter().map(|revision| revision.number);
    if state.revisions.len() > KEPT_REVISIONS || !numbers.is_sorted_by(|a, b| a < b) {
        return Err(bad_field("a revision"));
    }
    for revision in &state.revisions {
        if revision.number == 0 || revision.note.len() > MAX_NOTE_BYTES {
            return Err(bad_field("a revision"));
        }
        check_set(&revision.groups, state.version).map_err(malformed)?;
        for (name, definition) in revision.groups.iter() {
            check_spec(name, definition).map_err(malformed)?;
        }
    }
    let latest = state.revisions.last().map(|revision| &*revision.groups);
    if latest.map_or(0, Specs::len) != state.groups.len() {
        return Err(bad_field("a group"));
    }
    for group in state.groups.values() {
        let definition = latest.and_then(|specs| specs.get(&group.name));
        let is_valid = definition.is_some_and(|definition| **definition == group.definition);
        if !is_valid || group.id.0 == 0 || group.id >= state.next_group {
            return Err(bad_field("a group"));
        }
    }
    Ok(())
}
