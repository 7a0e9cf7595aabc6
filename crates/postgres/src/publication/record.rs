//! The record of the changes made by `gcache changes sql`, from which `--undo` restores the earlier state. Pure.
//!
//! The record is a line of JSON at the end of the publication's comment, so it survives dumps and restores.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::identity::{Identity, IdentityChange, IdentityPreference, has_lost_index};
// A cycle: these modules read the record, which is parsed from a server and updated from their results.
use super::locate::Locator;
use super::publish::Missing;
use super::server::Server;
use crate::schema::quote::{identifier, literal};
use crate::schema::relations::{QualifiedName, Relation};

/// The prefix of the record's line in the comment.
pub(crate) const MARKER: &str = "gcache changes sql: ";

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub(crate) struct Record {
    pub(crate) created_publication: bool,
    /// The roles that were allowed to replicate.
    pub(crate) roles: Vec<String>,
    /// The tables that were added to the publication.
    pub(crate) published: Vec<QualifiedName>,
    /// The OIDs of those tables, which identify a renamed one until the database is dumped and restored.
    pub(crate) published_oids: Vec<u32>,
    pub(crate) identities: Vec<RecordedIdentity>,
    pub(crate) locators: Vec<Locator>,
    /// The system identifier of the server whose OIDs the locators have.
    pub(crate) system: Option<String>,
    /// The database for which each role was prepared. A copy of that database has the same record.
    pub(crate) role_databases: BTreeMap<String, String>,
    pub(crate) grants: BTreeMap<String, Granted>,
    /// `fingerprint.sql` finds this field by the name of the next one.
    pub(crate) applications: Vec<RecordedApplication>,
    /// Whether a script gave the publication to the tables' owner. A later owner is the user's choice.
    pub(crate) assigned_owner: bool,
    /// Whether the record of an earlier setup was lost, as in a restore without comments.
    pub(crate) is_incomplete: bool,
    /// Whether the database must have the guard, or the user has waived it. `None` in the records of earlier releases.
    pub(crate) guard: Option<bool>,
    /// The user's part of the comment.
    #[serde(skip)]
    user_comment: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) struct RecordedIdentity {
    pub(crate) table: QualifiedName,
    /// The original replica identity.
    pub(crate) original: Identity,
    /// The indexes created for the replica identity.
    pub(crate) indexes: Vec<String>,
    /// The identities that scripts have set. All are kept, because a script can fail after storing the record. Empty in
    /// the records of release 8e120a28.
    #[serde(default)]
    applied: Vec<Identity>,
    /// Whether the user chose an index over `FULL`, so that later scripts keep it.
    #[serde(default)]
    prefers_index: bool,
}

/// The roles of the application that has a group's token.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) struct RecordedApplication {
    pub(crate) group: String,
    /// gcache's role, because several clusters can share the publication.
    pub(crate) reader: String,
    pub(crate) roles: Vec<String>,
}

impl RecordedIdentity {
    /// Whether a script set the current identity of `table`.
    pub(crate) fn is_applied(&self, table: &Relation) -> bool {
        let current = Identity::for_table(table);
        if has_lost_index(table) {
            return true;
        }
        if !self.applied.is_empty() {
            return self.applied.contains(&current);
        }
        // An older record lists only the indexes. A script drops its index when it sets another identity.
        let exists = |name: &String| table.indexes.iter().any(|index| index.name == *name);
        match current {
            Identity::Index(name) => self.indexes.contains(&name),
            Identity::Full | Identity::Default => !self.indexes.iter().any(exists),
            Identity::Nothing => false,
        }
    }

    /// As [`is_applied`](Self::is_applied), or the record is too old to tell.
    pub(super) fn may_be_applied(&self, table: &Relation) -> bool {
        self.is_applied(table) || (self.applied.is_empty() && self.indexes.is_empty())
    }
}

impl Record {
    /// Reads the record from the publication's comment. A comment without a valid record is kept as the user's comment.
    pub(crate) fn from_server(server: &Server) -> Self {
        let publication = server.publication.as_ref();
        let comment = publication.and_then(|publication| publication.comment.as_deref());
        comment.map(Self::parse).unwrap_or_default()
    }

    pub(crate) fn of_new_publication() -> Self {
        Self {
            created_publication: true,
            ..Self::default()
        }
    }

    fn parse(comment: &str) -> Self {
        let (before, last) = match comment.rsplit_once('\n') {
            Some((before, last)) => (Some(before), last),
            None => (None, comment),
        };
        let json = last.strip_prefix(MARKER);
        match json.and_then(|json| serde_json::from_str(json).ok()) {
            Some(record) => Self {
                user_comment: before.map(str::to_owned),
                ..record
            },
            None => Self {
                user_comment: Some(comment.to_owned()),
                ..Self::default()
            },
        }
    }

    /// The record once the script for `missing` has run.
    pub(crate) fn after(mut self, server: &Server, missing: &Missing) -> Self {
        self.created_publication |= missing.create_publication.is_some();
        if !server.role().can_replicate {
            add(&mut self.roles, &server.role().name);
        }
        for step in &missing.steps {
            if step.publish.is_some() {
                add(&mut self.published, &step.table);
                add(&mut self.published_oids, &step.oid);
            }
        }
        for change in missing.identity_changes().chain(&missing.kept_indexes) {
            self.add_change(change, missing.preference == IdentityPreference::Index);
        }
        self
    }

