//! Turns a group's `follow` entries into the extractor's rules, and checks that they cover the tables it reads. Pure.

use std::collections::BTreeSet;

use super::mapping::Mapping;
use crate::analysis::key_column::{KeyColumn, SUPPORTED};
use crate::publication::publish::RequiredTable;
use crate::schema::relations::{Column, Generated, Kind, Relation, Relations};
use gcache_core::changes::rules::{
    DependencyId, KeyColumn as RuleColumn, KeyConversion, RuleAction, Shape, TableRule,
};
use gcache_core::topology::model::follow::{FollowAction, FollowedTable};
use gcache_core::topology::model::group::GroupSource;
use gcache_sql::Derivation;
use gcache_types::keys::{KeyFormat, KeyType};
use gcache_types::sql_names::spelling;

/// A group with the catalog's description of its tables.
pub(crate) struct Definition<'a> {
    pub(crate) source: &'a GroupSource,
    pub(crate) entries: &'a [FollowedTable],
    /// Set for a statement group, whose dependencies are the `entries`.
    pub(crate) derivation: Option<&'a Derivation>,
    /// Read by name, in the order of `entries` and then, for a table group, its source table.
    pub(crate) relations: &'a Relations,
}

#[derive(Debug, Default)]
pub(crate) struct Rules {
    pub(crate) rules: Vec<TableRule>,
    pub(crate) mappings: Vec<Mapping>,
    pub(crate) needs: Vec<RequiredTable>,
}

