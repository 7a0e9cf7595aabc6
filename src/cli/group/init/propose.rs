//! Decides which groups a table gets, and writes each as TOML. Pure.

use std::collections::{BTreeSet, HashMap};

use super::Options;
use super::foreign_key::Lookup;
use super::group_names::GroupNames;
use super::toml_text::{array_field, comment, field, string};
use gcache_core::topology::model::group::GroupDefinition;
use gcache_postgres::catalog::{Column, Index, Kind, RowSecurity, Table};
use gcache_runtime::config::{SourceFile, parse_groups};
use gcache_sql::learning::secrets::is_credential_table;
use gcache_types::keys::{KeyType, MAX_KEY_COLUMNS};
use gcache_types::sql_names::{quote_identifier, spelling};

/// Without `follow`, the TTL limits how long a value is stale.
const DEFAULT_TTL: &str = "60s";
pub(in crate::cli) const FOLLOWED_TTL: &str = "1h";

const CREDENTIALS: &str =
    "its name suggests credentials; to serve it, name the table or pass --include-secrets";

/// A generated group, or the reason that it was skipped.
pub(super) enum Proposal {
    Group(Box<Generated>),
    Skipped(Skipped),
}

/// A generated group.
pub(in crate::cli) struct Generated {
    pub(in crate::cli) name: String,
    /// The parsed form of `text`.
    pub(in crate::cli) definition: GroupDefinition,
    /// The variant of the group with `follow`, or the reason that `follow` is unsupported.
    pub(super) followed: Result<Followed, String>,
    /// The table's name, followed by the key columns unless this is the table's main group.
    pub(super) subject: String,
    /// The group's section of the groups file.
    pub(super) text: String,
    /// The columns that are omitted because they appear to contain secrets.
    pub(super) omitted_secrets: Vec<String>,
    /// A query for existing keys; `None` if the keys appear to be secrets.
    pub(super) sample_statement: Option<String>,
    /// Whether the group must be validated against the database, because the catalog alone does not show that
    /// `group plan` would accept it.
    pub(super) needs_check: bool,
}

/// A generated group with `follow`.
pub(super) struct Followed {
    /// The group's section of the groups file.
    pub(super) text: String,
    pub(super) definition: GroupDefinition,
}

/// A table or key without a group.
pub(super) struct Skipped {
    pub(super) subject: String,
    pub(super) reason: String,
    /// Whether skipping is expected and harmless, as for a partition that is served through its parent.
    pub(super) is_routine: bool,
}

impl Generated {
    pub(super) fn into_skipped(self, reason: String) -> Skipped {
        Skipped {
            subject: self.subject,
            reason,
            is_routine: false,
        }
    }
}

/// A lookup key of a table.
struct Key<'a> {
    columns: Vec<&'a Column>,
    role: Role,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    /// The key of the table's main group.
    Main,
    /// Another key with at most one row.
    Unique,
    /// A foreign key with any number of rows.
    Foreign,
}

/// Proposes groups for the tables of one database.
pub(super) struct Proposer<'a> {
    tables: HashMap<u32, &'a Table>,
    names: GroupNames,
    options: &'a Options,
    /// Whether the user listed the tables. If so, partitions and tables of extensions or credentials are not skipped.
    is_explicit: bool,
    /// The error that occurred while reading the keys of views, if any.
    view_error: Option<String>,
}

impl<'a> Proposer<'a> {
    pub(super) fn new(
        tables: &'a [Table],
        options: &'a Options,
        is_explicit: bool,
        view_error: Option<String>,
    ) -> Self {
        Self {
            tables: tables.iter().map(|table| (table.oid, table)).collect(),
            names: GroupNames::new(tables),
            options,
            is_explicit,
            view_error,
        }
    }

