//! Applies commands that create, update, remove and reset groups. Pure.
//!
//! IDs and generations are monotonic. A recreated group gets a new ID, so entries of an earlier group with the same
//! name never match.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::epoch::{bump, next_epoch};
// An import cycle: a changed group restarts following, and the change reader resets groups.
use super::{changes, copies};
use crate::topology::commands::refusal::Refusal;
use crate::topology::commands::{Change, GroupRef, GroupsChange, SetGroups};
use crate::topology::model::group::{CacheGroup, GroupDefinition};
use crate::topology::model::rules::{MAX_GROUPS, invalid_field, is_group_name};
use crate::topology::state::definitions::{Pool, Specs, text_bytes};
use crate::topology::state::versions::allows_large_statement_groups;
use crate::topology::state::{GroupsRevision, KEPT_REVISIONS, State};
use gcache_sql::learning::carry_over;
use gcache_sql::{Derivation, MAX_STATEMENTS, Statements};
use gcache_types::ids::{Generation, GroupId};

/// The maximum length of a revision note.
pub(in crate::topology) const MAX_NOTE_BYTES: usize = 256;

/// The maximum total text size of all group definitions, which are sent with every topology and must fit in one Raft
/// entry.
const MAX_SET_BYTES: usize = 512 << 10;

/// The maximum total text size of the earlier revisions, counting each distinct spec once.
const MAX_HISTORY_BYTES: usize = 1 << 20;

/// How much text of statement groups is allowed beyond these two limits, if [`allows_large_statement_groups`].
const MAX_EXTRA_BYTES: usize = 1536 << 10;

/// Creates the next revision of the groups.
pub(super) fn set(state: &mut State, set: &SetGroups) -> Result<Change, Refusal> {
    check(state, set)?;
    let before = state.revisions.last();
    let mut specs: Specs = before
        .map(|last| (*last.groups).clone())
        .unwrap_or_default();
    for name in &set.removed {
        specs.remove(name);
    }
    for (name, definition) in &set.upserts {
        if specs
            .get(name)
            .is_none_or(|existing| **existing != *definition)
        {
            specs.insert(name.clone(), Arc::new(definition.clone()));
        }
    }
    check_set(&specs, state.version)?;
    if before.map_or(specs.is_empty(), |last| *last.groups == specs) {
        return Ok(Change::Nothing);
    }
    let upserts: BTreeMap<_, _> = set
        .upserts
        .iter()
        .map(|(name, definition)| (name, definition))
        .collect();
    let copy_counts = copy_counts(state);
    state
        .groups
        .retain(|_, group| !set.removed.contains(&group.name));
    let remaining = &state.groups;
    let followed = &mut state.changes.groups;
    followed.retain(|id, _| remaining.contains_key(id));
    let mut changed = Vec::new();
    for (name, definition) in upserts {
        let (id, generation) = upsert(state, name, definition)?;
        changed.push((name.clone(), id, generation));
    }
    let number = set.expected + 1;
    state.revisions.push(GroupsRevision {
        number,
        at_unix_ms: set.at_unix_ms,
        note: set.note.as_str().into(),
        groups: Arc::new(specs),
    });
    prune_revisions(&mut state.revisions, state.version);
    let has_changed =
        |(id, current): (&GroupId, &u8)| copy_counts.get(id).is_some_and(|old| old != current);
    let had_copies = copy_counts.values().any(|copies| *copies > 1);
    if self::copy_counts(state).iter().any(has_changed) || had_copies != state.has_copies() {
        copies::renew(state);
    }
    bump(state);
    Ok(Change::Groups(GroupsChange {
        epoch: state.epoch,
        revision: number,
        groups: changed,
    }))
}

/// The number of copies of each group.
fn copy_counts(state: &State) -> BTreeMap<GroupId, u8> {
    let groups = state.groups.values();
    groups
        .map(|group| (group.id, group.definition.copies))
        .collect()
}

/// Checks that the command is based on the current revision, is valid, and lists each group once.
fn check(state: &State, set: &SetGroups) -> Result<(), Refusal> {
    let found = state.revision();
    if set.expected != found {
        return Err(Refusal::StaleRevision {
            expected: set.expected,
            found,
        });
    }
    if set.note.len() > MAX_NOTE_BYTES {
        return Err(Refusal::NoteTooLong {
            found: set.note.len(),
            most: MAX_NOTE_BYTES,
        });
    }
    let mut seen = BTreeSet::new();
    let upserted = set.upserts.iter().map(|(name, _)| name);
    for name in upserted.chain(&set.removed) {
        if !seen.insert(name) {
            return Err(Refusal::GroupNamedTwice(name.clone()));
        }
    }
    for (name, definition) in &set.upserts {
        check_spec(name, definition)?;
    }
    for name in &set.removed {
        by_name(state, name)?;
    }
    Ok(())
}

/// Checks the name and the spec of a group.
pub(in crate::topology) fn check_spec(
    name: &Arc<str>,
    definition: &GroupDefinition,
) -> Result<(), Refusal> {
    if !is_group_name(name) {
        return Err(Refusal::BadGroupName(name.clone()));
    }
    match invalid_field(definition) {
        None => Ok(()),
        Some(field) => Err(Refusal::BadGroup {
            group: name.clone(),
            field,
        }),
    }
}

