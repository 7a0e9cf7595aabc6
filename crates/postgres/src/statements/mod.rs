//! Derives the dependencies of a statement group from the catalog, without running its statements.

pub(crate) mod advice;
pub(crate) mod catalog;
mod describe;
pub(crate) mod filters;
pub(crate) mod learned;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use postgres_types::Type;

use self::catalog::{Catalog, primary_key, with_large_stack};
use self::describe::{Described, HAS_DOMAIN_CODE};
use self::filters::TableFilter;
use crate::error::{PgError, unavailable};
use crate::publication::identity::IdentityPreference;
use crate::publication::publish::{Missing, RequiredTable};
use crate::publication::server::Server;
use crate::publication::widening::{LoggedColumns, Planner, Stage, Widening};
use crate::schema::fingerprint::Watched;
use crate::schema::relations::{Kind, Relation, Relations};
use crate::schema::session::{OnLock, Session};
use gcache_core::topology::model::audit_log::shortened;
use gcache_core::topology::model::follow::{FollowAction, FollowedTable};
use gcache_runtime::task::boxed;
use gcache_sql::dependencies::derive::{self, Analysis, Narrowed, Refusal, Symbols};
use gcache_sql::dependencies::key_plan::{KeyColumns, KeyPlan, KeyValues, WatchedKey};
use gcache_sql::dependencies::syntax::references::References;
use gcache_sql::{
    Binding, Dependency, Derivation, Derived, MAX_REASON_BYTES, SESSION_SETTINGS, Statements,
};

pub(crate) use self::catalog::value_type;

/// The outcome for each statement. One that was [skipped](OnLock::Skip) is absent.
pub(crate) type ByName<T> = BTreeMap<String, Result<T, Refusal>>;

/// The analysis of a statement group.
pub(crate) struct DerivedGroup {
    pub(crate) derivation: Arc<Derivation>,
    /// One for each dependency.
    pub(crate) needs: Vec<RequiredTable>,
    /// Named by the dependencies.
    pub(crate) relations: Relations,
    /// The tables and views that the accepted statements read.
    pub(crate) read_oids: Vec<u32>,
    /// The user-defined functions that they may call, also through operators and casts.
    pub(crate) functions: Vec<u32>,
    /// One for each table of each accepted statement.
    pub(crate) filters: Vec<TableFilter>,
    /// Set only for a group of one statement. Its tables are in the order of `filters`.
    pub(crate) key_plan: Option<KeyPlan>,
    /// The indexes that the plan relies on.
    pub(crate) indexes: Vec<Watched>,
}

impl DerivedGroup {
    /// A message for each statement that cannot be cached.
    pub(crate) fn refusals(&self) -> Vec<String> {
        let message = |(name, reason)| format!("statement {name} cannot be cached: {reason}");
        self.derivation.refusals().map(message).collect()
    }
}

/// Statements that were checked against one read of the catalog. None affects the outcome of another.
pub(crate) struct Batch {
    pub(crate) relations: Relations,
    catalog: Catalog,
    statements: ByName<(Described, Analysis)>,
    settings: Vec<String>,
}

impl Batch {
    /// # Errors
    /// The database is unavailable or, with [`OnLock::Wait`], a table is locked.
    pub(crate) async fn read(
        session: Session<'_>,
        source: &Statements,
        on_lock: OnLock,
    ) -> Result<Self, PgError> {
        let violations = boxed(learned::violations(session, source)).await?;
        let allowed = source.only(|name| !violations.contains_key(name));
        let Environment {
            settings,
            has_domain_code,
        } = Environment::read(session).await?;
        let mut descriptions = boxed(describe::unchecked(
            session,
            allowed.texts(),
            has_domain_code,
            on_lock,
        ))
        .await?;
        descriptions.extend(
            violations
                .into_iter()
                .map(|(name, it)| (name, Err(it.reason))),
        );
        let batch = boxed(Self::check(
            session,
            source,
            descriptions,
            settings,
            on_lock,
        ))
        .await?;
        if !batch.statements.values().flatten().any(needs_plan) {
            return Ok(batch);
        }
        let (mut descriptions, mut incomplete) = (ByName::new(), ByName::new());
        for (name, checked) in batch.statements {
            if checked.as_ref().is_ok_and(needs_plan) {
                incomplete.insert(name, checked.map(|(it, _)| it.sql));
            } else {
                descriptions.insert(name, checked.map(|(it, _)| it));
            }
        }
        descriptions.extend(boxed(describe::planned(session, incomplete, on_lock)).await?);
        boxed(Self::check(
            session,
            source,
            descriptions,
            batch.settings,
            on_lock,
        ))
        .await
    }