    /// Returns the main group of `table`, then those for its other keys.
    pub(super) fn propose(&mut self, table: &Table) -> Vec<Proposal> {
        let name = table.qualified_name().to_string();
        if let Some(reason) = self.routine_reason(table) {
            return vec![Proposal::Skipped(Skipped {
                subject: name,
                reason,
                is_routine: true,
            })];
        }
        if let Some(reason) = unreadable_reason(table) {
            return vec![skipped(name, reason)];
        }
        let main = main_key(table).map(|columns| Key {
            columns,
            role: Role::Main,
        });
        let mut proposals = vec![match &main {
            Some(key) => self.group(table, key, name.clone()),
            None => skipped(name.clone(), self.no_key_reason(table)),
        }];
        let mut seen: Vec<BTreeSet<i16>> = Vec::new();
        seen.extend(main.map(|key| key.columns.iter().map(|column| column.number).collect()));
        if seen.is_empty() {
            // No unique key is usable. The proposal above already reports that, so these keys are not reported again.
            seen.extend(unique_keys(table).map(|index| index.columns.iter().copied().collect()));
        }
        for (numbers, role) in self.other_keys(table) {
            let set: BTreeSet<i16> = numbers.iter().copied().collect();
            let Some(columns) = table.columns_at(numbers).filter(|_| !seen.contains(&set)) else {
                continue;
            };
            seen.push(set);
            let subject = format!("{name} by {}", column_list(&columns));
            let problem = key_problem(table, &columns).or_else(|| {
                (role == Role::Foreign).then(|| foreign_key_problem(table, &columns))?
            });
            proposals.push(match problem {
                Some(reason) => skipped(subject, reason),
                None => self.group(table, &Key { columns, role }, subject),
            });
        }
        if self.options.unique_keys && has_unusable_unique_index(table) {
            let reason = "a partial or expression index needs a query that repeats its condition";
            proposals.push(skipped(format!("a unique index of {name}"), reason.into()));
        }
        proposals
    }

    /// Returns the reason that a table needs no group, unless the user listed the table explicitly.
    fn routine_reason(&self, table: &Table) -> Option<String> {
        if self.is_explicit {
            return None;
        }
        if table.is_from_extension {
            return Some("belongs to an extension".to_owned());
        }
        // The partitions of a table without a key can have keys of their own.
        let root = self.tables.get(&table.root?)?;
        let is_covered = main_key(root).is_some() || main_key(table).is_none();
        is_covered.then(|| format!("partition of {}", root.qualified_name()))
    }

    fn holds_credentials(&self, table: &Table) -> bool {
        let root = table.root.and_then(|root| self.tables.get(&root));
        is_credential_table(&table.name) || root.is_some_and(|root| is_credential_table(&root.name))
    }

    fn no_key_reason(&self, table: &Table) -> String {
        let mut keys = unique_keys(table).filter_map(|index| table.columns_at(&index.columns));
        if let Some(problem) = keys.find_map(|key| key_problem(table, &key)) {
            return problem;
        }
        let cause = match (table.kind, &self.view_error) {
            (Kind::View, Some(error)) => {
                return format!("failed to determine the view's key: {error}");
            }
            (Kind::View, None) => "view whose key cannot be determined",
            (Kind::Foreign, _) => "foreign table, which declares no key",
            (Kind::MaterializedView, _) => {
                "materialized view without a unique index on plain columns"
            }
            (Kind::Table, _) => "no primary key or unique index on plain columns",
        };
        format!("{cause}; write a group whose key_column identifies a row")
    }

