//! Determines an application's database role, and checks that a group's token reads no more than that role.

use std::collections::BTreeSet;

use postgres_types::Type;
use serde::Deserialize;

use super::learning::is_withheld;
use crate::error::{PgError, unavailable};
use crate::finding::Finding;
use crate::pool::one_shot::Parameter;
use crate::publication::record::Record;
use crate::publication::server::Server;
use crate::schema::quote::identifier;
use crate::schema::relations::{Kind, Relation, Relations};
use crate::schema::session::Session;
use crate::statements::advice::name_list;
use gcache_sql::Learning;
use gcache_types::sql_names::{TableName, spelling, split_search_path};

const NAME_THE_ROLE: &str = "repeat `gcache setup` or `gcache changes sql` with --app-role";

/// A catalog query would see the source of its own path.
const SESSION_PATH: &str = "SELECT source, reset_val, boot_val FROM pg_catalog.pg_settings \
    WHERE name OPERATOR(pg_catalog.=) 'search_path'";

/// A role that an application may use.
#[derive(Debug, Deserialize)]
pub struct ApplicationRole {
    /// The role that the application logs in as.
    pub login: String,
    /// The `current_user` of its sessions.
    pub name: String,
    is_candidate: bool,
    is_administrator: bool,
    search_path: String,
    /// The schemas on which it has USAGE.
    pub usable_schemas: BTreeSet<String>,
    /// The OIDs of the relations on which it has SELECT for all present and future columns.
    pub readable: BTreeSet<u32>,
    /// The OIDs of the relations on which it has INSERT or UPDATE.
    pub writable: BTreeSet<u32>,
}

impl ApplicationRole {
    /// The schemas that it searches, under its own `search_path` unless another is given.
    pub fn schemas(&self, search_path: Option<&str>) -> Vec<String> {
        resolve_path(
            search_path.unwrap_or(&self.search_path),
            &self.name,
            &self.usable_schemas,
        )
    }
}

/// What `current_schemas(false)` returns for this `search_path`.
fn resolve_path(path: &str, user: &str, usable: &BTreeSet<String>) -> Vec<String> {
    let mut schemas = Vec::new();
    for (name, _) in split_search_path(path) {
        let name = if name == "$user" {
            user.to_owned()
        } else {
            name
        };
        if usable.contains(&name) && !schemas.contains(&name) {
            schemas.push(name);
        }
    }
    schemas
}

/// The result of `application.sql`.
#[derive(Debug, Deserialize)]
pub struct Roles {
    roles: Vec<ApplicationRole>,
    /// The `search_path` of a role without its own.
    default_path: String,
    is_path_in_url: bool,
    /// gcache's role.
    #[serde(skip)]
    reader: String,
    #[serde(skip)]
    record: Record,
}

impl Roles {
    /// Reads the candidates, the recorded roles and the `named` ones.
    pub async fn read(
        session: Session<'_>,
        server: &Server,
        named: &[String],
    ) -> Result<Self, PgError> {
        let (record, reader) = (Record::from_server(server), server.role().name.clone());
        let recorded = record.applications.iter().flat_map(|it| &it.roles);
        let names: Vec<&str> = recorded.chain(named).map(String::as_str).collect();
        let path = session.application_rows(SESSION_PATH, &[]).await?.pop();
        let path = path.ok_or_else(|| unavailable("the server reported no search_path"))?;
        let source: &str = path.get(0);
        let is_configured = matches!(source, "configuration file" | "command line");
        let server_path: &str = path.get(if is_configured { 1 } else { 2 });
        let is_path_in_url = matches!(source, "client" | "session");
        let parameters: [Parameter<'_>; 4] = [
            (&names, Type::TEXT_ARRAY),
            (&reader, Type::TEXT),
            (&server_path, Type::TEXT),
            (&is_path_in_url, Type::BOOL),
        ];
        let read: Option<Self> = session
            .documents(include_str!("application.sql"), &parameters)
            .await?
            .pop();
        let read = read.ok_or_else(|| unavailable("the server described no roles"))?;
        Ok(Self {
            reader,
            record,
            ..read
        })
    }

