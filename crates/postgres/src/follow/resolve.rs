//! The reader's view of a followed group. All functions are cancel-safe.

mod access;
pub(crate) mod statements;

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use postgres_types::Type;
use tokio_postgres::Client;
use xxhash_rust::xxh3::xxh3_64;

use super::analyze::{Analysis, analyze};
use super::error::{FollowError, Rejection};
use super::impact::{self, Impact};
use super::mapping::{Mapping, MappingError};
use super::usage::Usage;
use super::writers::Writers;
use crate::pool::one_shot::Parameter;
use crate::publication::identity::IdentityPreference;
use crate::publication::publish::Missing;
use crate::publication::server::Server;
use crate::publication::widening::{self, LoggedColumns};
use crate::schema::fingerprint::{self, CatalogState, Watched};
use crate::schema::session::{OnLock, Session};
use crate::statements::Batch;
use gcache_core::changes::pgoutput::ALL_OBJECTS;
use gcache_core::changes::reader::MappingFailure;
use gcache_core::changes::rules::{DependencyId, RuleAction, TableRule};
use gcache_core::topology::model::group::GroupDefinition;
use gcache_runtime::task::boxed;
use gcache_sql::dependencies::key_plan::SharedPlan;
use gcache_sql::dependencies::roster::{self, ColumnSet};
use gcache_sql::dependencies::row_filter::RowFilter;
use gcache_sql::dependencies::sharing::{Budget, Selectivity};
use gcache_sql::model::comparison::Comparison;
use gcache_sql::{Derivation, Statements};

/// For each table of a statement, the index of its logged rule, and its filter unless any row may matter.
pub type RuleFilters = Arc<[(usize, Option<RowFilter>)]>;

/// A group whose publication and replica identity prerequisites are met, unless it has a `problem`.
#[derive(Clone, Debug)]
pub struct ResolvedGroup {
    /// How changes to each table invalidate the group's entries.
    pub rules: Vec<TableRule>,
    /// The hash of the catalog rows that the rules depend on. It is the same on every node and on physical replicas.
    pub fingerprint: u64,
    /// Whether a wrong entry proves that the stream has missed a change.
    pub is_deterministic: bool,
    /// Set if only some partitions are ready, with the remedy. The rules then cover those, and the group must not start.
    pub problem: Option<String>,
    /// Set for a statement group. The fingerprint covers it, so a reader that derives another one restarts the group.
    pub derivation: Option<Arc<Derivation>>,
    /// Empty unless it is a statement that can be revalidated.
    pub filters: RuleFilters,
    /// Set for a statement with lookups. Its tables are in the order of `filters`.
    pub key_plan: Option<Arc<SharedPlan>>,
    /// For each dependency of a single statement, with the columns that it had before it was [widened](Self::fit).
    selectivities: Vec<Selectivity>,
    mappings: Vec<Mapping>,
    /// For each rule, the OIDs of its table with all descendants and ancestors.
    trees: Vec<Vec<u32>>,
    /// The state of the catalog objects that the group depends on.
    pub(crate) catalog: CatalogState,
    usage: Usage,
    /// The name of the publication that the group was resolved against.
    pub publication: String,
}

/// The result of comparing a [`ResolvedGroup`] with the catalog.
#[derive(Clone, Debug)]
pub enum SchemaVerdict {
    /// The group remains valid as it is.
    Unchanged,
    /// Only the fingerprint has changed. This is the group with the new one.
    Equivalent(Arc<ResolvedGroup>),
    /// The values may be unaffected, but the group must be resolved again. This is the group with its earlier rules and
    /// the new state of its objects, for later comparisons.
    NeedsAnalysis(Arc<ResolvedGroup>),
    /// The values may have changed.
    Changed,
}

impl ResolvedGroup {
    /// The index of each binding's rule.
    pub fn bound_rules(&self) -> impl Iterator<Item = usize> {
        let derived = self
            .derivation
            .iter()
            .flat_map(|it| it.statements.values().flatten());
        derived.flat_map(|it| &it.bindings).map(|it| it.dependency)
    }

    /// `catalog` must have been read before `analysis`, and have all its objects.
    fn new(mut analysis: Analysis, catalog: &CatalogState, publication: &str) -> Self {
        let catalog = states_of(&analysis.objects.watched, catalog);
        set_read_columns(&mut analysis);
        let filters = set_logged_columns(&mut analysis).unwrap_or_default();
        let trees = analysis.rules.needs.iter().map(|need| {
            let tree = analysis.relations.subset(&[need.table], &[]);
            tree.all().map(|relation| relation.oid).collect()
        });
        Self {
            trees: trees.collect(),
            rules: analysis.rules.rules,
            is_deterministic: analysis.is_deterministic,
            problem: None,
            fingerprint: fingerprint::of(&catalog) ^ hash(analysis.derivation.as_deref()),
            derivation: analysis.derivation,
            key_plan: (analysis.key_plan.filter(|_| !filters.is_empty()))
                .map(|it| Arc::new(SharedPlan::new(it))),
            filters,
            selectivities: Vec::new(),
            mappings: analysis.rules.mappings,
            catalog,
            usage: analysis.objects.usage,
            publication: publication.to_owned(),
        }
    }