    async fn check(
        session: Session<'_>,
        source: &Statements,
        mut descriptions: ByName<Described>,
        settings: Vec<String>,
        on_lock: OnLock,
    ) -> Result<Self, PgError> {
        let oids: BTreeSet<u32> = descriptions
            .values()
            .flatten()
            .flat_map(|it| it.read_oids.clone())
            .collect();
        let relations = Relations::read(session, &Vec::from_iter(oids), &[]).await?;
        let catalog = Catalog::read(session, &relations, on_lock).await?;
        if on_lock == OnLock::Skip {
            let is_skipped =
                |it: &Described| it.read_oids.iter().any(|oid| catalog.skipped.contains(oid));
            descriptions.retain(|_, described| !described.as_ref().is_ok_and(is_skipped));
        }
        let mut statements = walk(session, &catalog, descriptions).await?;
        let (mut functions, mut views) = (Vec::new(), BTreeSet::new());
        for (described, analysis) in source
            .learned()
            .filter_map(|(name, _)| statements.get(name)?.as_ref().ok())
        {
            functions.extend(analysis.functions.keys());
            let read = read_relations(described, &relations).into_iter();
            views.extend(read.filter(|it| it.kind == Kind::View).map(|it| it.oid));
        }
        let trusted = learned::trusted(session, functions).await?;
        let views = match source.learning() {
            Some(it) => boxed(learned::view_violations(session, it, views, &catalog)).await?,
            None => BTreeMap::new(),
        };
        for (name, checked) in &mut statements {
            let Ok((described, analysis)) = checked else {
                continue;
            };
            let read = read_relations(described, &relations);
            let mut learning = source
                .learning()
                .into_iter()
                .filter(|_| source.is_learned(name));
            let confirmed = learning.try_for_each(|it| {
                learned::confirm(it, analysis, &trusted, &views, &read, &catalog)
            });
            if let Err(reason) = confirmed.and(read.into_iter().try_for_each(check_followable)) {
                *checked = Err(reason);
            }
        }
        Ok(Self {
            relations,
            catalog,
            statements,
            settings,
        })
    }

    /// Whether the statement was checked, and not skipped.
    pub(crate) fn contains(&self, name: &str) -> bool {
        self.statements.contains_key(name)
    }

    /// The SQL of the statements that may call user-defined functions, by name.
    pub(crate) fn function_callers(&self) -> BTreeMap<String, String> {
        let callers = self.statements.iter().filter_map(|(name, checked)| {
            let (described, analysis) = checked.as_ref().ok()?;
            (!analysis.functions.is_empty()).then(|| (name.clone(), described.sql.clone()))
        });
        callers.collect()
    }

    /// Predicts the widening for these statements alone, with the default options of the setup.
    pub(crate) async fn widening(
        &self,
        session: Session<'_>,
        server: &Server,
        stage: Stage,
    ) -> Result<Widening, PgError> {
        let planner = Planner {
            server,
            relations: &self.relations,
            wanted: &self.derive(&LoggedColumns::new(), None).needs,
            required: &[],
            preference: IdentityPreference::Safe,
            stage,
        };
        boxed(planner.plan(session)).await
    }

    /// Derives the group of all statements. With `server`, a statement is also refused if one of its tables is not set
    /// up there.
    pub(crate) fn derive(&self, logged: &LoggedColumns, server: Option<&Server>) -> DerivedGroup {
        self.derive_only(&Vec::from_iter(self.statements.keys()), logged, server)
    }