    /// Returns the additional keys that the options enable. A unique foreign key is treated as a unique key.
    fn other_keys<'t>(&self, table: &'t Table) -> Vec<(&'t [i16], Role)> {
        let mut keys: Vec<(&[i16], Role)> = Vec::new();
        if self.options.unique_keys {
            let indexes = unique_keys(table).filter(|index| !is_only_identity(table, index));
            keys.extend(indexes.map(|index| (&index.columns[..], Role::Unique)));
        }
        if self.options.foreign_keys {
            for key in &table.foreign_keys {
                let is_unique = unique_keys(table).any(|index| is_same_set(&index.columns, key));
                keys.push((
                    key,
                    if is_unique {
                        Role::Unique
                    } else {
                        Role::Foreign
                    },
                ));
            }
        }
        keys
    }

    /// Renders a group as TOML and parses it, so that it is validated by the same rules as any groups file.
    fn group(&mut self, table: &Table, key: &Key<'_>, subject: String) -> Proposal {
        let is_secret = |column: &Column| table.is_secret(column);
        // Key columns are not omitted as secrets, because a client that sends the key already has their values.
        let is_key = |column: &Column| key.columns.iter().any(|part| part.number == column.number);
        let is_sensitive = |column: &Column| is_secret(column) && !is_key(column);
        let readable = table.columns.iter().filter(|column| column.is_readable);
        let secrets: Vec<_> = readable
            .clone()
            .filter(|column| is_sensitive(column))
            .collect();
        let omits_secrets = !self.options.include_secrets;
        let served = readable.filter(|column| !(omits_secrets && is_sensitive(column)));
        let served: Vec<_> = served.collect();
        // Without a list, the group would also serve a secret that a migration adds.
        let is_listed = omits_secrets || served.len() < table.columns.len();
        let columns = is_listed.then_some(&served[..]);
        let has_secret_key = key.columns.iter().any(|column| is_secret(column));
        // A client that holds a secret key may read its row.
        let is_exposed = !has_secret_key && !served.iter().all(|column| is_key(column));
        if is_exposed && omits_secrets && !self.is_explicit && self.holds_credentials(table) {
            return skipped(subject, CREDENTIALS.to_owned());
        }
        let name = match key.role {
            Role::Main => self.names.main_name(table),
            Role::Unique | Role::Foreign => self.names.by_key(table, &key.columns),
        };

        let mut text = format!("\n{}", comment(&heading(table, key, &subject)));
        if !secrets.is_empty() {
            let action = if omits_secrets { "left out" } else { "served" };
            text += &comment(&format!(
                "Possible secrets, {action}: {}",
                column_list(&secrets)
            ));
        }
        text.extend(notes(table, key).iter().map(|note| comment(note)));
        text += &format!("[groups.{name}]\n");
        text += &match key.role {
            Role::Main | Role::Unique => row_source(table, &key.columns, columns),
            Role::Foreign => {
                let order = main_key(table).filter(|key| !is_nullable(key));
                array_source(&Lookup {
                    table,
                    key: &key.columns,
                    columns,
                    order: order.as_deref().unwrap_or_default(),
                })
            }
        };
        let ttl = self.options.ttl.as_deref();
        let followed = followed(table, key, &text, ttl.unwrap_or(FOLLOWED_TTL));
        text += &field("ttl", ttl.unwrap_or(DEFAULT_TTL));
        let definition = match parse(&text) {
            Ok(definition) => definition,
            Err(errors) => return skipped(subject, errors),
        };
        let omitted = secrets.iter().filter(|_| omits_secrets);
        Proposal::Group(Box::new(Generated {
            name,
            definition,
            followed,
            subject,
            text,
            omitted_secrets: omitted.map(|column| spelling(&column.name)).collect(),
            sample_statement: table
                .sample_statement(&key.columns)
                .filter(|_| !has_secret_key && !self.holds_credentials(table)),
            needs_check: table.kind == Kind::View
                || table.row_security != RowSecurity::Off
                || key
                    .columns
                    .iter()
                    .any(|column| column.builtin_type().is_none()),
        }))
    }
}

/// Adds `ttl` and `follow` to the group in `text`. An insert invalidates a missing key, so that is cached for the whole `ttl`.
fn followed(table: &Table, key: &Key<'_>, text: &str, ttl: &str) -> Result<Followed, String> {
    let follow = match (key.role, &key.columns[..]) {
        (Role::Main | Role::Unique, _) => "follow = true\n".to_owned(),
        (Role::Foreign, [column]) => follow_list(table, column),
        (Role::Foreign, _) => return Err("a query's key must come from a single column".into()),
    };
    let text = [
        text,
        &field("ttl", ttl),
        &field("negative_ttl", ttl),
        &follow,
    ]
    .concat();
    let definition = parse(&text)?;
    Ok(Followed { text, definition })
}

/// Parses a file with one group.
fn parse(text: &str) -> Result<GroupDefinition, String> {
    let file = SourceFile {
        name: "generated group",
        text,
    };
    let mut groups = parse_groups(file).map_err(|error| {
        let errors: Vec<_> = error.mistakes().iter().map(ToString::to_string).collect();
        errors.join("; ")
    })?;
    Ok(groups.remove(0).1)
}

fn skipped(subject: String, reason: String) -> Proposal {
    Proposal::Skipped(Skipped {
        subject,
        reason,
        is_routine: false,
    })
}

