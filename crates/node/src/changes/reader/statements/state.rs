//! What the reader knows about each listed or learned statement of a group, and when to analyze it again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::Mutex;

use gcache_core::changes::rules::{DependencyId, RuleAction, TableRule};
use gcache_postgres::follow::{ResolvedGroup, SchemaVerdict};
use gcache_sql::dependencies::key_plan::KeyColumns;
use gcache_sql::dependencies::roster::{ColumnSet, Roster};
use gcache_sql::dependencies::sharing::Budget;
use gcache_sql::{Derivation, Statements};
use gcache_types::ids::Millis;

/// The backoff range for a statement whose table is locked.
const LOCKED_BACKOFF_MS: (u64, u64) = (250, 2_000);

/// The backoff range for a refused statement. PostgreSQL logs an error for each analysis of an invalid one.
const REFUSED_BACKOFF_MS: (u64, u64) = (2_000, 60_000);

/// The rate limit for a statement that is withdrawn again and again, as on a table that is often truncated.
const ADMISSION_INTERVAL_MS: u64 = 10_000;
const ADMISSION_BURST: u64 = 16;

/// How long the statements of an overloaded table stay withdrawn, while the stream catches up.
const OVERLOAD_PAUSE_MS: u64 = 5_000;

/// A dependency logs at most this many keys, so that a changed row costs little however many statements there are.
const MAX_LOGGED_KEYS: usize = 16;

/// The analyses or refusals of some statements, by name. One whose table is locked is absent.
pub(super) type Outcomes = BTreeMap<String, Result<ResolvedGroup, String>>;

/// One statement, resolved as a group of its own.
pub(super) type Resolved = Arc<ResolvedGroup>;

#[derive(Default)]
struct Listed {
    sql: String,
    /// The last derivation or refusal. It outlasts a withdrawal, so that the statement is still matched.
    outcome: Option<Result<Arc<Derivation>, String>>,
    /// See [`ResolvedGroup::narrowing_columns`]. It falls after a partition without the replica identity, for example.
    narrowing_columns: usize,
    /// The earliest time for another analysis.
    due: Millis,
    backoff_ms: u64,
    /// When the whole burst of admissions is available again.
    refilled_at: Millis,
}

impl Listed {
    fn back_off(&mut self, now: Millis, (min_ms, max_ms): (u64, u64)) {
        self.backoff_ms = (2 * self.backoff_ms).clamp(min_ms, max_ms);
        self.due = now.plus(self.backoff_ms);
    }

    fn count_admission(&mut self, now: Millis) {
        self.backoff_ms = 0;
        self.refilled_at = self.refilled_at.max(now).plus(ADMISSION_INTERVAL_MS);
        self.due =
            Millis((self.refilled_at.0).saturating_sub(ADMISSION_BURST * ADMISSION_INTERVAL_MS));
    }
}

pub(super) struct State {
    pub(super) group: Arc<str>,
    pub(super) roster: Roster<Resolved>,
    /// The group's derivation without any statement.
    pub(super) base: Arc<Derivation>,
    source: Arc<Statements>,
    listed: BTreeMap<String, Listed>,
    /// The analyses of the statements that are being learned, by name and SQL, which save their admission another.
    pub(super) vetted: BTreeMap<(String, String), ResolvedGroup>,
    read_by_id: Mutex<ReadColumns>,
    /// Set for a while after a takeover, because the predecessor's [`ReadColumns`] are unknown.
    pub(super) reads_all_columns: bool,
}

/// The columns of each dependency's rule. They never shrink, because a frontend with an older view can still read a
/// withdrawn statement's result under the versions of an ID that it shared.
#[derive(Default)]
struct ReadColumns(BTreeMap<u64, ColumnSet>);

impl ReadColumns {
    fn add(&mut self, id: u64, columns: Option<&BTreeSet<String>>) {
        let read = self.0.entry(id).or_insert(Some(BTreeSet::new()));
        *read = read.as_ref().zip(columns).map(|(all, own)| all | own);
    }
}

impl State {
    pub(super) fn new(group: Arc<str>, base: Arc<Derivation>, source: &Arc<Statements>) -> Self {
        let mut state = Self {
            group,
            roster: Roster::new(),
            base,
            source: Arc::clone(source),
            listed: BTreeMap::new(),
            vetted: BTreeMap::new(),
            read_by_id: Mutex::default(),
            reads_all_columns: false,
        };
        state.define(source);
        state
    }

    /// Applies a new definition, or a change of the learned statements.
    pub(super) fn define(&mut self, source: &Arc<Statements>) {
        self.source = Arc::clone(source);
        let texts = source.texts();
        for (name, _) in (self.listed).extract_if(.., |name, it| texts.get(name) != Some(&it.sql)) {
            self.roster.remove(&name);
        }
        for (name, sql) in texts {
            let listed = self.listed.entry(name.clone()).or_default();
            listed.sql.clone_from(sql);
        }
        self.roster.mark_changed();
    }