    /// Like [`derive`](Self::derive), for some of the statements that the batch [contains](Self::contains).
    pub(crate) fn derive_only(
        &self,
        names: &[&String],
        logged: &LoggedColumns,
        server: Option<&Server>,
    ) -> DerivedGroup {
        let (mut dependencies, mut read_oids, mut functions) =
            (Vec::new(), BTreeSet::new(), Vec::new());
        let (mut filters, mut key_plan, mut indexes) = (Vec::new(), None, Vec::new());
        let statements = names.iter().map(|name| {
            let checked = self.statements[*name].as_ref();
            let (described, analysis) =
                checked.map_err(|reason| Refusal::from(shortened(reason, MAX_REASON_BYTES)))?;
            let used = used_dependencies(self, described, analysis, logged);
            if let Some(server) = server {
                used.iter()
                    .try_for_each(|(oid, it, _)| check_ready(server, &self.relations, *oid, it))?;
            }
            functions.extend(analysis.functions.keys());
            read_oids.extend(&described.read_oids);
            for own in used.chunk_by(|left, right| left.0 == right.0) {
                let columns = own.iter().flat_map(|(_, it, _)| &it.columns).collect();
                filters.push(self.filter(analysis, own[0].0, &columns));
            }
            if names.len() == 1 {
                let tables: Vec<u32> = filters.iter().map(|it| it.table).collect();
                key_plan = self.key_plan(analysis, &tables);
                indexes.extend(
                    key_plan
                        .iter()
                        .flat_map(|_| self.required_indexes(analysis)),
                );
            }
            let bindings = used
                .into_iter()
                .map(|(oid, dependency, parameters)| Binding {
                    dependency: index_of((oid, dependency), &mut dependencies),
                    parameters,
                });
            Ok(Derived {
                parameters: described.parameters.clone(),
                bindings: bindings.collect(),
                parses_dates: analysis.parses_dates,
                integer_lists: analysis.integer_lists.iter().copied().collect(),
                text_lists: analysis.text_lists.iter().copied().collect(),
            })
        });
        let statements = names.iter().copied().cloned().zip(statements).collect();
        let needs = dependencies
            .iter()
            .map(|(oid, it)| need(*oid, it))
            .collect();
        let (tables, dependencies): (Vec<u32>, _) = dependencies.into_iter().unzip();
        let read_oids: Vec<u32> = read_oids.into_iter().collect();
        DerivedGroup {
            derivation: Arc::new(Derivation::new(
                dependencies,
                statements,
                self.settings.clone(),
            )),
            needs,
            relations: self.relations.subset(&read_oids, &tables),
            read_oids,
            functions,
            filters,
            key_plan,
            indexes,
        }
    }
}

/// Parses queries, and returns the references of each in the same order.
pub(crate) async fn references(
    queries: Vec<&str>,
) -> Result<Vec<Result<References, Refusal>>, PgError> {
    if queries.is_empty() {
        return Ok(Vec::new());
    }
    let inputs = queries
        .iter()
        .map(|&sql| (sql.to_owned(), Ok(sql.to_owned())))
        .collect();
    let parsed = with_large_stack(inputs, |sql: String| References::of(&sql)).await?;
    Ok(queries.into_iter().map(|sql| parsed[sql].clone()).collect())
}

/// Whether the description is incomplete until the statement is planned.
fn needs_plan((described, analysis): &(Described, Analysis)) -> bool {
    described.is_masked || analysis.functions.values().any(|returns_set| *returns_set)
}

/// Walks each statement twice: to collect the names for one catalog query, and to check what they denote.
async fn walk(
    session: Session<'_>,
    catalog: &Catalog,
    descriptions: ByName<Described>,
) -> Result<ByName<(Described, Analysis)>, PgError> {
    let relations = Arc::clone(&catalog.relations);
    let named = with_large_stack(descriptions, move |it: Described| {
        let analysis = derive::derive(&it.sql, &it.parameters, &relations, &Symbols::default())?;
        Ok((it, analysis.names))
    });
    let named = named.await?;
    let names = named
        .values()
        .flatten()
        .flat_map(|(_, names)| names.clone())
        .collect();
    let (symbols, catalog) = (catalog.read_symbols(session, names).await?, catalog.clone());
    let checked = with_large_stack(named, move |(it, names): (Described, BTreeSet<String>)| {
        let symbols = symbols.subset(&names, catalog.column_types(&it.read_oids));
        let analysis = derive::derive(&it.sql, &it.parameters, &catalog.relations, &symbols)?;
        Ok((it, analysis))
    });
    checked.await
}

