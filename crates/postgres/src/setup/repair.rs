//! Takes back those parts of an earlier setup that break or endanger writes, or are no longer allowed. Pure.
//!
//! The rest of a script is planned for the repaired state, so it publishes a table again where that is safe.

use std::collections::{BTreeMap, BTreeSet};

use crate::publication::identity::Identity;
use crate::publication::record::Record;
use crate::publication::safety::{other_consumer, upgrade_warning};
use crate::publication::server::Server;
use crate::publication::unwritable::{Cause, Unwritable};
use crate::schema::relations::{Generated, IdentityKind, QualifiedName, Relation, Relations};

#[derive(Debug, Default)]
pub(crate) struct Repairs {
    /// Whether the publication is to include stored generated columns.
    pub(crate) publishes_generated: bool,
    /// The tables that leave the publication, by OID.
    pub(crate) unpublished: BTreeMap<u32, QualifiedName>,
    /// The tables that then get their original identity back.
    pub(crate) restored: BTreeMap<u32, (QualifiedName, Identity)>,
    /// The tables whose writes work again.
    pub(crate) writable: BTreeSet<String>,
    /// The unwritable tables that gcache did not cause, each with its OID and a message.
    pub(crate) unrepaired: Vec<(u32, String)>,
}

/// The inputs of [`Repairs`].
pub(crate) struct Damage<'a> {
    pub(crate) server: &'a Server,
    pub(crate) relations: &'a Relations,
    pub(crate) unwritable: &'a [Unwritable],
    /// The tables on which no group requires `FULL`.
    pub(crate) optional: &'a [u32],
    /// The tables that no group follows any more.
    pub(crate) withdrawn: &'a [u32],
}

impl Damage<'_> {
    pub(super) fn repairs(&self) -> Repairs {
        let (record, own) = (
            Record::from_server(self.server),
            &self.server.publication_name,
        );
        let mut repairs = Repairs::default();
        for table in self.unwritable {
            // The user's own publication can have other subscribers.
            let is_own = table.publication == *own;
            let listed = table.listed.clone().filter(|(_, name)| {
                is_own && (record.created_publication || record.published.contains(name))
            });
            if table.cause == Cause::Stored && is_own && record.created_publication {
                repairs.publishes_generated = true;
            } else if let Some(entry) = self
                .relations
                .get(table.oid)
                .and_then(|it| original(&record, it, true))
            {
                repairs.restored.insert(table.oid, entry);
            } else if let Some((oid, name)) = listed.filter(|_| table.cause != Cause::ColumnList) {
                repairs.unpublished.insert(oid, name);
            } else {
                repairs.unrepaired.push((table.oid, table.message(own)));
                continue;
            }
            repairs.writable.insert(table.table.to_string());
        }
        let optional: BTreeSet<u32> = self
            .optional
            .iter()
            .flat_map(|oid| self.relations.leaves(*oid))
            .map(|it| it.oid)
            .collect();
        let withdrawn: BTreeSet<u32> = self
            .withdrawn
            .iter()
            .flat_map(|oid| self.relations.tree(*oid))
            .map(|it| it.oid)
            .collect();
        for table in withdrawn.iter().filter_map(|oid| self.relations.get(*oid)) {
            if table.is_in(own) && record.published.contains(&table.table) {
                repairs.unpublished.insert(table.oid, table.table.clone());
            }
        }
        for table in self
            .relations
            .all()
            .filter(|it| other_consumer(self.server, it).is_none())
        {
            let is_withdrawn = withdrawn.contains(&table.oid)
                && table.memberships.iter().all(|it| {
                    it.through
                        .is_some_and(|oid| repairs.unpublished.contains_key(&oid))
                });
            let is_risky = table
                .columns
                .iter()
                .any(|it| it.generated == Generated::Virtual)
                || optional.contains(&table.oid)
                    && upgrade_warning(self.server, table, &Identity::Full).is_some();
            if is_withdrawn || is_risky {
                repairs
                    .restored
                    .extend(original(&record, table, !is_withdrawn).map(|it| (table.oid, it)));
            }
        }
        repairs
    }
}

/// The identity that a script has replaced with `FULL`, unless it would break the writes of a table that `is_published`.
fn original(
    record: &Record,
    table: &Relation,
    is_published: bool,
) -> Option<(QualifiedName, Identity)> {
    let recorded = record.identity(&table.table)?;
    let is_usable = recorded.original.columns(table).is_some()
        && table.memberships.iter().all(|it| !it.is_filtered);
    let is_safe = is_usable || !is_published && !matches!(recorded.original, Identity::Index(_));
    (table.identity == IdentityKind::Full && recorded.is_applied(table) && is_safe)
        .then(|| (table.table.clone(), recorded.original.clone()))
}

impl Repairs {
    /// Changes `relations` to their state after the repairs.
    pub(crate) fn apply(&self, relations: &mut Relations, publication: &str) {
        if !self.publishes_generated && self.unpublished.is_empty() && self.restored.is_empty() {
            return;
        }
        for table in relations.all_mut() {
            table.memberships.retain_mut(|it| {
                let is_own = it.publication == publication;
                it.has_generated_columns |= is_own && self.publishes_generated;
                !(is_own
                    && it
                        .through
                        .is_some_and(|oid| self.unpublished.contains_key(&oid)))
            });
            table.identity = match self.restored.get(&table.oid).map(|(_, identity)| identity) {
                None | Some(Identity::Full) => continue,
                Some(Identity::Default) => IdentityKind::Default,
                Some(Identity::Nothing) => IdentityKind::Nothing,
                Some(Identity::Index(name)) => {
                    table
                        .indexes
                        .iter_mut()
                        .for_each(|it| it.is_identity = it.name == *name);
                    IdentityKind::Index
                }
            };
        }
    }
}