/// The unique indexes that cover all rows, the primary key first.
fn unique_keys(table: &Table) -> impl Iterator<Item = &Index> {
    let indexes = table.indexes.iter();
    let mut unique: Vec<_> = indexes
        .filter(|index| index.is_unique && !index.is_partial)
        .collect();
    unique.sort_by_key(|index| !index.is_primary);
    unique.into_iter()
}

/// Whether `index` only extends another unique key to form a replica identity, like the indexes that `changes sql`
/// creates.
fn is_only_identity(table: &Table, index: &Index) -> bool {
    let is_extended = |key: &Index| {
        key.columns.len() < index.columns.len()
            && key
                .columns
                .iter()
                .all(|number| index.columns.contains(number))
    };
    index.is_replica_identity && unique_keys(table).any(is_extended)
}

fn has_unusable_unique_index(table: &Table) -> bool {
    let mut unique = table.indexes.iter().filter(|index| index.is_unique);
    unique.any(|index| index.is_partial || index.columns.contains(&0))
}

/// Returns the primary key if it is usable, or else the best usable unique key: non-nullable first, then shortest.
fn main_key(table: &Table) -> Option<Vec<&Column>> {
    let keys =
        unique_keys(table).filter_map(|index| Some((index, table.columns_at(&index.columns)?)));
    let usable = keys.filter(|(_, key)| key_problem(table, key).is_none());
    let best = usable.min_by_key(|(index, key)| (!index.is_primary, is_nullable(key), key.len()));
    best.map(|(_, key)| key)
}

fn is_nullable(key: &[&Column]) -> bool {
    key.iter().any(|column| column.is_nullable)
}

fn is_same_set(a: &[i16], b: &[i16]) -> bool {
    a.iter().collect::<BTreeSet<_>>() == b.iter().collect()
}

/// Returns the reason that these columns cannot be a group's key, if there is one.
fn key_problem(table: &Table, key: &[&Column]) -> Option<String> {
    if key.len() > MAX_KEY_COLUMNS {
        return Some(format!(
            "the key has {} columns; the limit is {MAX_KEY_COLUMNS}",
            key.len()
        ));
    }
    key.iter().find_map(|column| {
        let name = spelling(&column.name);
        if column.is_readable {
            column.key_text().is_none().then(|| {
                let type_name = &column.type_name;
                format!("key column {name} has unsupported type {type_name}; write a query that casts it to text")
            })
        } else {
            let denied = key.iter().filter(|column| !column.is_readable);
            let denied: Vec<_> = denied.map(|column| quote_identifier(&column.name)).collect();
            let table_name = table.qualified_name().sql();
            let advice = grant_advice(table, [format!("SELECT ({}) ON {table_name}", denied.join(", "))]);
            Some(format!("no SELECT privilege on key column {name} {advice}"))
        }
    })
}

fn foreign_key_problem(table: &Table, key: &[&Column]) -> Option<String> {
    let numbers: Vec<i16> = key.iter().map(|column| column.number).collect();
    let is_indexed = table.indexes.iter().any(|index| {
        let prefix = index.columns.get(..numbers.len());
        !index.is_partial && prefix.is_some_and(|prefix| is_same_set(prefix, &numbers))
    });
    if !is_indexed {
        Some("the foreign key has no index, so every miss would scan the table".to_owned())
    } else if key
        .iter()
        .any(|column| column.type_name == "citext" || !column.is_deterministic)
    {
        Some(
            "the foreign key is case-insensitive, so its rows have no single key to invalidate"
                .to_owned(),
        )
    } else {
        None
    }
}

fn column_list(columns: &[&Column]) -> String {
    let names: Vec<_> = columns
        .iter()
        .map(|column| spelling(&column.name))
        .collect();
    names.join(", ")
}

/// The first comment of a group.
fn heading(table: &Table, key: &Key<'_>, subject: &str) -> String {
    match (key.role, table.kind) {
        (Role::Foreign, _) => {
            format!("{subject}: a JSON array of the matching rows, or 404 if there are none")
        }
        (Role::Unique, _) => subject.to_owned(),
        (Role::Main, Kind::View) => format!("{subject}: view, with the key of its table"),
        (Role::Main, Kind::MaterializedView) => {
            format!("{subject}: materialized view, scans: {}", table.scans)
        }
        (Role::Main, _) => format!("{subject}, scans: {}", table.scans),
    }
}