    pub(super) fn postpone(&mut self, dependencies: &[u64], now: Millis) {
        for (name, listed) in &mut self.listed {
            if let Some((_, admission)) = self.roster.admitted(name)
                && admission
                    .dependencies
                    .iter()
                    .any(|it| dependencies.contains(it))
            {
                listed.due = listed.due.max(now.plus(OVERLOAD_PAUSE_MS));
            }
        }
    }

    fn unresolved(&self) -> impl Iterator<Item = (&String, &Listed)> {
        let (listed, roster) = (self.listed.iter(), &self.roster);
        listed.filter(|(name, _)| roster.get(name).is_none() || roster.suspended(name).is_some())
    }

    pub(super) fn next_analysis_at(&self) -> Option<Millis> {
        self.unresolved().map(|(_, it)| it.due).min()
    }

    /// The statements whose analysis is due.
    pub(super) fn due(&self, now: Millis) -> Statements {
        let due = self.unresolved().filter(|(_, it)| it.due <= now);
        let names: BTreeSet<&str> = due.map(|(name, _)| name.as_str()).collect();
        self.source.only(|name| names.contains(name))
    }

    /// The learned statements that an analysis has refused since, each with the reason.
    pub(super) fn broken(&self) -> impl Iterator<Item = (String, String)> {
        self.listed.iter().filter_map(|(name, it)| {
            let reason = it.outcome.as_ref()?.as_ref().err()?;
            self.source
                .is_learned(name)
                .then(|| (name.clone(), reason.clone()))
        })
    }

    /// Whether the statement still has the text that it has in `texts`.
    pub(super) fn is_listed(&self, name: &str, texts: &BTreeMap<String, String>) -> bool {
        self.listed.get(name).map(|it| &it.sql) == texts.get(name)
    }

    /// Whether `outcomes` refuses the last statements that were not refused, in a group that learns no others.
    pub(super) fn loses_last_statement(&self, outcomes: &Outcomes) -> bool {
        let mut others = self
            .listed
            .iter()
            .filter(|(_, it)| !matches!(it.outcome, Some(Err(_))))
            .peekable();
        self.source.learning().is_none()
            && others.peek().is_some()
            && others.all(|(name, _)| outcomes.contains_key(name))
            && outcomes.values().all(Result::is_err)
    }

    /// Widens the dependencies that exceed their table's limit. A statement that can keep its results, because it is
    /// suspended or unchanged since `published`, gets its earlier dependencies. Listed statements go first.
    pub(super) fn limit_dependencies(
        &self,
        outcomes: &mut Outcomes,
        published: Option<&Derivation>,
    ) {
        let (mut budget, mut accepted) = (Budget::default(), Vec::new());
        for (_, resolved) in self.roster.analyses() {
            resolved.fit(&mut budget);
        }
        for (name, outcome) in outcomes {
            let Ok(resolved) = outcome else { continue };
            let resumed = self.roster.suspended(name).and_then(|earlier| {
                let widened = resolved.widened_like(earlier.derivation.as_ref()?)?;
                (resolved.narrowing_columns() == earlier.narrowing_columns()).then_some(widened)
            });
            let unchanged = resumed.or_else(|| {
                let widened = resolved.widened_like(published?)?;
                (widened.fingerprint == published?.admission(name)?.fingerprint).then_some(widened)
            });
            let is_new = unchanged.is_none();
            if let Some(unchanged) = unchanged {
                *resolved = unchanged;
            }
            accepted.push(((self.source.is_learned(name), is_new), resolved));
        }
        accepted.sort_by_key(|(rank, _)| *rank);
        for (_, resolved) in accepted {
            resolved.widen(&resolved.fit(&mut budget));
        }
    }

