//! The keys that a node serves for a statement group. Pure.

use bytes::Bytes;

use crate::cache::Role;
use crate::rpc::proto::Status;
use crate::statements::keys::{ResultKey, id_of, is_version, shorten};
use crate::topology::model::group::CacheGroup;

/// Replaces the request in a result key that is too long by its SHA-256, and remembers it for the load.
#[cold]
pub(super) fn shorten_key(group: &CacheGroup, key: &[u8]) -> Option<Bytes> {
    let (statements, (short, request)) = (group.statements()?, shorten(key)?);
    statements
        .long_requests
        .insert(ResultKey::parse(&short)?.request, request);
    Some(short)
}

/// Refuses any key whose entry the reader would not invalidate.
#[inline(never)]
pub(super) fn check_key(
    group: &CacheGroup,
    key: &[u8],
    role: Role,
) -> Result<(), (Status, &'static str)> {
    if !is_version(key) {
        match ResultKey::parse(key).map(|key| key.stamp) {
            Some(Some(_)) => {}
            // A last resort stores nothing.
            Some(None) if role == Role::LastResort => return Ok(()),
            _ => {
                return Err((
                    Status::BadKey,
                    "a statement group must be read through a frontend",
                ));
            }
        }
    }
    match &group.derivation {
        Some(derivation) if id_of(key).is_some_and(|id| derivation.covers(id)) => Ok(()),
        _ => Err((
            Status::NotCached,
            "the statement's dependencies have changed",
        )),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::node::tests::{groups, members};
    use crate::statements::Derivation;
    use crate::statements::keys::{DependencyId, Format, Stamp, version_key};
    use crate::topology::view::fixed::static_view;

    #[test]
    fn only_keys_of_the_current_derivation_are_cached() {
        let view = static_view(members(1), groups()).unwrap();
        let mut group = CacheGroup::clone(view.cache_groups().next().unwrap());
        let hash = group
            .derivation
            .insert(Derivation::new(Vec::new(), BTreeMap::new(), Vec::new()).into())
            .hash;
        let check = |key: &[u8], role| check_key(&group, key, role).map_err(|(status, _)| status);
        let result = |stamp| {
            ResultKey {
                format: Format::Objects,
                stamp,
                request: "menu",
            }
            .encode()
        };
        for (derivation, expected) in [(hash, Ok(())), (!hash, Err(Status::NotCached))] {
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
        assert_eq!(check(&result(None), Role::LastResort), Ok(()));
        assert_eq!(check(&result(None), Role::Owner), Err(Status::BadKey));
        assert_eq!(check(b"menu", Role::LastResort), Err(Status::BadKey));
    }
}
