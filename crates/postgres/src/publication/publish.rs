//! Determines the missing prerequisites for publishing the changes of a group's tables. Pure.
//!
//! Publishing can make the application's UPDATE and DELETE fail. Each step therefore publishes a table only once it
//! has a usable replica identity, and a table for which that is impossible is an error.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::identity::{Identity, IdentityChange, IdentityPreference};
use super::record::Record;
use super::safety::{
    OTHER_PUBLICATION, conversion, other_consumer, required_change, upgrade_warning,
};
use super::server::Server;
use super::wal_cost::{self, WalCosts};
use crate::schema::quote::identifier;
use crate::schema::relations::{Kind, QualifiedName, Relation, Relations};

/// The maximum number of problems reported per group.
const MAX_PROBLEMS: usize = 8;

/// A table that must be published for a group, together with its descendants.
#[derive(Clone, Debug)]
pub(crate) struct RequiredTable {
    pub(crate) table: u32,
    /// The columns whose old and new values are needed.
    pub(crate) columns: Vec<String>,
}

/// The missing prerequisites of a database.
#[derive(Debug, Default)]
pub(crate) struct Missing {
    /// The statement that creates the publication, if it does not exist.
    pub(crate) create_publication: Option<String>,
    pub(crate) steps: Vec<Step>,
    /// Identity indexes that work, but that the script replaces with `FULL`.
    pub(crate) conversions: Vec<IdentityChange>,
    /// Such indexes that the user wants to keep. The script only records that choice.
    pub(crate) kept_indexes: Vec<IdentityChange>,
    pub(crate) preference: IdentityPreference,
    /// The WAL that each change to `FULL` adds, once it has been estimated.
    pub(crate) costs: WalCosts,
    /// Problems that a script cannot fix. If there are any, the steps must not be run.
    pub(crate) errors: Vec<String>,
    pub(crate) warnings: Vec<String>,
}

/// The changes that prepare a table and its partitions.
#[derive(Debug)]
pub(crate) struct Step {
    pub(crate) oid: u32,
    pub(crate) table: QualifiedName,
    /// A description of the problem, for messages.
    pub(crate) problem: String,
    /// The replica identity changes for the table or its partitions.
    pub(crate) identities: Vec<IdentityChange>,
    /// The statement that adds the table to the publication, unless it is already published.
    pub(crate) publish: Option<String>,
}

impl Missing {
    pub(crate) fn find(
        server: &Server,
        relations: &Relations,
        needs: &[RequiredTable],
        preference: IdentityPreference,
    ) -> Self {
        Self::with_record(
            server,
            &Record::from_server(server),
            relations,
            needs,
            preference,
        )
    }

    /// Whether nothing is missing for `need`.
    pub(crate) fn is_ready(server: &Server, relations: &Relations, need: RequiredTable) -> bool {
        // The record affects only the remedy, and grows with the publication.
        let (record, preference) = (Record::default(), IdentityPreference::Safe);
        let missing = Self::with_record(server, &record, relations, &[need], preference);
        missing.problems(server).is_empty()
    }

    /// Why no script can set up `need`, apart from problems of the publication.
    pub(crate) fn table_error(
        server: &Server,
        relations: &Relations,
        need: &RequiredTable,
        preference: IdentityPreference,
    ) -> Option<String> {
        let (record, columns) = (
            Record::default(),
            need.columns.iter().map(String::as_str).collect(),
        );
        let mut leaves = relations.leaves(need.table).into_iter();
        leaves.find_map(|leaf| required_change(server, &record, leaf, &columns, preference).err())
    }

    fn with_record(
        server: &Server,
        record: &Record,
        relations: &Relations,
        needs: &[RequiredTable],
        preference: IdentityPreference,
    ) -> Self {
        let mut missing = Self {
            preference,
            ..Self::default()
        };
        missing.check_publication(server);
        let mut columns = columns_by_leaf(relations, needs);
        let mut roots: Vec<_> = needs
            .iter()
            .filter_map(|need| relations.get(need.table))
            .collect();
        // Order each partitioned table before its partitions, which may also be followed.
        roots.sort_by_cached_key(|root| (Reverse(relations.tree(root.oid).len()), root.oid));
        roots.dedup_by_key(|root| root.oid);
        for root in roots {
            let mut leaves = Vec::new();
            for leaf in relations.leaves(root.oid) {
                if let Some(needed) = columns.remove(&leaf.oid) {
                    let change = missing.check_identity(server, record, leaf, &needed);
                    leaves.push((leaf, change));
                }
            }
            missing.add_steps(server, root, leaves);
        }
        missing
    }