    /// For each rule of a statement group, a hash of its dependency and of the catalog's state of its tables. Statements
    /// can share a dependency only if these are equal.
    pub fn signatures(&self) -> Vec<u64> {
        let dependencies = self.derivation.iter().flat_map(|it| &it.dependencies);
        let signatures = dependencies.zip(&self.trees).map(|(dependency, tree)| {
            let objects = tree
                .iter()
                .copied()
                .map(Watched::Relation)
                .chain([Watched::Publication]);
            let hashes: Vec<_> = objects
                .map(|it| Some(self.catalog.get(&it)?.hash))
                .collect();
            let (table, columns) = (&dependency.table, &dependency.columns);
            xxh3_64(format!("{table:?}{columns:?}{tree:?}{hashes:?}").as_bytes())
        });
        signatures.collect()
    }

    /// Adds the settings of a statement group's loads to the result of [`resolve`], and updates what has its hash.
    pub fn with_comparison(mut self, comparison: Option<Arc<Comparison>>) -> Self {
        if let (Some(derivation), Some(comparison)) = (&mut self.derivation, comparison) {
            Arc::make_mut(derivation).attach(comparison);
            self.fingerprint = fingerprint::of(&self.catalog) ^ derivation.hash;
            for rule in &mut self.rules {
                if let RuleAction::Version {
                    of:
                        DependencyId::Indexed {
                            derivation: hash, ..
                        },
                    ..
                } = &mut rule.action
                {
                    *hash = derivation.hash;
                }
            }
        }
        self
    }

    /// Compares the group with `changed`, which has at least those of its objects that have changed.
    pub fn compare(&self, changed: &CatalogState) -> SchemaVerdict {
        let changes = self.catalog.iter().filter_map(|(object, old)| {
            let new = changed.get(object).filter(|new| new.hash != old.hash)?;
            Some((object, old, new))
        });
        let impacts = changes
            .clone()
            .map(|(_, old, new)| impact::of_object(old, new, &self.usage));
        let updated = || {
            let mut group = self.clone();
            (group.catalog).extend(changes.map(|(object, _, new)| (object.clone(), new.clone())));
            group.fingerprint = fingerprint::of(&group.catalog) ^ hash(group.derivation.as_deref());
            Arc::new(group)
        };
        match impacts.max() {
            None => SchemaVerdict::Unchanged,
            Some(Impact::None) => SchemaVerdict::Equivalent(updated()),
            Some(Impact::Rules) => SchemaVerdict::NeedsAnalysis(updated()),
            Some(Impact::Values) => SchemaVerdict::Changed,
        }
    }

    /// The tables that the group has gained since `earlier`. Its values are unaffected if these
    /// [are empty](are_empty). `None` if they may have changed anyway, or the group cannot be followed.
    pub fn added_tables(&self, earlier: &Self) -> Option<Vec<u32>> {
        let usages = [&earlier.usage, &self.usage];
        impact::added_tables(&earlier.catalog, &self.catalog, usages).filter(|_| {
            self.problem.is_none()
                && hash(self.derivation.as_deref()) == hash(earlier.derivation.as_deref())
        })
    }

    /// Whether it depends on one of the objects that the guard has announced.
    pub fn uses_any(&self, objects: &BTreeSet<u32>) -> bool {
        let is_listed = |it: &Watched| matches!(it, Watched::Relation(oid) | Watched::Enum(oid) | Watched::Function(oid) if objects.contains(oid));
        objects.contains(&ALL_OBJECTS) || self.catalog.keys().any(is_listed)
    }

    /// The number of mappings. The rules refer to them by zero-based index.
    pub fn mapping_count(&self) -> usize {
        self.mappings.len()
    }

    /// The OIDs of the tables whose changes matter.
    pub fn relations(&self) -> Vec<u32> {
        let rules = self.rules.iter();
        rules.flat_map(|rule| rule.relations.clone()).collect()
    }
}

/// Lets the rules of a statement group ignore updates of the columns that it does not read.
fn set_read_columns(analysis: &mut Analysis) {
    let (usage, relations) = (&analysis.objects.usage, &analysis.relations);
    // The checker accepts rows in another order, but not a value that differs because of it.
    if analysis.derivation.is_none() || usage.may_show_order() {
        return;
    }
    let logged = widening::current(relations);
    // Each dependency has one rule and one need.
    for (rule, need) in analysis.rules.rules.iter_mut().zip(&analysis.rules.needs) {
        if let RuleAction::Version { read, .. } = &mut rule.action {
            let columns = relations
                .tree(need.table)
                .into_iter()
                .flat_map(|it| &it.columns);
            // Without the old values, a separate ID would only add version keys.
            let is_logged = |read: &BTreeSet<String>| {
                logged.get(&need.table).is_some_and(|it| read.is_subset(it))
            };
            *read = usage
                .read_among(columns.map(|it| &*it.name))
                .filter(is_logged);
        }
    }
}