/// Checks the limits on the number and total size of the groups.
pub(in crate::topology) fn check_set(specs: &Specs, version: u32) -> Result<(), Refusal> {
    if specs.len() > MAX_GROUPS {
        return Err(Refusal::TooManyGroups(specs.len()));
    }
    let found = specs
        .iter()
        .map(|(name, definition)| text_bytes(name, definition))
        .sum();
    let most = MAX_SET_BYTES + extra_bytes(specs, version);
    if found > most {
        return Err(Refusal::GroupsTooLarge { found, most });
    }
    Ok(())
}

fn extra_bytes(specs: &Specs, version: u32) -> usize {
    let groups = specs
        .iter()
        .filter(|(_, it)| allows_large_statement_groups(version) && it.statements().is_some());
    MAX_EXTRA_BYTES.min(groups.map(|(name, it)| text_bytes(name, it)).sum())
}

/// Creates or updates a group. Only a source change invalidates its entries, because keys may map to different rows.
fn upsert(
    state: &mut State,
    name: &Arc<str>,
    definition: &GroupDefinition,
) -> Result<(GroupId, Generation), Refusal> {
    let Ok(id) = by_name(state, name) else {
        let id = state.next_group;
        let next = id.0.checked_add(1).ok_or(Refusal::Exhausted("group ids"))?;
        state.next_group = GroupId(next);
        let group = CacheGroup::new(id, name.clone(), definition.clone());
        let generation = group.generation;
        state.groups.insert(id, group);
        changes::define(state, id, None);
        return Ok((id, generation));
    };
    let epoch = next_epoch(state);
    if !state.groups[&id].definition.has_same_source(definition) {
        let (group, listed) = (&state.groups[&id], definition.statements().map(|it| &**it));
        let all = (group.learned.as_ref().zip(listed)).and_then(|(old, new)| {
            carry_over(old, group.derivation.as_deref(), new, MAX_STATEMENTS)
        });
        let unchanged = all
            .as_ref()
            .or(listed)
            .and_then(|it| unchanged_statements(group, it));
        if unchanged.is_none() {
            raise_generation(state, id)?;
        }
        let group = group_mut(state, id);
        group.derivation = unchanged.map(Arc::new);
        group.set_learned(all);
    }
    let group = group_mut(state, id);
    if group.definition.copies != definition.copies {
        group.copies_since = epoch;
    }
    let before = std::mem::replace(&mut group.definition, definition.clone());
    let generation = group.generation;
    changes::define(state, id, Some(&before));
    Ok((id, generation))
}

/// The part of a group's derivation that still applies to the statements in `new`, if it has admissions.
fn unchanged_statements(group: &CacheGroup, new: &Statements) -> Option<Derivation> {
    let old = group.statements()?;
    let is_unchanged = |name: &str| old.texts().get(name) == new.texts().get(name);
    let mut derivation = group.derivation.as_deref()?.clone();
    derivation.admissions.as_mut()?.retain(is_unchanged);
    derivation.statements.retain(|name, _| is_unchanged(name));
    Some(derivation)
}

/// Invalidates every entry of a group.
pub(super) fn reset(state: &mut State, group: &GroupRef) -> Result<Change, Refusal> {
    let id = match group {
        GroupRef::Name(name) => by_name(state, name)?,
        GroupRef::Id(id) if state.groups.contains_key(id) => *id,
        GroupRef::Id(id) => return Err(Refusal::UnknownGroupId(*id)),
    };
    let generation = raise_generation(state, id)?;
    bump(state);
    Ok(Change::Reset(id, generation))
}

/// Invalidates every entry of every group.
pub(super) fn reset_all(state: &mut State) -> Result<Change, Refusal> {
    for id in state.groups.keys().copied().collect::<Vec<_>>() {
        raise_generation(state, id)?;
    }
    Ok(bump(state))
}

fn by_name(state: &State, name: &Arc<str>) -> Result<GroupId, Refusal> {
    let mut groups = state.groups.values();
    groups
        .find(|group| group.name == *name)
        .map(|group| group.id)
        .ok_or_else(|| Refusal::UnknownGroup(name.clone()))
}

pub(super) fn group_mut(state: &mut State, id: GroupId) -> &mut CacheGroup {
    state
        .groups
        .get_mut(&id)
        .expect("the caller has found this group")
}

/// Invalidates every entry of a group, including those retained across a gap in the change stream.
pub(super) fn raise_generation(state: &mut State, id: GroupId) -> Result<Generation, Refusal> {
    let group = group_mut(state, id);
    let next = group.generation.0.checked_add(1);
    let next = Generation(next.ok_or(Refusal::Exhausted("generations"))?);
    group.generation = next;
    if let Some(progress) = state.changes.groups.get_mut(&id) {
        progress.retained_from = next;
    }
    Ok(next)
}

/// Drops the oldest revisions that exceed the count or size limit. The latest is always retained.
fn prune_revisions(revisions: &mut Vec<GroupsRevision>, version: u32) {
    let mut pool = Pool::default();
    let mut bytes = 0;
    let mut retained = 0;
    for revision in revisions.iter().rev().take(KEPT_REVISIONS) {
        for (name, definition) in revision.groups.iter() {
            let (_, is_new) = pool.add(name, definition);
            if is_new && retained > 0 {
                bytes += text_bytes(name, definition);
            }
        }
        if bytes > MAX_HISTORY_BYTES + extra_bytes(&revision.groups, version) {
            break;
        }
        retained += 1;
    }
    revisions.drain(..revisions.len() - retained);
}
