//! Decides in which role, and how, a member serves a read. Pure.
//!
//! A member uses its own view and lease, never those of the caller.

use super::authority::Authority;
use crate::cache::Role;
use crate::topology::model::group::OnIsolated;
use crate::topology::view::Role as ViewRole;

/// The action to take for a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadAction {
    /// Reject it, because the member is isolated.
    Refusal,
    /// Serve it from the cache or load it, in this role.
    LookUp(Role, Detail),
    /// Serve a fresh entry in this role, or else load it and cache it briefly, as a standby does. Both responses are
    /// marked as isolated.
    CachedOrLastResort(Role),
}

/// The member status reported with a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Detail {
    /// The member serves normally.
    Ordinary,
    /// The member owns the key, but acts as a standby until its ownership is settled.
    Standby,
    /// The member holds no lease.
    Isolated,
}

/// Returns the role in which to serve a request for role `requested`, given the member's `view_role`. Returns `None` if
/// the member must not serve the request.
#[must_use]
#[inline]
pub fn may_answer(requested: Role, view_role: ViewRole) -> Option<Role> {
    match (requested, view_role) {
        // A caller that is failing over may address the current owner as a standby.
        (Role::Owner | Role::Standby, ViewRole::Owner) => Some(Role::Owner),
        (Role::Standby, ViewRole::Standby) => Some(Role::Standby),
        (Role::LastResort, _) => Some(Role::LastResort),
        (Role::Owner, ViewRole::Standby | ViewRole::Neither)
        | (Role::Standby, ViewRole::Neither) => None,
    }
}

/// Decides how to serve a read in the `role` returned by [`may_answer`].
#[must_use]
#[inline]
pub fn answer(authority: Authority, role: Role, on_isolated: OnIsolated) -> ReadAction {
    match (authority, on_isolated) {
        (Authority::Acts | Authority::TakesOver, _) => ReadAction::LookUp(role, Detail::Ordinary),
        // The previous owner may still acknowledge deletes that this member would miss.
        (Authority::Arrives, _) => ReadAction::LookUp(Role::Standby, Detail::Standby),
        (Authority::Isolated, OnIsolated::Refuse) => ReadAction::Refusal,
        (Authority::Isolated, OnIsolated::Origin) => {
            ReadAction::LookUp(Role::LastResort, Detail::Isolated)
        }
        (Authority::Isolated, OnIsolated::Serve) => ReadAction::CachedOrLastResort(role),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_serves_only_in_a_role_that_its_own_view_confirms() {
        use Role::{LastResort, Owner, Standby};
        // The requested role, and the result for an owner, a standby and any other member.
        let table = [
            (Owner, [Some(Owner), None, None]),
            (Standby, [Some(Owner), Some(Standby), None]),
            (LastResort, [Some(LastResort); 3]),
        ];
        for (requested, expected) in table {
            let roles = [ViewRole::Owner, ViewRole::Standby, ViewRole::Neither];
            let actual = roles.map(|view_role| may_answer(requested, view_role));
            assert_eq!(actual, expected, "{requested:?}");
        }
    }

    #[test]
    fn the_read_action_depends_on_authority_and_the_groups_setting() {
        use OnIsolated::{Origin, Refuse, Serve};
        use Role::{LastResort, Owner, Standby};
        let ordinary = |role| ReadAction::LookUp(role, Detail::Ordinary);
        let arriving = ReadAction::LookUp(Standby, Detail::Standby);
        let isolated = ReadAction::LookUp(LastResort, Detail::Isolated);
        // The duty, the role, and the result for each `on_isolated` setting.
        let table = [
            (Authority::Acts, Owner, [ordinary(Owner); 3]),
            (Authority::Acts, Standby, [ordinary(Standby); 3]),
            (Authority::Acts, LastResort, [ordinary(LastResort); 3]),
            (Authority::TakesOver, Owner, [ordinary(Owner); 3]),
            (Authority::Arrives, Owner, [arriving; 3]),
            (
                Authority::Isolated,
                Owner,
                [
                    ReadAction::CachedOrLastResort(Owner),
                    isolated,
                    ReadAction::Refusal,
                ],
            ),
            (
                Authority::Isolated,
                Standby,
                [
                    ReadAction::CachedOrLastResort(Standby),
                    isolated,
                    ReadAction::Refusal,
                ],
            ),
        ];
        for (duty, role, expected) in table {
            let actual = [Serve, Origin, Refuse].map(|setting| answer(duty, role, setting));
            assert_eq!(actual, expected, "{duty:?} {role:?}");
        }
    }
}