/// The relations that PostgreSQL reports for a statement, with their descendants.
fn read_relations<'r>(described: &Described, relations: &'r Relations) -> Vec<&'r Relation> {
    let oids = described.read_oids.iter();
    oids.flat_map(|oid| relations.tree(*oid)).collect()
}

/// Appends `dependency` unless it is known.
fn index_of(dependency: (u32, Dependency), known: &mut Vec<(u32, Dependency)>) -> usize {
    known
        .iter()
        .position(|it| *it == dependency)
        .unwrap_or_else(|| {
            known.push(dependency);
            known.len() - 1
        })
}

/// What the analysis of any statement depends on.
pub(crate) struct Environment {
    /// The values of [`SESSION_SETTINGS`].
    pub(crate) settings: Vec<String>,
    has_domain_code: bool,
}

impl Environment {
    pub(crate) async fn read(session: Session<'_>) -> Result<Self, PgError> {
        let text = format!(
            "SELECT ARRAY(SELECT pg_catalog.current_setting(pg_catalog.unnest($1))), {HAS_DOMAIN_CODE}"
        );
        let names = &SESSION_SETTINGS[..];
        let mut rows = session.rows(&text, &[(&names, Type::TEXT_ARRAY)]).await?;
        let row = rows
            .pop()
            .ok_or_else(|| unavailable("the server reported no settings"))?;
        Ok(Self {
            settings: row.get(0),
            has_domain_code: row.get(1),
        })
    }
}

/// The `follow` list that has one entry for each dependency, in the same order.
pub(crate) fn entries(derivation: &Derivation) -> Vec<FollowedTable> {
    let entry = |Dependency { table, columns }| FollowedTable {
        table,
        action: FollowAction::Keys { columns },
    };
    derivation.dependencies.iter().cloned().map(entry).collect()
}

fn need(table: u32, dependency: &Dependency) -> RequiredTable {
    let columns = dependency.columns.clone();
    RequiredTable { table, columns }
}

fn check_ready(
    server: &Server,
    relations: &Relations,
    oid: u32,
    dependency: &Dependency,
) -> Result<(), Refusal> {
    if Missing::is_ready(server, relations, need(oid, dependency)) {
        return Ok(());
    }
    Err(format!(
        "{} is not set up for follow; run the script of gcache changes sql",
        dependency.table
    ))
}

pub(crate) fn check_followable(relation: &Relation) -> Result<(), Refusal> {
    let table = &relation.table;
    match relation.unpublishable_kind() {
        Some(kind) => Err(format!(
            "it reads {table}, {kind}, whose changes PostgreSQL does not publish"
        )),
        None if relation.has_row_security => {
            Err(format!("it reads {table}, which has row-level security"))
        }
        None if relation.has_label => Err(format!("it reads {table}, which has a security label")),
        None => Ok(()),
    }
}

