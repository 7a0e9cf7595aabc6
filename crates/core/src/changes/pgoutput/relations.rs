//! Matches the tables that the stream describes with the groups' rules. Pure.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use super::message::{Column, DecodeError, Relation};
use crate::changes::rules::{DependencyId, KeyColumn, KeyConversion, RuleAction, Shape, TableRule};
use crate::topology::model::follow::ResetReason;
use gcache_sql::dependencies::key_plan::{KeyColumns, KeyDigest};
use gcache_types::ids::GroupId;

/// Memory limit for table descriptions: enough for 50,000 partitions of 25 columns.
const MAX_DESCRIPTION_BYTES: usize = 64 << 20;

/// The columns to capture and the actions to take for one table's rows.
#[derive(Debug)]
pub(super) struct Plan {
    /// The number of columns that a row must have.
    pub(super) column_count: usize,
    /// The ascending indexes of the columns that the targets need.
    pub(super) captured: Vec<u16>,
    pub(super) targets: Vec<(ResetScope, Target)>,
}

/// What is reset if a rule cannot name the changed keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct ResetScope {
    pub(super) group: GroupId,
    /// An admitted dependency, or `None` for the whole group.
    pub(super) dependency: Option<u64>,
}

impl ResetScope {
    fn of(group: GroupId, action: &RuleAction) -> Self {
        Self {
            group,
            dependency: action.admitted(),
        }
    }
}

#[derive(Debug)]
pub(super) enum Target {
    Columns(Columns),
    Reset(ResetReason),
}

/// The columns that form a key, or the input of a mapping.
#[derive(Debug)]
pub(super) struct Columns {
    pub(super) parts: Vec<Part>,
    pub(super) mapping: Option<u16>,
    /// Set if the key is the version key of this dependency.
    pub(super) dependency: Option<DependencyId>,
    /// Whether all columns are in the replica identity, so that the old key of an update or delete is known.
    pub(super) is_identity: bool,
    /// An update that changes none of the columns with these indexes is ignored. `None` if every update counts.
    pub(super) compared: Option<Vec<u16>>,
    /// `None` unless the rule logs columns, and the stream has them.
    pub(super) logged: Option<Logged>,
    pub(super) logged_keys: Vec<LoggedKey>,
}

/// A key for the key log.
#[derive(Debug)]
pub(super) struct LoggedKey {
    pub(super) digest: KeyDigest,
    /// The index of each column. `None` if the stream lacks one.
    pub(super) columns: Option<Vec<u16>>,
    /// As [`Columns::compared`].
    pub(super) guard: Option<Vec<u16>>,
    /// Whether all are in the replica identity.
    pub(super) is_identity: bool,
}

/// The columns for the row log.
#[derive(Debug)]
pub(super) struct Logged {
    /// The index of each, and its name as a JSON string.
    pub(super) columns: Vec<(u16, String)>,
    /// Whether all are in the replica identity.
    pub(super) is_identity: bool,
}

#[derive(Debug)]
pub(super) struct Part {
    /// The index among all columns of the table.
    pub(super) column: u16,
    pub(super) spelling: KeyConversion,
    /// See [`KeyColumn::may_lose_default`].
    pub(super) may_lose_default: bool,
}

/// The table descriptions and the groups' rules. Descriptions are kept for all published tables, because a group may
/// follow any of them later.
#[derive(Default)]
pub(super) struct Relations {
    descriptions: HashMap<u32, Vec<Column>>,
    description_bytes: usize,
    /// Each group's actions, by table.
    rules: BTreeMap<GroupId, HashMap<u32, Vec<Arc<RuleAction>>>>,
    /// The actions of each group's partitioned tables.
    partitioned: BTreeMap<GroupId, Vec<(Shape, Arc<RuleAction>)>>,
    /// Computed on first use. `None` if no group follows the table.
    plans: HashMap<u32, Option<Arc<Plan>>>,
}

impl Relations {
    pub(super) fn set_group(&mut self, group: GroupId, rules: &[TableRule]) {
        self.plans.clear();
        self.rules.remove(&group);
        self.partitioned.remove(&group);
        for rule in rules {
            let (tables, action) = (
                self.rules.entry(group).or_default(),
                Arc::new(rule.action.clone()),
            );
            for relation in &rule.relations {
                tables.entry(*relation).or_default().push(action.clone());
            }
            if let Some(shape) = rule.partition_shape.clone() {
                self.partitioned
                    .entry(group)
                    .or_default()
                    .push((shape, action));
            }
        }
    }

    pub(super) fn describe(&mut self, relation: Relation) -> Result<(), DecodeError> {
        self.plans.remove(&relation.oid);
        self.description_bytes += description_bytes(&relation.columns);
        if let Some(previous) = self.descriptions.insert(relation.oid, relation.columns) {
            self.description_bytes -= description_bytes(&previous);
        }
        if self.description_bytes > MAX_DESCRIPTION_BYTES {
            return Err(DecodeError::TooManyRelations);
        }
        Ok(())
    }

    pub(super) fn columns(&self, relation: u32) -> &[Column] {
        self.descriptions.get(&relation).map_or(&[], Vec::as_slice)
    }

    /// The scopes of a table's rules.
    pub(super) fn scopes(&self, relation: u32) -> Vec<ResetScope> {
        let scopes = self.rules.iter().flat_map(|(group, tables)| {
            let actions = tables.get(&relation).into_iter().flatten();
            actions.map(|action| ResetScope::of(*group, action))
        });
        scopes.collect()
    }

