//! Decides whether a schema change can have affected a group's values. Pure.

use std::collections::BTreeMap;

use super::usage::Usage;
use crate::schema::fingerprint::{CatalogState, ObjectState, Watched};

/// The effect of a schema change on a group, from least to most severe.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Impact {
    None,
    /// A new partition or a change of an unused column: the group must be analyzed again.
    Rules,
    Values,
}

/// The impact of one object's change.
pub(super) fn of_object(old: &ObjectState, new: &ObjectState, usage: &Usage) -> Impact {
    if old.hash == new.hash {
        return Impact::None;
    }
    let (Some(old), Some(new)) = (&old.description, &new.description) else {
        return Impact::Values;
    };
    let (old_columns, new_columns) = (old.columns.as_ref(), new.columns.as_ref());
    let mut changed_columns =
        changed_keys(old_columns, new_columns).chain(changed_keys(new_columns, old_columns));
    if old.fixed != new.fixed
        || !old.grants.is_subset(&new.grants)
        || !old.labels.is_subset(&new.labels)
        || (old.labels != new.labels && *usage == Usage::Unknown)
        || changed_keys(old.children.as_ref(), new.children.as_ref())
            .next()
            .is_some()
        || changed_columns.any(|name| usage.may_read(name))
    {
        Impact::Values
    } else if old.children != new.children || old.columns != new.columns {
        Impact::Rules
    } else {
        Impact::None
    }
}

/// Compares two analyses of a group. Returns the tables that it has gained, which leave its values unchanged if they are
/// empty, or `None` if the values may have changed anyway.
pub(super) fn added_tables(
    old: &CatalogState,
    new: &CatalogState,
    usages: [&Usage; 2],
) -> Option<Vec<u32>> {
    // An enum is added or removed with its column, which is compared separately.
    if old
        .keys()
        .any(|object| !new.contains_key(object) && !matches!(object, Watched::Enum(_)))
    {
        return None;
    }
    let mut added = Vec::new();
    for (object, state) in new {
        let before = old.get(object);
        // A table that the group already reads can become the child of another.
        let mut new_children = changed_keys(children(state), before.and_then(children));
        if new_children.any(|child| old.contains_key(&Watched::Relation(*child))) {
            return None;
        }
        match (object, before, state.description.as_ref().map(|it| it.kind)) {
            (_, Some(before), _) => {
                if usages
                    .iter()
                    .any(|usage| of_object(before, state, usage) == Impact::Values)
                {
                    return None;
                }
            }
            (Watched::Relation(oid), None, Some('r')) => added.push(*oid),
            (Watched::Relation(_), None, Some('p')) | (Watched::Enum(_), None, _) => {}
            _ => return None,
        }
    }
    Some(added)
}

fn children(state: &ObjectState) -> Option<&BTreeMap<u32, String>> {
    state.description.as_ref()?.children.as_ref()
}

/// The keys of the entries of `map` that `other` lacks, or has with another value.
fn changed_keys<'a, K: Ord>(
    map: Option<&'a BTreeMap<K, String>>,
    other: Option<&'a BTreeMap<K, String>>,
) -> impl Iterator<Item = &'a K> {
    let entries = map.into_iter().flatten();
    let entries =
        entries.filter(move |(key, value)| other.and_then(|other| other.get(key)) != Some(value));
    entries.map(|(key, _)| key)
}