    /// Returns the role that logs in as `login`.
    pub fn get(&self, login: &str) -> Option<&ApplicationRole> {
        self.roles.iter().find(|it| it.login == login)
    }

    /// The roles with these names.
    ///
    /// # Errors
    /// One of them does not exist.
    pub fn named(&self, logins: &[String]) -> Result<Vec<&ApplicationRole>, String> {
        let find = |login: &String| {
            self.get(login)
                .ok_or_else(|| format!("the application's role {login:?} does not exist"))
        };
        logins.iter().map(find).collect()
    }

    /// The roles that can log in and read a table, other than administrators and gcache's own.
    pub fn candidates(&self) -> Vec<&ApplicationRole> {
        let readers = self.record.readers();
        let is_reader =
            |it: &ApplicationRole| readers.contains(&*it.login) && it.writable.is_empty();
        self.roles
            .iter()
            .filter(|it| it.is_candidate && !is_reader(it))
            .collect()
    }

    /// The existing roles that a setup has recorded for the group. One for another reader counts if it is the only one.
    pub fn recorded(&self, group: &str, accepts_other_reader: bool) -> Vec<&ApplicationRole> {
        let logins = self
            .record
            .application(group, &self.reader, accepts_other_reader);
        logins.iter().filter_map(|it| self.get(it)).collect()
    }

    /// The logins that are evidently those of an application: they read all of `tables`, and write some.
    pub(super) fn evident(&self, tables: &BTreeSet<u32>) -> Vec<String> {
        let evident = self.candidates().into_iter().filter(|it| {
            !it.is_administrator
                && tables.is_subset(&it.readable)
                && !tables.is_disjoint(&it.writable)
        });
        evident.map(|it| it.login.clone()).collect()
    }

    /// The schemas that gcache's role searches without a path in its URL, once it may use those of `application`.
    pub fn reader_schemas(&self, application: &ApplicationRole) -> Vec<String> {
        let mut usable = application.usable_schemas.clone();
        let reader = self.get(&self.reader);
        usable.extend(reader.iter().flat_map(|it| it.usable_schemas.clone()));
        resolve_path(
            reader.map_or(&self.default_path, |it| &it.search_path),
            &self.reader,
            &usable,
        )
    }

    /// Whether gcache's role can read the table.
    fn is_granted(&self, table: &Relation) -> bool {
        self.get(&self.reader)
            .is_none_or(|it| it.readable.contains(&table.oid))
    }

    /// Compares the `tables` that a group's token reads with the privileges of the `known` roles, or else of all
    /// candidates.
    fn audit(&self, group: &str, tables: &[Relation], known: &[&ApplicationRole]) -> Vec<Finding> {
        let excess = |role: &&ApplicationRole| {
            let denied = tables.iter().filter(|it| !role.readable.contains(&it.oid));
            let names = name_list(denied.map(|it| it.table.to_string()).collect());
            (!names.is_empty()).then(|| {
                format!(
                    "the token of group {group} can read tables that the role {} cannot: {names}",
                    spelling(&role.login)
                )
            })
        };
        if !known.is_empty() {
            let error = known.iter().find_map(excess).map(|problem| {
                Finding::error(format!("{problem}; repeat `gcache setup`, or remove them from learn, and reload the groups; if the application does not use that role, pass --app-role"))
            });
            return error
                .into_iter()
                .chain(self.path_warning(group, known))
                .collect();
        }
        let count =
            |oids: &BTreeSet<u32>| tables.iter().filter(|it| oids.contains(&it.oid)).count();
        let mut candidates = self.candidates();
        candidates.retain(|it| count(&it.readable) + count(&it.writable) > 0);
        candidates.sort_by_cached_key(|it| std::cmp::Reverse(count(&it.writable)));
        // An administrator's access says nothing about the application's.
        let mut likely = candidates.clone();
        likely.retain(|it| !it.is_administrator && count(&it.writable) > 0);
        if likely.is_empty() {
            likely.clone_from(&candidates);
        }
        let finding = likely
            .iter()
            .chain(&candidates)
            .find_map(excess)
            .map(|problem| Finding {
                is_error: self.record.applications.iter().any(|it| it.group == group && it.reader == self.reader) || likely.iter().all(|it| excess(it).is_some()),
                text: format!(
                    "{problem}; the application's role is not recorded or no longer exists, so {NAME_THE_ROLE}"
                ),
            });
        finding
            .into_iter()
            .chain(self.path_warning(group, &likely))
            .collect()
    }

