//! Decides which near-cache entries a new view recalls. Pure.

use crate::topology::view::View;
use gcache_types::ids::GroupId;

/// The entries that must not be served under a new view.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Recall {
    /// All entries.
    All,
    /// The entries of these groups, which may be none.
    Groups(Vec<GroupId>),
}

impl Recall {
    /// The recall for a node that applies `view` after `before`. Only resets and the progress of the change stream
    /// leave other groups' entries in place.
    #[must_use]
    pub fn between(before: &View, view: &View) -> Self {
        if !view.has_same_placement(before)
            || view.cache_groups().count() != before.cache_groups().count()
        {
            return Self::All;
        }
        let mut groups = Vec::new();
        for (old, new) in before.cache_groups().zip(view.cache_groups()) {
            if (old.id, old.copies_since, &old.definition)
                != (new.id, new.copies_since, &new.definition)
            {
                return Self::All;
            }
            let start = |view: &View| Some(view.following(new.id)?.started?.id);
            let [earlier, admitted] =
                [old, new].map(|it| it.derivation.as_ref()?.admissions.as_ref());
            let has_withdrawal = earlier
                .zip(admitted)
                .is_some_and(|(earlier, it)| !it.includes(earlier));
            if has_withdrawal || old.generation != new.generation || start(before) != start(view) {
                groups.push(new.id);
            }
        }
        Self::Groups(groups)
    }
}