/// Makes one rule of each table log its changes, if the statement has a selective filter or a key plan. Returns their
/// filters.
fn set_logged_columns(analysis: &mut Analysis) -> Option<RuleFilters> {
    let is_selective = analysis.filters.iter().any(|it| it.is_selective);
    let (rules, plan) = (&mut analysis.rules, analysis.key_plan.as_ref());
    (is_selective || plan.is_some()).then_some(())?;
    let filters = (analysis.filters.drain(..).enumerate()).map(|(table, filter)| {
        let index = rules.needs.iter().position(|it| it.table == filter.table)?;
        if let RuleAction::Version {
            logged,
            logged_keys,
            ..
        } = &mut rules.rules[index].action
        {
            let columns = filter.rows.iter().flat_map(|it| it.columns.keys().cloned());
            *logged = is_selective.then(|| columns.collect());
            let keys = plan.iter().flat_map(|it| &it.tables[table]);
            *logged_keys = keys.map(|it| it.columns.clone()).collect();
        }
        Some((index, filter.rows))
    });
    filters.collect()
}

/// Checks a followed group against the catalog. It uses transactions, so nothing else may use `client` meanwhile.
///
/// # Errors
/// The group cannot be followed, or the check failed transiently.
pub async fn resolve(
    client: &Client,
    definition: &GroupDefinition,
    publication: &str,
) -> Result<ResolvedGroup, FollowError> {
    let session = Session::Dedicated(client);
    // Fails early on a server that is too old for the other statements.
    let server = Server::read(session, publication, None).await?;
    // Take the fingerprint before reading the catalog for the rules, so that any later change is detected. This
    // requires a first pass to find the objects.
    let watched = boxed(analyze(session, definition, Some(&server)))
        .await?
        .objects
        .watched;
    let catalog = read_states(client, &watched, publication).await?;
    let server = Server::read(session, publication, None).await?;
    server.check_guard()?;
    let mut analysis = boxed(analyze(session, definition, Some(&server))).await?;
    if analysis.objects.watched != watched {
        let reason = "the schema changed while the group was being checked";
        return Err(FollowError::Transient(reason.to_owned()));
    }
    let (relations, needs) = (&analysis.relations, &analysis.rules.needs);
    let missing = Missing::find(&server, relations, needs, IdentityPreference::Safe);
    let problems = missing.problems(&server);
    let problem = (!problems.is_empty()).then(|| FollowError::from(Rejection::Invalid(problems)));
    if let Some(problem) = &problem {
        let ready = missing.ready_tables(&server, relations, needs);
        let ready = ready.ok_or_else(|| problem.clone())?;
        for rule in &mut analysis.rules.rules {
            rule.relations.retain(|oid| ready.contains(oid));
            // Otherwise each change of another partition would reset the group.
            rule.partition_shape = None;
        }
    }
    Ok(ResolvedGroup {
        problem: problem.map(|problem| problem.to_string()),
        ..ResolvedGroup::new(analysis, &catalog, publication)
    })
}

async fn read_states(
    client: &Client,
    objects: &BTreeSet<Watched>,
    publication: &str,
) -> Result<CatalogState, FollowError> {
    let unknown: Vec<_> = objects.iter().map(|object| (object, None)).collect();
    Ok(fingerprint::read_changed(client, &unknown, publication).await?)
}

fn states_of(objects: &BTreeSet<Watched>, catalog: &CatalogState) -> CatalogState {
    let states = objects
        .iter()
        .filter_map(|it| Some((it.clone(), catalog.get(it)?.clone())));
    states.collect()
}

fn hash(derivation: Option<&Derivation>) -> u64 {
    derivation.map_or(0, |derivation| derivation.hash)
}

/// Whether a statement that `derivation` refuses is acceptable now. Uses transactions, like [`resolve`].
///
/// # Errors
/// The database is unavailable, or a table is locked.
pub async fn has_recovered(
    client: &Client,
    listed: &Statements,
    derivation: &Derivation,
    publication: &str,
) -> Result<bool, FollowError> {
    let refused = listed.only(|name| derivation.statements.get(name).is_some_and(Result::is_err));
    let session = Session::Dedicated(client);
    let server = Server::read(session, publication, None).await?;
    let batch = boxed(Batch::read(session, &refused, OnLock::Wait)).await?;
    let derived = batch.derive(&LoggedColumns::new(), Some(&server));
    Ok(derived.derivation.statements.values().any(Result::is_ok))
}