impl Definition<'_> {
    /// # Errors
    /// One message for each entry that cannot be followed.
    pub(crate) fn rules(&self) -> Result<Rules, Vec<String>> {
        let key = self.key_formats().map_err(|error| vec![error])?;
        let mut rules = Rules::default();
        let errors =
            (0..self.entries.len()).filter_map(|index| self.add(&mut rules, index, &key).err());
        let mut errors: Vec<String> = errors.collect();
        errors.extend(self.check_source_key().err());
        if errors.is_empty() {
            Ok(rules)
        } else {
            Err(errors)
        }
    }

    /// Returns an error for each table that `reader` reads and no entry covers. `read_oids` are the relations that it
    /// locks.
    pub(crate) fn omitted(&self, reader: &str, read_oids: &[u32]) -> Vec<String> {
        let covered = self.covered(|_| true);
        let is_omitted = |table: &&Relation| {
            let leaves = self.relations.leaves(table.oid);
            let is_empty_root = table.kind == Kind::Partitioned && leaves.is_empty();
            !covered.contains(&table.oid)
                && (is_empty_root || leaves.iter().any(|leaf| !covered.contains(&leaf.oid)))
        };
        let tables = read_oids.iter().filter_map(|oid| self.relations.get(*oid));
        let omitted: Vec<&Relation> = tables.filter(is_omitted).collect();
        let children: BTreeSet<&u32> = omitted.iter().flat_map(|table| &table.children).collect();
        let roots = omitted
            .iter()
            .filter(|table| !children.contains(&table.oid));
        let message = |table: &&Relation| {
            let name = &table.table;
            let entry = format!("table = {:?}", name.to_string());
            let remedy = match table.unpublishable_kind() {
                Some(kind) => {
                    format!("it is {kind}, so add {{ {entry}, ignore = true }} to rely on the ttl")
                }
                None => format!(
                    "add {{ {entry}, columns = [...] }} with the columns that hold the key, or the table with \
                     reset = true or ignore = true"
                ),
            };
            format!("{reader} reads {name}, which follow does not list; {remedy}")
        };
        roots.map(message).collect()
    }

    /// Checks the tables that the mapping query of the entry at `position` reads.
    pub(super) fn check_mapping(&self, position: usize, read_oids: &[u32]) -> Vec<String> {
        let name = &self.entries[position].table;
        let mut errors = self.omitted(&format!("the keys query of {name}"), read_oids);
        // The query runs after the change, so it cannot find the row's old keys.
        let direct = self
            .covered(|action| matches!(action, FollowAction::Keys { .. } | FollowAction::Reset));
        let entry_tables = self.relations.named(position);
        let entry_tables = entry_tables
            .map(|table| self.relations.tree(table.oid))
            .unwrap_or_default();
        if entry_tables
            .iter()
            .any(|table| read_oids.contains(&table.oid) && !direct.contains(&table.oid))
        {
            errors.push(format!(
                "the keys query of {name} reads {name} itself, so it cannot find the keys of a deleted or changed \
                 row; read other tables, or put the column that leads to the keys in columns"
            ));
        }
        errors
    }

    /// The OIDs of the tables, including descendants, of the entries whose action satisfies `is_selected`.
    pub(super) fn covered(&self, is_selected: impl Fn(&FollowAction) -> bool) -> BTreeSet<u32> {
        let entries = self.entries.iter().enumerate();
        let selected = entries.filter(|(_, entry)| is_selected(&entry.action));
        let tables = selected.filter_map(|(index, _)| self.relations.named(index));
        let trees = tables.flat_map(|table| self.relations.tree(table.oid));
        trees.map(|table| table.oid).collect()
    }

    /// Whether the group's values change only with rows of its own table, which is followed by its key.
    pub(crate) fn is_deterministic(&self) -> bool {
        let by_key = self.covered(|action| matches!(action, FollowAction::Keys { .. }));
        self.source_table().is_some_and(|(table, _)| {
            let mut tree = self.relations.tree(table.oid).into_iter();
            tree.all(|table| by_key.contains(&table.oid) && table.has_deterministic_rows())
        })
    }

    /// The SQL of the group's source and mappings, without refused statements.
    pub(crate) fn queries(&self) -> Vec<&str> {
        let mut queries: Vec<&str> = self
            .entries
            .iter()
            .filter_map(|entry| entry.action.query())
            .collect();
        match (self.source, self.derivation) {
            (GroupSource::Query { statement, .. }, _) => queries.push(statement),
            (GroupSource::Statements(listed), Some(derivation)) => {
                let statements = listed.texts().values().zip(derivation.statements.values());
                queries.extend(
                    statements
                        .filter(|(_, derived)| derived.is_ok())
                        .map(|(sql, _)| sql.as_str()),
                );
            }
            _ => {}
        }
        queries
    }

    /// A table group's table or view, and its key columns.
    fn source_table(&self) -> Option<(&Relation, &[String])> {
        let GroupSource::Table { key_columns, .. } = self.source else {
            return None;
        };
        Some((self.relations.named(self.entries.len())?, key_columns))
    }

    /// The format of each part of the group's key.
    fn key_formats(&self) -> Result<Vec<KeyFormat>, String> {
        match (self.source, self.source_table()) {
            (GroupSource::Query { key_type, .. }, _) => Ok(vec![KeyFormat::Plain(*key_type)]),
            (GroupSource::Statements(_), _) => Ok(Vec::new()),
            (GroupSource::Table { table, .. }, None) => {
                Err(format!("the table {table} does not exist"))
            }
            (GroupSource::Table { .. }, Some((table, names))) => {
                let format = |name: &String| Ok(key_column(table, column(table, name)?)?.format());
                names.iter().map(format).collect()
            }
        }
    }

    /// Checks that if a table group follows its source table by columns, these are its key columns.
    fn check_source_key(&self) -> Result<(), String> {
        let Some((table, key)) = self.source_table() else {
            return Ok(());
        };
        let by_key = self.covered(|action| match action {
            FollowAction::Keys { columns } => columns == key,
            FollowAction::Mapping { .. } => false,
            FollowAction::Reset | FollowAction::Ignore => true,
        });
        if self.covered(|_| true).contains(&table.oid) && !by_key.contains(&table.oid) {
            let name = &table.table;
            return Err(format!(
                "follow lists the group's own table {name}, but not by its key; add an entry with columns = {key:?}"
            ));
        }
        Ok(())
    }

    fn add(&self, rules: &mut Rules, position: usize, key: &[KeyFormat]) -> Result<(), String> {
        let FollowedTable {
            table: name,
            action,
        } = &self.entries[position];
        let table = self.relations.named(position).ok_or_else(|| {
            format!("follow lists the table {name}, which does not exist; names are case-sensitive")
        })?;
        if table.kind == Kind::View {
            return Err(format!(
                "{name} is a view, which has no changes of its own; list the tables that it reads, as in \
                 follow = [{{ table = \"...\", columns = [\"...\"] }}]"
            ));
        }
        let rule = match action {
            FollowAction::Ignore => return Ok(()),
            FollowAction::Reset => RuleAction::Reset,
            FollowAction::Keys { columns } if let Some(derivation) = self.derivation => {
                version_action(derivation, position, columns)
            }
            FollowAction::Keys { columns } => {
                let source = self.source_table();
                let is_source_key =
                    source.is_some_and(|(source, key)| source.oid == table.oid && key == columns);
                let parts = columns.iter().zip(key);
                let parts =
                    parts.map(|(name, format)| key_part(table, name, *format, is_source_key));
                let columns = parts.collect::<Result<_, _>>()?;
                RuleAction::Key { columns }
            }
            FollowAction::Mapping { columns, query } => {
                let input = column(table, columns.first().map_or("", String::as_str))?;
                let mapping = u16::try_from(rules.mappings.len()).expect("a follow list is short");
                rules
                    .mappings
                    .push(Mapping::new(position, query, input, key)?);
                // The query casts the type's own output back to the type.
                let columns = vec![RuleColumn::new(&input.name, KeyConversion::Verbatim)];
                RuleAction::Map { mapping, columns }
            }
        };
        let leaves = self.relations.leaves(table.oid);
        for leaf in &leaves {
            if let Some(kind) = leaf.unpublishable_kind() {
                let leaf = &leaf.table;
                return Err(format!(
                    "{leaf} is {kind}, whose changes PostgreSQL does not publish; list {name} in follow with \
                     ignore = true to rely on the ttl"
                ));
            }
        }
        rules.needs.push(RequiredTable {
            table: table.oid,
            columns: action.columns().to_vec(),
        });
        rules.rules.push(TableRule {
            relations: leaves.iter().map(|leaf| leaf.oid).collect(),
            action: with_unreliable_columns(rule, &self.relations.unreliable_columns(table.oid)),
            partition_shape: (table.kind == Kind::Partitioned).then(|| shape(table)),
        });
        Ok(())
    }
}

