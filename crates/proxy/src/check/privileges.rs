//! What the checks of all connections have learned about the catalog, and about each shape's privileges. Pure.
//!
//! Nothing here grants access: it selects the requests of a check, and every check tests the privileges again.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use super::queries::Objects;
use crate::snapshot::Snapshot;

/// The limit of login roles for which one shape's objects are remembered.
const MAX_USERS: usize = 64;

/// What applies to every shape.
#[derive(Clone, Default)]
pub(crate) struct Catalog {
    /// Only a [`Permission`] of this generation is valid.
    generation: u64,
    /// The ID of gcache's session in this generation.
    pub(super) expected_id: u64,
    /// The result of [`RESTRICTED`](super::queries::RESTRICTED), and until when it is used.
    pub(super) restricted: Vec<u32>,
    pub(super) restricted_until: Duration,
    /// Set when the database has denied a check, perhaps because of the functions of its WAL token.
    pub(super) lacks_tokens_until: Duration,
}

impl Catalog {
    /// Invalidates all permissions, including one that another thread is still deriving from this catalog.
    pub(crate) fn forget_permissions(&mut self) {
        self.generation += 1;
    }

    /// Takes the ID of gcache's new session, and invalidates all permissions.
    pub(crate) fn start_session(&mut self, expected_id: u64) {
        self.expected_id = expected_id;
        self.forget_permissions();
    }

    /// Returns whether the functions have changed, so that the known objects lack some.
    pub(super) fn set_restricted(&mut self, functions: &[u32], until: Duration) -> bool {
        let has_changed = functions != self.restricted;
        if has_changed {
            self.forget_permissions();
        }
        (self.restricted, self.restricted_until) = (functions.into(), until);
        has_changed
    }
}

/// What one login role is known to need for a shape.
#[derive(Clone, Default)]
pub(super) struct Permission {
    pub(super) objects: Option<Arc<Objects>>,
    /// Until when a check that the client cannot forge vouches for the role's privileges.
    pub(super) verified_until: Duration,
    pub(super) denials: u32,
    pub(super) denied_until: Duration,
    /// The role that was denied.
    pub(super) role: String,
}

impl Permission {
    /// Another connection may have replaced the objects that a check has tested.
    pub(super) fn covers(&self, objects: &Arc<Objects>) -> bool {
        (self.objects.as_ref()).is_some_and(|it| Arc::ptr_eq(it, objects))
    }
}

/// With the generation of each.
type ByUser = HashMap<Box<[u8]>, (u64, Permission)>;

/// The permissions of one shape.
#[derive(Default)]
pub(crate) struct Permissions(Snapshot<ByUser>);

impl Permissions {
    pub(super) fn get(&self, user: &[u8], catalog: &Catalog) -> Permission {
        let users = self.0.load();
        let known = users.get(user).filter(|it| it.0 == catalog.generation);
        known.map(|it| it.1.clone()).unwrap_or_default()
    }

    /// Has no effect if `catalog` has been invalidated meanwhile.
    pub(super) fn update(&self, user: &[u8], catalog: &Catalog, change: impl Fn(&mut Permission)) {
        self.0.update(|users| {
            if users.len() == MAX_USERS && !users.contains_key(user) {
                users.clear();
            }
            let (generation, permission) = users.entry(user.into()).or_default();
            if *generation < catalog.generation {
                (*generation, *permission) = (catalog.generation, Permission::default());
            }
            if *generation == catalog.generation {
                change(permission);
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn objects_from_an_invalidated_catalog_are_never_used() {
        let (permissions, old) = (Permissions::default(), Catalog::default());
        let mut new = old.clone();
        assert!(new.set_restricted(&[1], Duration::ZERO));
        let resolve = |catalog| {
            let objects = Arc::default();
            permissions.update(b"app", catalog, |it| {
                it.objects = Some(Arc::clone(&objects))
            });
            objects
        };
        resolve(&old);
        assert!(permissions.get(b"app", &new).objects.is_none());
        let current = resolve(&new);
        resolve(&old);
        assert!(permissions.get(b"app", &new).covers(&current));
    }
}