/// Whether the tables have no rows, committed or not, and have never been truncated, vacuumed or analyzed.
/// Uses a transaction, like [`resolve`].
///
/// # Errors
/// The database is unavailable, or a table is locked.
pub async fn are_empty(client: &Client, tables: &[u32]) -> Result<bool, FollowError> {
    const USED: &str = "SELECT FROM pg_catalog.unnest($1) AS t (oid) WHERE NOT EXISTS (SELECT FROM pg_catalog.pg_class c \
        WHERE c.oid = t.oid AND c.relfilenode = t.oid AND c.reltuples < 0 AND pg_catalog.pg_relation_size(t.oid) = 0) LIMIT 1";
    let parameters: [Parameter<'_>; 1] = [(&tables, Type::OID_ARRAY)];
    Ok(Session::Dedicated(client)
        .rows(USED, &parameters)
        .await?
        .is_empty())
}

/// Lists the transactions that are writing to the group's tables, with one statement.
///
/// # Errors
/// The database is unavailable.
pub async fn writers(client: &Client, group: &ResolvedGroup) -> Result<Writers, FollowError> {
    let relations = group.relations();
    Writers::default()
        .with_table_writers(client, &relations)
        .await
}

/// Runs a mapping query for `inputs` and returns the distinct keys. Uses a transaction, like [`resolve`].
///
/// # Errors
/// The query failed, or exceeded its limit on time, keys or bytes.
pub async fn run_mapping(
    client: &Client,
    group: &ResolvedGroup,
    mapping: u16,
    inputs: &[Bytes],
) -> Result<Vec<Bytes>, MappingError> {
    let Some(mapping_query) = group.mappings.get(usize::from(mapping)) else {
        let reason = format!("the group has no mapping {mapping}");
        return Err(MappingError::new(MappingFailure::Permanent, reason));
    };
    mapping_query.run(Session::Dedicated(client), inputs).await
}

impl ResolvedGroup {
    /// The number of columns that would narrow its dependencies without a limit.
    pub fn narrowing_columns(&self) -> usize {
        self.selectivities.iter().map(|it| it.bits.len()).sum()
    }

    /// Counts its dependencies in `budget`, and returns the columns that each may keep.
    pub fn fit(&self, budget: &mut Budget) -> Vec<Vec<String>> {
        let dependencies = self.derivation.iter().flat_map(|it| &it.dependencies);
        dependencies
            .zip(&self.selectivities)
            .map(|(it, selectivity)| budget.fit(it, selectivity))
            .collect()
    }

    /// Keeps only these columns of each dependency. The fingerprint covers the result.
    pub fn widen(&mut self, kept: &[Vec<String>]) {
        let Some(derivation) = &mut self.derivation else {
            return;
        };
        *derivation = Arc::new(derivation.widened(kept));
        self.fingerprint = fingerprint::of(&self.catalog) ^ derivation.hash;
        for (rule, kept) in self.rules.iter_mut().zip(kept) {
            if let RuleAction::Version { columns, .. } = &mut rule.action {
                columns.retain(|it| kept.contains(&it.name));
            }
        }
    }

    /// A copy that keeps only the columns which its bindings have in `earlier`. `None` if it is not accepted there.
    pub fn widened_like(&self, earlier: &Derivation) -> Option<Self> {
        let own = self.derivation.as_ref()?;
        let (name, derived) = own.statements.first_key_value()?;
        let before = earlier.statements.get(name)?.as_ref().ok()?;
        let mut kept = vec![Vec::new(); own.dependencies.len()];
        for (new, old) in derived.as_ref().ok()?.bindings.iter().zip(&before.bindings) {
            kept[new.dependency].clone_from(&earlier.dependencies[old.dependency].columns);
        }
        let mut widened = self.clone();
        widened.widen(&kept);
        Some(widened)
    }
}

impl roster::Analysis for ResolvedGroup {
    fn fingerprint(&self) -> u64 {
        self.fingerprint
    }

    fn signatures(&self) -> Vec<u64> {
        let signatures = ResolvedGroup::signatures(self);
        self.bound_rules().map(|index| signatures[index]).collect()
    }

    fn tables(&self) -> Vec<String> {
        let dependencies = self
            .derivation
            .as_ref()
            .map_or(&[][..], |it| &it.dependencies);
        self.bound_rules()
            .map(|index| dependencies[index].table.clone())
            .collect()
    }

    fn column_sets(&self) -> Vec<ColumnSet> {
        let columns = |index: usize| self.rules[index].action.read_columns().cloned();
        self.bound_rules().map(columns).collect()
    }

    fn relations(&self) -> Vec<u32> {
        ResolvedGroup::relations(self)
    }
}