    /// The plan for a table's rows; `None` if no group follows it.
    pub(super) fn plan(&mut self, relation: u32) -> Result<Option<Arc<Plan>>, DecodeError> {
        if let Some(plan) = self.plans.get(&relation) {
            return Ok(plan.clone());
        }
        let description = self.descriptions.get(&relation);
        let description =
            description.ok_or(DecodeError::Malformed("a row of an undescribed table"))?;
        let mut targets = Vec::new();
        for (group, tables) in &self.rules {
            for action in tables.get(&relation).into_iter().flatten() {
                targets.push((ResetScope::of(*group, action), target(action, description)));
            }
        }
        if targets.is_empty() {
            targets = self.targets_as_new_partition(description);
        }
        let mut captured = Vec::new();
        for (_, target) in &targets {
            if let Target::Columns(columns) = target {
                captured.extend(columns.parts.iter().map(|part| part.column));
                captured.extend(columns.compared.iter().flatten());
                let logged = columns.logged.iter().flat_map(|it| &it.columns);
                captured.extend(logged.map(|(index, _)| index));
                for key in &columns.logged_keys {
                    captured.extend(key.columns.iter().chain(&key.guard).flatten());
                }
            }
        }
        captured.sort_unstable();
        captured.dedup();
        let plan = (!targets.is_empty()).then(|| {
            Arc::new(Plan {
                column_count: description.len(),
                captured,
                targets,
            })
        });
        self.plans.insert(relation, plan.clone());
        Ok(plan)
    }

    /// Treats an unknown table as a partition of each partitioned table with the same columns. The stream does not name
    /// a partition's parent, and a read that needs a row of a new partition cannot wait for the next fingerprint check.
    fn targets_as_new_partition(&self, description: &[Column]) -> Vec<(ResetScope, Target)> {
        let mut targets = Vec::new();
        for (group, tables) in &self.partitioned {
            for (shape, action) in tables {
                if !shape.matches(description.iter().map(|column| &*column.name)) {
                    continue;
                }
                let mut target = target(action, description);
                if let Target::Columns(columns) = &mut target {
                    // The table may be unrelated, so a missing old key must not reset the group.
                    columns.is_identity = true;
                }
                targets.push((ResetScope::of(*group, action), target));
            }
        }
        targets
    }
}

fn description_bytes(columns: &[Column]) -> usize {
    const TABLE_BYTES: usize = 64;
    let bytes = |column: &Column| size_of::<Column>() + column.name.len();
    TABLE_BYTES + columns.iter().map(bytes).sum::<usize>()
}

fn target(action: &RuleAction, description: &[Column]) -> Target {
    let (columns, mapping, dependency): (&[KeyColumn], _, _) = match action {
        RuleAction::Key { columns } => (columns, None, None),
        RuleAction::Version { of, columns, .. } => (columns, None, Some(*of)),
        RuleAction::Map { mapping, columns } => (columns, Some(*mapping), None),
        RuleAction::Reset => return Target::Reset(ResetReason::ResetTable),
    };
    let (mut parts, mut is_identity) = (Vec::new(), true);
    for KeyColumn {
        name,
        spelling,
        may_lose_default,
    } in columns
    {
        let Some((column, described_column)) = find(description, name) else {
            return Target::Reset(ResetReason::UndecodableKey);
        };
        is_identity &= described_column.is_identity;
        parts.push(Part {
            column,
            spelling: *spelling,
            may_lose_default: *may_lose_default,
        });
    }
    Target::Columns(Columns {
        parts,
        mapping,
        dependency,
        is_identity,
        compared: (action.read_columns()).and_then(|it| compared(it, description)),
        logged: logged(action, description),
        logged_keys: (action.logged_keys().into_iter().flatten())
            .map(|key| logged_key(key, description))
            .collect(),
    })
}

/// A column with its index. `None` if it was renamed or dropped, or is generated and not published.
fn find<'a>(description: &'a [Column], name: &str) -> Option<(u16, &'a Column)> {
    let mut described = (0..=u16::MAX).zip(description);
    described.find(|(_, column)| *column.name == *name.as_bytes())
}

fn logged_key(key: &KeyColumns, description: &[Column]) -> LoggedKey {
    let columns = || key.names.iter().map(|name| find(description, name));
    LoggedKey {
        digest: KeyDigest::new(key),
        guard: (key.guard.as_ref()).and_then(|it| compared(it, description)),
        columns: columns().map(|it| Some(it?.0)).collect(),
        is_identity: columns().all(|it| it.is_some_and(|(_, column)| column.is_identity)),
    }
}

fn logged(action: &RuleAction, description: &[Column]) -> Option<Logged> {
    let (mut columns, mut is_identity) = (Vec::new(), true);
    for name in action.logged_columns().filter(|it| !it.is_empty())? {
        let (index, column) = find(description, name)?;
        is_identity &= column.is_identity;
        columns.push((index, serde_json::to_string(name).ok()?));
    }
    Some(Logged {
        columns,
        is_identity,
    })
}

/// The stream shows whether an update has changed a column only if that is in the replica identity. It omits a
/// generated column, whose inputs are unknown.
fn compared<'a>(
    names: impl IntoIterator<Item = &'a String>,
    description: &[Column],
) -> Option<Vec<u16>> {
    let indexes = names.into_iter().map(|name| {
        let (index, column) = find(description, name)?;
        column.is_identity.then_some(index)
    });
    indexes.collect()
}