    fn add_change(&mut self, change: &IdentityChange, prefers_index: bool) {
        let generated = change.previous.generated_index();
        let position = (self.identities.iter()).position(|identity| identity.table == change.table);
        let recorded = if let Some(position) = position {
            &mut self.identities[position]
        } else {
            self.identities.push_mut(RecordedIdentity {
                table: change.table.clone(),
                original: if generated.is_some() || change.has_lost_index {
                    Identity::Default
                } else {
                    change.previous.clone()
                },
                indexes: Vec::new(),
                applied: Vec::new(),
                prefers_index: false,
            })
        };
        if recorded.applied.is_empty() && change.previous != recorded.original {
            recorded.applied.push(change.previous.clone());
        }
        add(&mut recorded.applied, &change.next);
        recorded.prefers_index =
            (recorded.prefers_index || prefers_index) && matches!(change.next, Identity::Index(_));
        let new_index = change.new_index.as_ref().map(|index| &index.name);
        for name in generated.into_iter().chain(new_index) {
            add(&mut recorded.indexes, name);
        }
    }

    /// The logins of a group's application. An entry for another reader can count if it is the only one.
    pub(crate) fn application(
        &self,
        group: &str,
        reader: &str,
        accepts_other_reader: bool,
    ) -> &[String] {
        let entries = Vec::from_iter(self.applications.iter().filter(|it| it.group == group));
        let only = entries
            .first()
            .filter(|_| accepts_other_reader && entries.len() == 1);
        let entry = entries.iter().find(|it| it.reader == reader).or(only);
        entry.map_or(&[], |it| &it.roles)
    }

    pub(crate) fn set_application(&mut self, group: &str, reader: &str, roles: &[String]) {
        let entry = RecordedApplication {
            group: group.to_owned(),
            reader: reader.to_owned(),
            roles: roles.to_vec(),
        };
        if !self.applications.contains(&entry) {
            self.applications
                .retain(|it| it.group != group || it.reader != reader);
            self.applications.push(entry);
        }
    }

    /// The roles through which gcache reads this database, or the one of which it is a copy.
    pub(crate) fn readers(&self) -> BTreeSet<&str> {
        self.roles
            .iter()
            .chain(self.grants.keys())
            .map(String::as_str)
            .collect()
    }

    pub(crate) fn remove_reader(&mut self, role: &str) {
        self.roles.retain(|it| it != role);
        self.applications.retain(|it| it.reader != role);
        self.role_databases.remove(role);
        self.grants.remove(role);
    }

    /// Replaces the names of the tables that were `found`, and removes a missing table whose name another has taken.
    pub(crate) fn rename(&mut self, found: &BTreeMap<QualifiedName, QualifiedName>) {
        let taken: BTreeSet<_> = found.values().collect();
        let rename = |table: &mut QualifiedName| match found.get(table) {
            Some(name) => {
                table.clone_from(name);
                true
            }
            None => !taken.contains(&*table),
        };
        self.published.retain_mut(rename);
        self.identities.retain_mut(|it| rename(&mut it.table));
        self.locators.retain_mut(|it| rename(&mut it.table));
        for granted in self.grants.values_mut() {
            granted.tables.retain_mut(rename);
        }
    }

    pub(crate) fn identity(&self, table: &QualifiedName) -> Option<&RecordedIdentity> {
        self.identities
            .iter()
            .find(|identity| identity.table == *table)
    }

    /// Whether the user chose an identity index for `table`.
    pub(crate) fn prefers_index(&self, table: &QualifiedName) -> bool {
        self.identity(table)
            .is_some_and(|identity| identity.prefers_index)
    }

    /// The distinct tables that were changed.
    pub(crate) fn tables(&self) -> impl Iterator<Item = &QualifiedName> {
        let identities = self.identities.iter().map(|identity| &identity.table);
        let tables: BTreeSet<_> = self.published.iter().chain(identities).collect();
        tables.into_iter()
    }

    pub(crate) fn has_tables(&self) -> bool {
        !(self.published.is_empty() && self.identities.is_empty())
    }

    /// An empty record that keeps the user's comment.
    pub(crate) fn cleared(self) -> Self {
        Self {
            user_comment: self.user_comment,
            ..Self::default()
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        !self.created_publication
            && self.readers().is_empty()
            && self.applications.is_empty()
            && self.guard.is_none()
            && !self.has_tables()
    }

    /// The publication's comment with this record.
    pub(crate) fn comment(&self) -> Option<String> {
        let json = || serde_json::to_string(self).expect("a record has only strings and lists");
        let mut lines: Vec<String> = self.user_comment.iter().cloned().collect();
        lines.extend((!self.is_empty()).then(|| format!("{MARKER}{}", json())));
        (!lines.is_empty()).then(|| lines.join("\n"))
    }

    /// The statement that stores the record.
    pub(crate) fn statement(&self, publication: &str) -> String {
        let comment = self
            .comment()
            .map_or_else(|| "NULL".to_owned(), |it| literal(&it));
        let publication = identifier(publication);
        format!("COMMENT ON PUBLICATION {publication} IS {comment};")
    }
}

fn add<T: Clone + PartialEq>(list: &mut Vec<T>, item: &T) {
    if !list.contains(item) {
        list.push(item.clone());
    }
}

/// What setups have granted to a role that they did not create.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) struct Granted {
    pub(crate) connect: bool,
    pub(crate) schemas: BTreeSet<String>,
    pub(crate) tables: Vec<QualifiedName>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_valid_last_line_is_a_record() {
        let record = Record::parse("ours\ngcache changes sql: {\"roles\":[\"cache\"]}");
        assert_eq!(record.roles, ["cache"]);
        assert_eq!(record.user_comment.as_deref(), Some("ours"));
        for comment in [
            "ours",
            "gcache changes sql: {",
            "gcache changes sql: {}\nours",
        ] {
            let record = Record::parse(comment);
            assert!(record.is_empty(), "{comment}");
            assert_eq!(record.user_comment.as_deref(), Some(comment));
        }
    }
}