/// A statement's distinct dependencies, each with its table's OID and its parameters.
fn used_dependencies(
    batch: &Batch,
    described: &Described,
    analysis: &Analysis,
    logged: &LoggedColumns,
) -> Vec<(u32, Dependency, Vec<usize>)> {
    let Batch {
        relations, catalog, ..
    } = batch;
    let mut by_table: BTreeMap<u32, BTreeSet<Vec<(usize, usize)>>> = BTreeMap::new();
    for narrowed in &analysis.reads {
        let (oid, table) = (
            catalog.oids[narrowed.relation],
            &catalog.relations[narrowed.relation],
        );
        by_table
            .entry(oid)
            .or_default()
            .extend(match logged.get(&oid) {
                Some(columns) => narrowed.widened(columns, table, &described.parameters),
                None => narrowed.dependencies.clone(),
            });
    }
    let read = read_relations(described, relations);
    // A table that the walk has missed gets the table-wide dependency.
    let children: BTreeSet<&u32> = read
        .iter()
        .flat_map(|relation| &relation.children)
        .collect();
    for table in read
        .iter()
        .filter(|it| it.kind != Kind::View && !children.contains(&it.oid))
    {
        by_table
            .entry(table.oid)
            .or_insert_with(|| [Vec::new()].into());
    }
    let mut used = Vec::new();
    for (table, narrowings) in by_table
        .iter()
        .filter_map(|(oid, it)| Some((relations.get(*oid)?, it)))
    {
        // The table-wide dependency sorts first, and covers the others.
        let count = if narrowings.contains(&Vec::new()) {
            1
        } else {
            narrowings.len()
        };
        for equalities in narrowings.iter().take(count) {
            let named = equalities
                .iter()
                .map(|(column, parameter)| (table.columns[*column].name.clone(), *parameter));
            let (columns, parameters) = named.unzip();
            used.push((
                table.oid,
                Dependency {
                    table: table.table.to_string(),
                    columns,
                },
                parameters,
            ));
        }
    }
    used
}

impl Batch {
    /// The plan of a statement that reads these tables. `None` unless a lookup would otherwise depend on any change.
    fn key_plan(&self, analysis: &Analysis, tables: &[u32]) -> Option<KeyPlan> {
        let lookups = &analysis.lookups;
        let is_wide = |read: &Narrowed| read.dependencies.iter().any(Vec::is_empty);
        let mut joined = lookups.keys.keys().map(|it| &analysis.reads[*it]);
        let keys_of = |table: &u32| {
            let mut keys = Vec::new();
            for (occurrence, read) in analysis.reads.iter().enumerate() {
                match lookups.keys.get(&occurrence) {
                    _ if self.catalog.oids[read.relation] != *table => {}
                    Some(key) => keys.push(key.clone()),
                    None => keys.extend(self.other_keys(analysis, occurrence)),
                }
            }
            // The walk has missed this table.
            if keys.is_empty() {
                keys.push(by_arguments(Vec::new(), None));
            }
            keys
        };
        joined.any(is_wide).then(|| KeyPlan {
            width: lookups.width,
            tables: tables.iter().map(keys_of).collect(),
            outer_joins: lookups.outer_joins.clone(),
        })
    }

    /// The indexes without which the plan would be wrong.
    fn required_indexes(&self, analysis: &Analysis) -> Vec<Watched> {
        let indexes = analysis.lookups.unique.iter().filter_map(|occurrence| {
            let oid = self.catalog.oids[analysis.reads[*occurrence].relation];
            let relation = self.relations.get(oid)?;
            let index = primary_key(relation)?;
            Some(Watched::Name(relation.table.sibling(&index.name)))
        });
        indexes.collect()
    }

    /// The keys of an occurrence that is not a lookup.
    fn other_keys(&self, analysis: &Analysis, occurrence: usize) -> Vec<WatchedKey> {
        let read = &analysis.reads[occurrence];
        let columns = &self.catalog.relations[read.relation].columns;
        let lost = (self.relations).unreliable_columns(self.catalog.oids[read.relation]);
        let guard = (analysis.lookups.guards.get(&occurrence))
            .filter(|guard| !guard.columns.iter().any(|it| lost.contains(&**it)));
        let narrowing = read.dependencies.iter().map(|equalities| {
            let named = equalities.iter().map(|it| (columns[it.0].0.clone(), it.1));
            by_arguments(named.collect(), guard.map(|it| it.columns.clone()))
        });
        narrowing.chain(guard.map(|it| it.row.clone())).collect()
    }
}

/// The key whose columns equal these parameters.
fn by_arguments(mut equalities: Vec<(String, usize)>, guard: Option<Vec<String>>) -> WatchedKey {
    equalities.sort();
    let (names, parameters) = equalities.into_iter().unzip();
    WatchedKey {
        columns: KeyColumns { names, guard },
        values: KeyValues::Arguments(parameters),
        events: Vec::new(),
    }
}
