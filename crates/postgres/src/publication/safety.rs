//! Selects replica identities with which the application's UPDATE and DELETE keep working. Pure.

use std::collections::BTreeSet;

use super::identity::{Identity, IdentityChange, IdentityPreference};
use super::record::Record;
use super::server::Server;
use crate::schema::quote::identifier;
use crate::schema::relations::{Generated, Relation};
use gcache_types::sql_names::spelling;

pub(super) const OTHER_PUBLICATION: &str = "set changes.publication to a new name";

/// The change that makes `leaf` deliver the `needed` columns; `None` if it already does.
///
/// # Errors
/// The table cannot deliver the columns, or its writes would fail. The text has the remedy.
pub(crate) fn required_change(
    server: &Server,
    record: &Record,
    leaf: &Relation,
    needed: &BTreeSet<&str>,
    preference: IdentityPreference,
) -> Result<Option<IdentityChange>, String> {
    let choose = |prefers_full| {
        let change = IdentityChange::choose(leaf, needed, prefers_full);
        check_leaf(server, leaf, needed, change.as_ref()).map(|()| change)
    };
    match preference {
        IdentityPreference::Index => choose(false),
        IdentityPreference::Full => choose(true),
        IdentityPreference::Safe if record.prefers_index(&leaf.table) => choose(false),
        IdentityPreference::Safe => choose(true).or_else(|error| match choose(false) {
            Ok(Some(change)) if change.new_index.is_none() => Ok(Some(change)),
            Ok(_) => Err(format!(
                "{error} (alternatively, `gcache changes sql --index-identity` builds an index, and lists its risks)"
            )),
            Err(_) => Err(error),
        }),
    }
}

/// The change from an identity index that gcache set up to `FULL`, unless `FULL` would break writes. Without
/// `is_forced`, an index that the user selected stays too, and so does one that protects a table from
/// [`full_hazard`].
pub(crate) fn conversion(
    server: &Server,
    record: &Record,
    leaf: &Relation,
    is_forced: bool,
) -> Option<IdentityChange> {
    let current = Identity::for_table(leaf);
    if !matches!(current, Identity::Index(_)) {
        return None;
    }
    let is_wanted = record.prefers_index(&leaf.table) || full_hazard(server, leaf).is_some();
    // SQL that was copied from `group plan` leaves no record.
    let is_own = current.generated_index().is_some()
        || (record.identity(&leaf.table))
            .is_some_and(|recorded| recorded.original != current && recorded.may_be_applied(leaf));
    let change = (is_own && (is_forced || !is_wanted)).then(|| IdentityChange::full(leaf))?;
    let check = check_leaf(server, leaf, &BTreeSet::new(), Some(&change));
    check.is_ok().then_some(change)
}

/// Another consumer of the table's changes, which may depend on its replica identity.
pub(crate) fn other_consumer(server: &Server, leaf: &Relation) -> Option<String> {
    let other = leaf
        .memberships
        .iter()
        .find(|it| it.publication != server.publication_name);
    let other = other.map(|it| format!("the publication {}", identifier(&it.publication)));
    other.or_else(|| server.unlisted_consumer.clone())
}

/// Why the table must not get `FULL` unless a group requires it.
pub(crate) fn full_hazard(server: &Server, leaf: &Relation) -> Option<String> {
    if upgrade_warning(server, leaf, &Identity::Full).is_some() {
        return Some("with a generated column, REPLICA IDENTITY FULL breaks writes after an upgrade to PostgreSQL 18".to_owned());
    }
    other_consumer(server, leaf).map(|it| format!("REPLICA IDENTITY FULL would affect {it}"))
}

/// A warning if the table's writes work with `identity` now, but would fail on PostgreSQL 18.
pub(crate) fn upgrade_warning(
    server: &Server,
    leaf: &Relation,
    identity: &Identity,
) -> Option<String> {
    let has_stored = (leaf.columns.iter()).any(|column| column.generated == Generated::Stored);
    (has_stored && *identity == Identity::Full && !server.can_publish_generated_columns()).then(|| {
        format!(
            "with REPLICA IDENTITY FULL and a generated column, UPDATE and DELETE fail on {} after an upgrade to \
             PostgreSQL 18, until each of its publications is changed like this: ALTER PUBLICATION {} SET \
             (publish_generated_columns = stored);",
            leaf.table,
            identifier(&server.publication_name)
        )
    })
}