    /// Returns the change that `leaf` needs, and notes its errors, warnings and optional conversion.
    fn check_identity(
        &mut self,
        server: &Server,
        record: &Record,
        leaf: &Relation,
        needed: &BTreeSet<&str>,
    ) -> Option<IdentityChange> {
        let change = required_change(server, record, leaf, needed, self.preference);
        let change = change.map_err(|error| self.errors.push(error)).ok()?;
        let mut identity = (change.as_ref())
            .map_or_else(|| Identity::for_table(leaf), |change| change.next.clone());
        let is_forced = self.preference == IdentityPreference::Full;
        if change.is_none()
            && let Some(conversion) = conversion(server, record, leaf, is_forced)
        {
            if self.preference == IdentityPreference::Index {
                let next = identity.clone();
                self.kept_indexes
                    .push(IdentityChange { next, ..conversion });
            } else {
                identity = Identity::Full;
                self.conversions.push(conversion);
            }
        }
        self.warnings
            .extend(upgrade_warning(server, leaf, &identity));
        if let Some(consumer) = other_consumer(server, leaf).filter(|_| change.is_some()) {
            self.warnings.push(format!(
                "{} needs another replica identity, which also affects {consumer}",
                leaf.table
            ));
        }
        change
    }

    /// The tables that need no step. `None` unless each need has one, as after a partition was added to a followed table.
    pub(crate) fn ready_tables(
        &self,
        server: &Server,
        relations: &Relations,
        needs: &[RequiredTable],
    ) -> Option<BTreeSet<u32>> {
        if !self.errors.is_empty() {
            return None;
        }
        let changes = self.steps.iter().flat_map(|step| &step.identities);
        let unready: BTreeSet<u32> = changes.map(|change| change.oid).collect();
        let mut ready = BTreeSet::new();
        for need in needs {
            let mut leaves = relations.leaves(need.table);
            leaves.retain(|leaf| {
                leaf.is_in(&server.publication_name) && !unready.contains(&leaf.oid)
            });
            leaves.first()?;
            ready.extend(leaves.iter().map(|leaf| leaf.oid));
        }
        Some(ready)
    }

    /// Every change of a replica identity that the script makes.
    pub(crate) fn identity_changes(&self) -> impl Iterator<Item = &IdentityChange> {
        let required = self.steps.iter().flat_map(|step| &step.identities);
        required.chain(&self.conversions)
    }

    /// The OIDs of the tables that the script gives `REPLICA IDENTITY FULL`.
    pub(crate) fn full_tables(&self) -> Vec<u32> {
        let changes = self.identity_changes().filter(|change| change.is_full());
        changes.map(|change| change.oid).collect()
    }

    /// A warning for `group plan` if there are conversions.
    pub(crate) fn conversion_warning(&self) -> Option<String> {
        let table = &self.conversions.first()?.table;
        Some(format!(
            "the replica identity of {table} is an index that gcache set up; it can cause deadlocks, and UPDATE and \
             DELETE fail if a migration drops it; `gcache changes sql` prints the conversion to REPLICA IDENTITY FULL"
        ))
    }

    /// One message for each problem, with the SQL that solves it.
    pub(crate) fn problems(&self, server: &Server) -> Vec<String> {
        let mut problems = self.errors.clone();
        if problems.is_empty() && self.create_publication.is_some() {
            // A publication that is created by hand would have no guard.
            problems.push(format!(
                "the publication {} does not exist; run the script of `gcache changes sql`",
                identifier(&server.publication_name)
            ));
        } else if problems.is_empty() {
            problems.extend(self.steps.iter().map(|step| step.message(&self.costs)));
        }
        let mut seen = BTreeSet::new();
        problems.retain(|problem| seen.insert(problem.clone()));
        let omitted_count = problems.len().saturating_sub(MAX_PROBLEMS);
        problems.truncate(MAX_PROBLEMS);
        problems.extend(
            (omitted_count > 0).then(|| format!("{omitted_count} more tables have such problems")),
        );
        problems
    }

    /// The options of an existing publication are left to the user, because other subscribers may depend on them.
    fn check_publication(&mut self, server: &Server) {
        let name = identifier(&server.publication_name);
        let Some(publication) = &server.publication else {
            // With this option, a generated column in the identity, even a later one, does not break UPDATE.
            let options = if server.can_publish_generated_columns() {
                " WITH (publish_generated_columns = stored)"
            } else {
                ""
            };
            self.create_publication = Some(format!("CREATE PUBLICATION {name}{options};"));
            return;
        };
        if !publication.has_all_operations {
            self.errors.push(format!(
                "the publication {name} omits some operations; {OTHER_PUBLICATION}, or check that all its tables \
                 have a replica identity and run: ALTER PUBLICATION {name} SET (publish = 'insert, update, delete, \
                 truncate');"
            ));
        }
        if publication.is_via_root {
            self.errors.push(format!(
                "the publication {name} has publish_via_partition_root, which hides the TRUNCATE of a partition; \
                 {OTHER_PUBLICATION}, or run: ALTER PUBLICATION {name} SET (publish_via_partition_root = false);"
            ));
        }
    }