    fn path_warning(&self, group: &str, roles: &[&ApplicationRole]) -> Option<Finding> {
        let (own, first) = (self.get(&self.reader)?.schemas(None), roles.first()?);
        if self.is_path_in_url || roles.iter().any(|it| it.schemas(None) == own) {
            return None;
        }
        let list =
            |schemas: &[String]| Vec::from_iter(schemas.iter().map(|it| spelling(it))).join(", ");
        Some(Finding::warning(format!(
            "hooks bypass group {group}, because the role {} searches the schemas [{}] and gcache's role [{}]; repeat \
             `gcache setup`, or give gcache's role that search_path and USAGE on its schemas",
            spelling(&first.login),
            list(&first.schemas(None)),
            list(&own)
        )))
    }
}

/// Checks a learning group against its application's roles, in a session of gcache's role.
pub(crate) async fn audit(
    session: Session<'_>,
    roles: &Roles,
    group: &str,
    learning: &Learning,
) -> Result<Vec<Finding>, PgError> {
    let mut tables = learned_tables(session, learning).await?;
    tables.retain(|it| roles.is_granted(it));
    Ok(roles.audit(group, &tables, &roles.recorded(group, true)))
}

/// Those of the table `names` that the recorded roles of the group's application cannot all read.
pub(crate) async fn unreadable(
    session: Session<'_>,
    publication: &str,
    group: &str,
    names: &[String],
) -> Result<Vec<String>, PgError> {
    let server = Server::read(session, publication, None).await?;
    let roles = Roles::read(session, &server, &[]).await?;
    let parsed = Vec::from_iter(names.iter().map(|it| TableName::parse_or_literal(it)));
    let (relations, known) = (
        Relations::read(session, &[], &parsed).await?,
        roles.recorded(group, true),
    );
    let is_denied = |table: &Relation| known.iter().any(|it| !it.readable.contains(&table.oid));
    let names = names.iter().enumerate();
    let denied = names.filter(|(position, _)| relations.named(*position).is_some_and(is_denied));
    Ok(denied.map(|(_, name)| name.clone()).collect())
}

/// Checks a group that is yet to be set up against the `known` roles, which may be none.
pub(crate) async fn audit_planned(
    session: Session<'_>,
    roles: &Roles,
    (group, learning): (&str, &Learning),
    known: &[&ApplicationRole],
) -> Result<Vec<Finding>, PgError> {
    let tables = learned_tables(session, learning).await?;
    let mut findings = roles.audit(group, &tables, known);
    let denied: Vec<_> = tables
        .iter()
        .filter(|it| !roles.is_granted(it))
        .map(|it| it.table.sql())
        .collect();
    if !denied.is_empty() {
        findings.push(Finding::warning(format!(
            "gcache's role cannot read some tables of group {group}; it needs USAGE on their schemas, and: GRANT SELECT ON {} TO {};",
            denied.join(", "),
            identifier(&roles.reader)
        )));
    }
    Ok(findings)
}

/// The tables that the group lets its token read.
async fn learned_tables(
    session: Session<'_>,
    learning: &Learning,
) -> Result<Vec<Relation>, PgError> {
    let names = learning.table_names();
    let relations = Relations::read(session, &[], &names).await?;
    let tables = (0..names.len()).filter_map(|position| relations.named(position));
    let tables = tables.filter(|it| {
        matches!(it.kind, Kind::Table | Kind::Partitioned) && !is_withheld(learning, &it.table.name)
    });
    Ok(tables.cloned().collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_search_path_resolves_to_the_usable_schemas() {
        let usable = ["owner", "public", "A, \"b\""].map(str::to_owned).into();
        let path = r#""$user", missing,"A, ""b""", PUBLIC, owner"#;
        assert_eq!(
            resolve_path(path, "owner", &usable),
            ["owner", "A, \"b\"", "public"]
        );
    }
}