/// Checks that `leaf`, after `change`, delivers the `needed` columns and still accepts UPDATE and DELETE.
fn check_leaf(
    server: &Server,
    leaf: &Relation,
    needed: &BTreeSet<&str>,
    change: Option<&IdentityChange>,
) -> Result<(), String> {
    let table = &leaf.table;
    for membership in &leaf.memberships {
        let name = identifier(&membership.publication);
        let is_gcache_publication = membership.publication == server.publication_name;
        if is_gcache_publication && (membership.is_filtered || membership.has_column_list) {
            let restriction = if membership.is_filtered {
                "row filter"
            } else {
                "column list"
            };
            return Err(format!(
                "the publication {name} has a {restriction} for {table}, but gcache needs whole tables; \
                 {OTHER_PUBLICATION}, or drop the table from the publication and use `gcache changes sql`"
            ));
        }
        if change.is_some() && membership.needs_identity && membership.has_column_list {
            return Err(format!(
                "the table {table} needs a wider replica identity, but the publication {name} has a column list for \
                 it, with which UPDATE and DELETE could then fail; remove the column list, or follow the table \
                 with reset = true"
            ));
        }
    }
    for column in needed.iter().filter_map(|name| leaf.column(name)) {
        let reason = match column.generated {
            Generated::Virtual => "PostgreSQL does not publish virtual generated columns",
            Generated::Stored if !server.can_publish_generated_columns() => {
                "PostgreSQL publishes generated columns only from version 18"
            }
            Generated::Stored | Generated::No => continue,
        };
        return Err(format!(
            "the column {} of {table} is generated, and {reason}; use an ordinary column, or follow the table with \
             reset = true",
            spelling(&column.name)
        ));
    }
    if server.can_publish_generated_columns() {
        check_generated_identity(server, leaf, change)?;
    }
    Ok(())
}

/// From version 18, UPDATE and DELETE fail if the identity has a generated column that a publication omits.
fn check_generated_identity(
    server: &Server,
    leaf: &Relation,
    change: Option<&IdentityChange>,
) -> Result<(), String> {
    let table = &leaf.table;
    let identity: Vec<&str> = match change {
        Some(change) => change.columns.iter().map(String::as_str).collect(),
        None => Identity::for_table(leaf).columns(leaf).unwrap_or_default(),
    };
    let find = |kind: Generated| {
        let mut columns = identity.iter().filter_map(|name| leaf.column(name));
        let column = columns.find(|column| column.generated == kind)?;
        Some(spelling(&column.name))
    };
    if let Some(column) = find(Generated::Virtual) {
        return Err(format!(
            "the table {table} would be published with REPLICA IDENTITY FULL, with which its virtual generated column \
             {column} makes UPDATE and DELETE fail; make that column stored, or give the table a unique index on \
             NOT NULL columns that include the followed ones"
        ));
    }
    let Some(column) = find(Generated::Stored) else {
        return Ok(());
    };
    let gcache_publication = server
        .publication
        .iter()
        .filter(|publication| !publication.has_generated_columns);
    let others = leaf.memberships.iter();
    let others = others.filter(|membership| {
        change.is_some() && membership.needs_identity && !membership.has_generated_columns
    });
    let mut names = (gcache_publication.map(|_| &server.publication_name))
        .chain(others.map(|membership| &membership.publication));
    names.next().map(|name| identifier(name)).map_or(Ok(()), |name| {
        Err(format!(
            "the replica identity that {table} needs has the generated column {column}, which the publication {name} \
             omits, so UPDATE and DELETE would fail; if its subscribers allow it, run: ALTER PUBLICATION {name} SET \
             (publish_generated_columns = stored);"
        ))
    })
}