/// Marks the columns whose old values are unreliable. They narrow no dependency of a statement.
fn with_unreliable_columns(mut action: RuleAction, lost: &BTreeSet<&str>) -> RuleAction {
    if let RuleAction::Key { columns } | RuleAction::Map { columns, .. } = &mut action {
        for column in columns {
            column.may_lose_default = lost.contains(&*column.name);
        }
    }
    action
}

fn version_action(derivation: &Derivation, index: usize, columns: &[String]) -> RuleAction {
    let column = |name: &String| RuleColumn::new(name, KeyConversion::Verbatim);
    RuleAction::Version {
        of: DependencyId::Indexed {
            derivation: derivation.hash,
            index,
        },
        columns: columns.iter().map(column).collect(),
        read: None,
        logged: None,
        logged_keys: BTreeSet::new(),
    }
}

fn shape(table: &Relation) -> Shape {
    let mut shape = Shape::default();
    for column in &table.columns {
        let names = match column.generated {
            Generated::No => &mut shape.ordinary,
            Generated::Stored | Generated::Virtual => &mut shape.generated,
        };
        names.insert(column.name.as_bytes().into());
    }
    shape
}

fn column<'a>(table: &'a Relation, name: &str) -> Result<&'a Column, String> {
    table.column(name).ok_or_else(|| {
        let (table, name) = (&table.table, spelling(name));
        format!("{table} has no column {name}; names are case-sensitive")
    })
}

fn key_column(table: &Relation, column: &Column) -> Result<KeyColumn, String> {
    column.key_column().ok_or_else(|| {
        let (table, name, type_name) = (&table.table, spelling(&column.name), &column.base.name);
        format!(
            "the column {name} of {table} has type {type_name}, but a key must be {SUPPORTED}; add a keys query that \
             converts it"
        )
    })
}

/// The rule for a column whose values are a part of the key, which has the format `key`.
///
/// A table group serves only the stored spelling of its own key columns. Any other column is compared with the key or
/// joined to it, so a value that equals several spellings would leave all but one of them cached.
fn key_part(
    table: &Relation,
    name: &str,
    key: KeyFormat,
    is_source_key: bool,
) -> Result<RuleColumn, String> {
    let column = column(table, name)?;
    let key_column_type = key_column(table, column)?;
    let format = key_column_type.format();
    let subject = format!("the column {} of {}", spelling(name), table.table);
    let inexact = if matches!(key_column_type, KeyColumn::Citext { .. }) {
        Some("is citext")
    } else if !column.is_deterministic {
        Some("has a nondeterministic collation")
    } else {
        (format == KeyFormat::Char && key != format)
            .then_some("is char(n), which ignores trailing spaces")
    };
    if let Some(reason) = inexact.filter(|_| !is_source_key) {
        return Err(format!(
            "{subject} {reason}, so a change cannot name every spelling of its key; use a table group, or follow \
             the table with reset = true"
        ));
    }
    if !is_spelled_alike(format, key) {
        return Err(format!(
            "{subject} has type {}, whose values are not spelled like the group's keys; add a keys query that \
             converts them",
            column.base.name
        ));
    }
    Ok(RuleColumn::new(name, KeyConversion::from_format(format)))
}

/// Whether the text of a value in the format `column` is also the text of the equal key in the format `key`.
fn is_spelled_alike(column: KeyFormat, key: KeyFormat) -> bool {
    match (column, key) {
        (KeyFormat::Plain(column), KeyFormat::Plain(key)) => {
            column == key || key == KeyType::Text || (column.is_integer() && key.is_integer())
        }
        (KeyFormat::Date, KeyFormat::Plain(key)) => matches!(key, KeyType::Date | KeyType::Text),
        _ => column == key,
    }
}