    /// Records the analysis of `texts`, and returns the accepted statements, which the caller adds to the roster.
    pub(super) fn record(
        &mut self,
        texts: &BTreeMap<String, String>,
        mut outcomes: Outcomes,
        now: Millis,
    ) -> Vec<(String, Resolved)> {
        let (mut accepted, mut widened) = (Vec::new(), Vec::new());
        for (name, sql) in texts {
            let Some(listed) = self.listed.get_mut(name).filter(|it| it.sql == *sql) else {
                continue;
            };
            match outcomes.remove(name) {
                None => listed.back_off(now, LOCKED_BACKOFF_MS),
                Some(Ok(resolved)) => {
                    listed.count_admission(now);
                    let columns = resolved.narrowing_columns();
                    if columns < std::mem::replace(&mut listed.narrowing_columns, columns) {
                        widened.push(name);
                    }
                    listed.outcome = resolved.derivation.clone().map(Ok);
                    accepted.push((name.clone(), Arc::new(resolved)));
                }
                Some(Err(reason)) => {
                    listed.back_off(now, REFUSED_BACKOFF_MS);
                    if !matches!(&listed.outcome, Some(Err(known)) if *known == reason) {
                        tracing::warn!(
                            group = &*self.group,
                            statement = name,
                            reason,
                            "cannot cache a statement"
                        );
                        listed.outcome = Some(Err(reason));
                        self.roster.remove(name);
                        self.roster.mark_changed();
                    }
                }
            }
        }
        if let Some(first) = widened.first() {
            tracing::warn!(
                group = &*self.group,
                count = widened.len(),
                first,
                "statements now have wider dependencies, so a write invalidates more results; \
                 `gcache group plan` has the cause and the remedy"
            );
        }
        accepted
    }

    /// Applies the result of comparing `checked` with the catalog. Returns whether the statement has lost its results.
    pub(super) fn compare(
        &mut self,
        name: &str,
        checked: &Resolved,
        verdict: SchemaVerdict,
    ) -> bool {
        let Some(current) = self.roster.get(name) else {
            return false;
        };
        match (verdict, Arc::ptr_eq(current, checked)) {
            (SchemaVerdict::Unchanged, _) | (SchemaVerdict::Equivalent(_), false) => {}
            (SchemaVerdict::Equivalent(resolved), true) => self.roster.update(name, resolved),
            (SchemaVerdict::NeedsAnalysis(resolved), true) => {
                self.roster.suspend(name);
                self.roster.update(name, resolved);
            }
            (SchemaVerdict::NeedsAnalysis(_) | SchemaVerdict::Changed, _) => {
                self.roster.remove(name)
            }
        }
        self.roster.get(name).is_none()
    }

    /// The derivation of the roster's current revision.
    pub(super) fn derivation(&self) -> Arc<Derivation> {
        let mut derivation = Derivation::clone(&self.base);
        for (name, listed) in &self.listed {
            match &listed.outcome {
                Some(Ok(derived)) => derivation.extend(derived),
                Some(Err(reason)) => drop(
                    derivation
                        .statements
                        .insert(name.clone(), Err(reason.clone())),
                ),
                None => {}
            }
        }
        derivation.admissions = Some(self.roster.admissions());
        Arc::new(derivation)
    }

    /// The distinct rules of the extracted dependencies.
    pub(super) fn rules(&self) -> Vec<TableRule> {
        let (mut distinct, mut partitions) = (BTreeMap::new(), BTreeMap::<_, BTreeSet<u32>>::new());
        let (mut read_by_id, mut live_ids) = (self.read_by_id.lock(), BTreeSet::new());
        let mut logged_by_id = BTreeMap::<u64, BTreeSet<String>>::new();
        let mut keys_by_id = BTreeMap::<u64, BTreeSet<&KeyColumns>>::new();
        for (resolved, ids) in self.roster.extracted() {
            for (index, id) in resolved.bound_rules().zip(ids) {
                let rule = &resolved.rules[index];
                let table = resolved
                    .derivation
                    .as_ref()
                    .map(|it| &it.dependencies[index].table);
                partitions.entry(table).or_default().extend(&rule.relations);
                distinct.insert((*id, table, &rule.partition_shape), rule);
                read_by_id.add(*id, rule.action.read_columns());
                live_ids.insert(*id);
                if let Some(own) = rule.action.logged_columns() {
                    logged_by_id.entry(*id).or_default().extend(own.clone());
                }
                if let Some(own) = rule.action.logged_keys() {
                    keys_by_id.entry(*id).or_default().extend(own);
                }
            }
        }
        read_by_id.0.retain(|id, _| live_ids.contains(id));
        let rules = distinct.into_iter().map(|((id, table, _), rule)| {
            let mut rule = rule.clone();
            // The extractor no longer recognizes a new partition by its shape once any rule names it.
            rule.relations = partitions[&table].iter().copied().collect();
            if let RuleAction::Version {
                of,
                read,
                logged,
                logged_keys,
                ..
            } = &mut rule.action
            {
                *of = DependencyId::Admitted(id);
                *read = read_by_id.0[&id]
                    .clone()
                    .filter(|_| !self.reads_all_columns);
                *logged = logged_by_id.get(&id).cloned();
                let mut keys = Vec::from_iter(keys_by_id.get(&id).into_iter().flatten().copied());
                keys.sort_by_key(|it| (it.guard.is_some(), it.names.len()));
                *logged_keys = keys.into_iter().take(MAX_LOGGED_KEYS).cloned().collect();
            }
            rule
        });
        rules.collect()
    }
}
