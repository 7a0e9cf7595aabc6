//! Decides which tables keep their replica identity, so that statements get wider dependencies on them.
//!
//! Only the setup consults statistics. The reader follows the identities, so that every node derives the same.

use std::collections::{BTreeMap, BTreeSet};

use super::identity::{Identity, IdentityChange, IdentityPreference};
use super::publish::{RequiredTable, columns_by_leaf};
use super::record::Record;
use super::safety::{full_hazard, required_change};
use super::server::Server;
use super::wal_cost::{self, WalCosts};
use crate::error::PgError;
use crate::schema::relations::{Relation, Relations};
use crate::schema::session::Session;
use gcache_types::sql_names::spelling;

/// The columns that may narrow a dependency, by table OID. A table that is absent has no restriction.
pub(crate) type LoggedColumns = BTreeMap<u32, BTreeSet<String>>;

/// The state of the database for which dependencies are predicted.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stage {
    /// Tables that are set up stay as they are.
    Current,
    AfterScript,
}

/// The columns that the current identities reliably log in all partitions of each table.
pub(crate) fn current(relations: &Relations) -> LoggedColumns {
    let tables = relations.all().filter_map(|table| {
        let leaves = relations.leaves(table.oid).into_iter();
        let mut columns = common(leaves.map(|leaf| logged(leaf, None)))?;
        let lost = relations.unreliable_columns(table.oid);
        columns.retain(|it| !lost.contains(&**it));
        Some((table.oid, columns))
    });
    tables.collect()
}

fn logged(leaf: &Relation, change: Option<IdentityChange>) -> BTreeSet<String> {
    if let Some(change) = change {
        return change.columns.into_iter().collect();
    }
    let columns = Identity::for_table(leaf).columns(leaf).unwrap_or_default();
    columns.into_iter().map(str::to_owned).collect()
}

fn common(sets: impl Iterator<Item = BTreeSet<String>>) -> Option<BTreeSet<String>> {
    sets.reduce(|all, set| &all & &set)
}

/// The tables whose dependencies are widened.
#[derive(Default)]
pub(crate) struct Widening {
    pub(crate) logged: LoggedColumns,
    /// For each table, the reason and the alternative.
    pub(crate) notes: Vec<String>,
    /// The names of the tables, by a short reason.
    pub(crate) tables: BTreeMap<String, Vec<String>>,
}

/// The inputs of a [`Widening`].
pub(crate) struct Planner<'a> {
    pub(crate) server: &'a Server,
    pub(crate) relations: &'a Relations,
    /// The narrowest dependencies of the statements.
    pub(crate) wanted: &'a [RequiredTable],
    /// The needs of table and query groups, which cannot be widened.
    pub(crate) required: &'a [RequiredTable],
    pub(crate) preference: IdentityPreference,
    pub(crate) stage: Stage,
}

/// The effect of leaving a table's identity as narrow as possible.
struct Candidate<'a> {
    table: &'a Relation,
    logged: BTreeSet<String>,
    omitted: Vec<String>,
    /// The table or those of its partitions that would otherwise get `FULL`.
    spared: Vec<u32>,
    /// Why the identity cannot have the omitted columns.
    conflict: Option<String>,
    /// What `FULL` would endanger.
    hazard: Option<String>,
    /// Whether the table is published with such an identity now.
    is_ready: bool,
}