/// Returns notes on the rows and columns that a group cannot serve.
fn notes(table: &Table, key: &Key<'_>) -> Vec<String> {
    let mut notes = Vec::new();
    let denied: Vec<_> = table
        .columns
        .iter()
        .filter(|column| !column.is_readable)
        .collect();
    if !denied.is_empty() {
        notes.push(format!(
            "No SELECT privilege, left out: {}",
            column_list(&denied)
        ));
    }
    if table.row_security != RowSecurity::Off {
        notes.push(
            "Row-level security is enabled: every client gets the rows that gcache's role can see."
                .to_owned(),
        );
    }
    if table.is_inherited && key.role != Role::Foreign {
        notes.push(
            "Other tables inherit from it: a key that occurs in several of them returns 502."
                .to_owned(),
        );
    }
    if key.role == Role::Main && table.kind == Kind::Table && is_nullable(&key.columns) {
        notes.push("The key is nullable: rows without one cannot be looked up.".to_owned());
    }
    notes
}

fn spellings<'c>(columns: &'c [&Column]) -> impl Iterator<Item = String> + 'c {
    columns.iter().map(|column| spelling(&column.name))
}

/// The source fields of a group that serves one row per key.
fn row_source(table: &Table, key: &[&Column], columns: Option<&[&Column]>) -> String {
    let mut uuids = key.to_vec();
    uuids.retain(|column| column.builtin_type() == Some("uuid"));
    let mut text = field("table", &table.qualified_name().to_string());
    if let [only] = key {
        text += &field("key_column", &spelling(&only.name));
        if !uuids.is_empty() {
            text += &field("key_type", KeyType::Uuid.name());
        }
    } else {
        text += &array_field("key_columns", spellings(key));
        if !uuids.is_empty() {
            text += &array_field("uuid_columns", spellings(&uuids));
        }
    }
    text += &field("value", "row");
    text.extend(columns.map(|columns| array_field("columns", spellings(columns))));
    text
}

/// The source fields of a group that serves all rows of a foreign key.
fn array_source(lookup: &Lookup<'_>) -> String {
    let key_type = lookup.native_type().unwrap_or(KeyType::Text);
    field("query", &lookup.query())
        + &field("key_type", key_type.name())
        + &field("content_type", "application/json")
}

/// The `follow` field of a group whose query reads only `table`, by `key`.
fn follow_list(table: &Table, key: &Column) -> String {
    format!(
        "follow = [{{ table = {}, columns = [{}] }}]\n",
        string(&table.qualified_name().to_string()),
        string(&spelling(&key.name))
    )
}

/// Returns the reason that no row of `table` can be read, if there is one.
fn unreadable_reason(table: &Table) -> Option<String> {
    let is_denied =
        !table.columns.is_empty() && !table.columns.iter().any(|column| column.is_readable);
    let select = is_denied.then(|| format!("SELECT ON {}", table.qualified_name().sql()));
    if !table.has_schema_usage {
        let usage = format!("USAGE ON SCHEMA {}", quote_identifier(&table.schema));
        let advice = grant_advice(table, std::iter::once(usage).chain(select));
        Some(format!("no USAGE privilege on its schema {advice}"))
    } else if is_denied {
        Some(format!(
            "no SELECT privilege {}",
            grant_advice(table, select)
        ))
    } else if table.row_security == RowSecurity::HidesAll {
        let role = spelling(&table.role);
        Some(format!(
            "row-level security hides every row from role {role}; add a SELECT policy for it"
        ))
    } else if !table.is_populated {
        Some("materialized view without data; run REFRESH MATERIALIZED VIEW".to_owned())
    } else {
        None
    }
}

/// Formats a hint with the role that lacks `privileges` and the statements that grant them.
fn grant_advice(table: &Table, privileges: impl IntoIterator<Item = String>) -> String {
    let role = quote_identifier(&table.role);
    let grants = privileges
        .into_iter()
        .map(|privilege| format!("GRANT {privilege} TO {role}"));
    let grants: Vec<_> = grants.collect();
    format!(
        "for role {}; run {}",
        spelling(&table.role),
        grants.join("; ")
    )
}