    fn add_steps(
        &mut self,
        server: &Server,
        root: &Relation,
        leaves: Vec<(&Relation, Option<IdentityChange>)>,
    ) {
        let publication = &server.publication_name;
        if root.kind == Kind::Partitioned {
            self.warnings
                .extend(new_partition_warning(server, root, &leaves));
        }
        // A published root publishes its future partitions too, which is safe only if they inherit a primary key.
        let publishes_root = root.kind == Kind::Partitioned
            && root.primary_key().is_some()
            && !root.is_in(publication)
            && (root.children.is_empty()
                || leaves.iter().any(|(leaf, _)| !leaf.is_in(publication)));
        if publishes_root {
            let identities = leaves.into_iter().filter_map(|(_, change)| change);
            self.steps
                .extend(Step::for_table(server, root, identities.collect()));
        } else {
            for (leaf, change) in leaves {
                self.steps
                    .extend(Step::for_table(server, leaf, change.into_iter().collect()));
            }
        }
    }
}

impl Step {
    /// `None` if there is nothing to do.
    fn for_table(
        server: &Server,
        table: &Relation,
        identities: Vec<IdentityChange>,
    ) -> Option<Self> {
        let publication = identifier(&server.publication_name);
        let mut problems = Vec::new();
        let mut publish = None;
        if !table.is_in(&server.publication_name) {
            let name = table.table.sql();
            publish = Some(format!(
                "ALTER PUBLICATION {publication} ADD TABLE ONLY {name};"
            ));
            problems.push(format!("is not in the publication {publication}"));
        }
        if !identities.is_empty() {
            problems.push(match Identity::for_table(table).columns(table) {
                None => "has no usable replica identity".to_owned(),
                Some(_) => "has a replica identity that omits a followed column".to_owned(),
            });
        }
        (!problems.is_empty()).then(|| Self {
            oid: table.oid,
            table: table.table.clone(),
            problem: format!("the table {} {}", table.table, problems.join(" and ")),
            identities,
            publish,
        })
    }

    /// The problem, with its SQL if that is short and builds no index.
    fn message(&self, costs: &WalCosts) -> String {
        let problem = match wal_cost::highest(costs, self.identities.iter().map(|it| it.oid)) {
            Some(cost) => format!("{}; {cost}", self.problem),
            None => self.problem.clone(),
        };
        let changes = self.identities.iter();
        let changes = changes.map(|change| change.next.statement(&change.table));
        let mut statements: Vec<_> = changes.chain(self.publish.clone()).collect();
        if statements.len() > 1 {
            statements.insert(0, "BEGIN;".to_owned());
            statements.push("COMMIT;".to_owned());
        }
        let builds_index = (self.identities.iter()).any(|change| change.new_index.is_some());
        // One transaction for several partitions could deadlock with the application.
        let has_partitions = self.identities.iter().any(|change| change.oid != self.oid);
        if builds_index || has_partitions {
            return format!("{problem}; `gcache changes sql` prints the SQL");
        }
        with_remedy(&problem, &statements.join(" "))
    }
}

/// The needed columns of each table that stores rows.
pub(crate) fn columns_by_leaf<'n>(
    relations: &Relations,
    needs: &'n [RequiredTable],
) -> BTreeMap<u32, BTreeSet<&'n str>> {
    let mut columns = BTreeMap::<u32, BTreeSet<&str>>::new();
    for need in needs {
        for leaf in relations.leaves(need.table) {
            let names = need.columns.iter().map(String::as_str);
            columns.entry(leaf.oid).or_default().extend(names);
        }
    }
    columns
}

/// A message that ends with the statements, so that they can be copied.
pub(crate) fn with_remedy(problem: &str, sql: &str) -> String {
    format!("{problem}; use `gcache changes sql`, or run: {sql}")
}

/// Returns a warning if the script must be rerun for each new partition of `root`.
fn new_partition_warning(
    server: &Server,
    root: &Relation,
    leaves: &[(&Relation, Option<IdentityChange>)],
) -> Option<String> {
    let has_custom_identity = |(leaf, change): &(&Relation, Option<IdentityChange>)| {
        let identity = change
            .as_ref()
            .map_or_else(|| Identity::for_table(leaf), |change| change.next.clone());
        identity != Identity::Default
    };
    let table = &root.table;
    if root.primary_key().is_none() && root.is_in(&server.publication_name) {
        return Some(format!(
            "the partitioned table {table} is published but has no primary key, so UPDATE and DELETE fail on each \
             new partition until it gets a replica identity; publish the partitions instead"
        ));
    }
    (root.primary_key().is_none() || leaves.iter().any(has_custom_identity)).then(|| {
        format!(
            "a new partition of {table} does not inherit the replica identity of the others; run `gcache changes \
             sql` after adding one, or the group is behind or its statements get wider dependencies"
        )
    })
}