impl Planner<'_> {
    pub(crate) async fn plan(&self, session: Session<'_>) -> Result<Widening, PgError> {
        let mut widening = Widening::default();
        if self.preference == IdentityPreference::Full {
            return Ok(widening);
        }
        let candidates = self.candidates();
        let spared = candidates.iter().flat_map(|it| it.spared.clone()).collect();
        let costs = wal_cost::read(session, spared).await?;
        for candidate in candidates {
            if let Some(reason) = candidate.reason(&costs, self.stage) {
                let short = match (&candidate.hazard, &candidate.conflict) {
                    (Some(hazard), _) => hazard.as_str(),
                    (None, Some(_)) => {
                        "REPLICA IDENTITY FULL conflicts with a generated column or a publication"
                    }
                    (None, None) => "REPLICA IDENTITY FULL would add much WAL",
                };
                widening
                    .tables
                    .entry(short.to_owned())
                    .or_default()
                    .push(candidate.table.table.to_string());
                widening.notes.push(format!(
                    "dependencies on {} are not narrowed by {}, which its replica identity omits, so a write \
                     invalidates more results: {reason}",
                    candidate.table.table,
                    candidate.omitted.join(", ")
                ));
                widening
                    .logged
                    .insert(candidate.table.oid, candidate.logged);
            }
        }
        Ok(widening)
    }

    fn candidates(&self) -> Vec<Candidate<'_>> {
        let (record, required) = (
            Record::from_server(self.server),
            columns_by_leaf(self.relations, self.required),
        );
        let mut wanted = BTreeMap::<u32, BTreeSet<&str>>::new();
        for need in self.wanted {
            let names = need.columns.iter().map(String::as_str);
            wanted.entry(need.table).or_default().extend(names);
        }
        let candidates = wanted.into_iter().filter_map(|(oid, wanted)| {
            let (mut columns, mut spared, mut conflict, mut is_ready) =
                (Vec::new(), Vec::new(), None, true);
            let mut hazard = None;
            for leaf in self.relations.leaves(oid) {
                let change = |needed: &BTreeSet<&str>| {
                    required_change(self.server, &record, leaf, needed, self.preference)
                };
                let required = required.get(&leaf.oid).cloned().unwrap_or_default();
                // This is FULL for a table without a key, whose updates would otherwise fail.
                let minimal = change(&required).ok()?;
                let is_full =
                    |it: &Option<IdentityChange>| it.as_ref().is_some_and(IdentityChange::is_full);
                match change(&(&required | &wanted)) {
                    Ok(change) if is_full(&change) && !is_full(&minimal) => {
                        spared.push(leaf.oid);
                        hazard = hazard.or_else(|| full_hazard(self.server, leaf));
                    }
                    Ok(_) => {}
                    Err(error) => conflict = Some(error),
                }
                is_ready &= minimal.is_none() && leaf.is_in(&self.server.publication_name);
                let mut cheap = minimal;
                if self.preference == IdentityPreference::Index {
                    // One nullable column must not cost the others their index.
                    let mut indexed = required;
                    for name in &wanted {
                        let extended = &indexed | &BTreeSet::from([*name]);
                        if let Some(change) = change(&extended).ok().filter(|it| !is_full(it)) {
                            (indexed, cheap) = (extended, change);
                        }
                    }
                }
                columns.push(logged(leaf, cheap));
            }
            let logged = common(columns.into_iter())?;
            let omitted = wanted.into_iter().filter(|name| !logged.contains(*name));
            Some(Candidate {
                table: self.relations.get(oid)?,
                omitted: omitted.map(spelling).collect(),
                logged,
                spared,
                conflict,
                hazard,
                is_ready,
            })
        });
        candidates.filter(|it| !it.omitted.is_empty()).collect()
    }
}

impl Candidate<'_> {
    /// Why the identity omits the columns at this stage. `None` if it has them.
    fn reason(&self, costs: &WalCosts, stage: Stage) -> Option<String> {
        const REMEDY: &str = "to narrow them, run the script of `gcache changes sql`";
        match wal_cost::highest(costs, self.spared.iter().copied()) {
            _ if self.conflict.is_some() => self.conflict.clone(),
            _ if self.hazard.is_some() => (self.hazard.as_ref()).map(|it| {
                format!("{it}; to narrow them anyway, pass --full-identity to `gcache changes sql`")
            }),
            Some(cost) if cost.is_high() => Some(format!(
                "{cost}; to narrow them anyway, which a gcache cluster below version 19 requires, pass --full-identity to \
                 `gcache changes sql`, or --index-identity for NOT NULL columns"
            )),
            _ if stage == Stage::AfterScript || !self.is_ready => None,
            Some(cost) => Some(format!("{cost}; {REMEDY}")),
            None => Some(REMEDY.to_owned()),
        }
    }
}
