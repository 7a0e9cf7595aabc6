//! Classifies a key, and decides how this node may serve it. Pure.
//!
//! The general path and both fast paths call [`Arrival::decide`] before their lookup, and with the same view. The lookup
//! therefore observes every invalidation and reset that the decision depends on.

use gcache_core::cache::{Request, Role};
use gcache_core::changes::entry_plan::{EntryRead, Requirement, plan_entry};
use gcache_core::changes::{Coverage, KeyScope, ReadPlan};
use gcache_core::ownership::LeaseState;
use gcache_core::ownership::read_action::{self, Detail, ReadAction};
use gcache_core::topology::model::group::CacheGroup;
use gcache_core::topology::view::{PartitionRole, View};
use gcache_rpc::proto::Status;
use gcache_sql::model::keys::ResultKey;
use gcache_types::entry_key::{EntryKind, id_of};
use gcache_types::hash::KeyHash;
use gcache_types::ids::Millis;

/// The action of an owner with a settled lease.
const AS_OWNER: ReadAction = ReadAction::LookUp(Role::Owner, Detail::Ordinary);

/// The status and message with which a key is refused.
pub(super) type Refusal = (Status, &'static str);

const WITHDRAWN: Refusal = (
    Status::NotCached,
    "the statement's dependencies have changed",
);
const MALFORMED: Refusal = (
    Status::BadKey,
    "a statement group must be read through a frontend",
);

/// A read in a role that the view gives this node.
pub(super) struct Arrival<'a> {
    pub(super) group: &'a CacheGroup,
    pub(super) key: &'a [u8],
    pub(super) hash: KeyHash,
    pub(super) placement: PartitionRole,
    pub(super) role: Role,
    pub(super) requirement: Requirement,
}

/// How a read is served.
pub(super) struct Decision<'a> {
    pub(super) request: Request<'a>,
    pub(super) kind: EntryKind,
    /// What the lease permits.
    pub(super) action: ReadAction,
    /// What the change stream permits. A group without one is always current.
    pub(super) plan: ReadPlan,
}

impl<'a> Arrival<'a> {
    /// `lease` and `now` must be from after the read arrived.
    #[inline(always)]
    pub(super) fn decide(
        &self,
        view: &View,
        coverage: &Coverage,
        lease: LeaseState,
        now: Millis,
    ) -> Result<Decision<'a>, Refusal> {
        let Self {
            group,
            key,
            hash,
            role,
            requirement,
            ..
        } = *self;
        let authority = lease.duty(role, &self.placement.route, now);
        let action = read_action::answer(authority, role, group.definition.on_isolated);
        let kind = group.entry_kind(key);
        let plan = if !group.definition.is_followed() && matches!(requirement, Requirement::None) {
            ReadPlan::Current {
                serves_retained: false,
            }
        } else if let Some(scope) = KeyScope::of(view, group.id, hash.partition()) {
            let read = EntryRead {
                kind,
                is_admitted: kind == EntryKind::Row || is_admitted(group, kind, key, role)?,
                is_owner: action == AS_OWNER,
                requirement,
            };
            plan_entry(coverage, &scope, read, now).ok_or(WITHDRAWN)?
        } else {
            // The frontend's view still had `follow`.
            ReadPlan::Primary
        };
        let request = Request {
            group: group.id,
            key,
            hash,
            role,
            stamps: self.placement.stamps_of(group),
            now,
        };
        Ok(Decision {
            request,
            kind,
            action,
            plan,
        })
    }
}

impl Decision<'_> {
    /// Whether a fresh value of the current generation is served without a wait or a mark.
    #[inline(always)]
    pub(super) fn allows_ordinary_hit(&self) -> bool {
        self.action == AS_OWNER && matches!(self.plan, ReadPlan::Current { .. })
    }
}

/// Whether the reader invalidates this version or result.
#[inline(never)]
fn is_admitted(
    group: &CacheGroup,
    kind: EntryKind,
    key: &[u8],
    role: Role,
) -> Result<bool, Refusal> {
    let id = match kind {
        EntryKind::Result => match ResultKey::parse(key).ok_or(MALFORMED)?.stamp {
            Some(stamp) => Some(stamp.derivation),
            // A last resort stores nothing.
            None if role == Role::LastResort => return Ok(true),
            None => return Err(MALFORMED),
        },
        EntryKind::Row | EntryKind::Version => id_of(key),
    };
    Ok(id.is_some_and(|id| group.admits(id)))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::tests::{groups, members};
    use gcache_core::topology::view::fixed::static_view;
    use gcache_sql::Derivation;
    use gcache_sql::model::keys::{DependencyId, Format, Stamp, version_key};

    #[test]
    fn only_keys_of_the_current_derivation_are_cached() {
        let view = static_view(members(1), groups()).unwrap();
        let mut group = CacheGroup::clone(view.cache_groups().next().unwrap());
        let hash = group
            .derivation
            .insert(Derivation::new(Vec::new(), BTreeMap::new(), Vec::new()).into())
            .hash;
        let check = |key: &[u8], role| is_admitted(&group, EntryKind::of(true, key), key, role);
        let result = |stamp| {
            ResultKey {
                format: Format::Objects,
                stamp,
                request: "menu",
            }
            .encode()
        };
        for (derivation, expected) in [(hash, Ok(true)), (!hash, Ok(false))] {
            assert_eq!(
                check(
                    &version_key(
                        DependencyId::Indexed {
                            derivation,
                            index: 0
                        },
                        [].into_iter()
                    ),
                    Role::Owner
                ),
                expected
            );
            assert_eq!(
                check(
                    &result(Some(Stamp {
                        derivation,
                        digest: 1
                    })),
                    Role::Owner
                ),
                expected
            );
        }
        assert_eq!(check(&result(None), Role::LastResort), Ok(true));
        assert_eq!(check(&result(None), Role::Owner), Err(MALFORMED));
        assert_eq!(check(b"menu", Role::LastResort), Err(MALFORMED));
    }
}
