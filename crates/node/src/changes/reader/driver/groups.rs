//! Synchronizes the set of followed groups across the extractor, the state machine and the starters.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::future::{AbortHandle, abortable};
use tokio::sync::{oneshot, watch};
use tokio::time::Instant;

use super::Driver;
use crate::changes::reader::context::{CoveredGroup, Extraction, Request, Revision};
use crate::changes::reader::error::ReaderError;
use crate::changes::reader::group::GroupStarter;
use crate::changes::reader::jobs::{CheckedGroup, Fingerprint};
use crate::changes::reader::setup::ContinuedGroup;
use crate::changes::reader::statements::StatementGroup;
use gcache_core::changes::GroupStart;
use gcache_core::changes::distrust::Distrust;
use gcache_core::changes::reader::ReaderView;
use gcache_core::topology::view::View;
use gcache_postgres::follow::{ResolvedGroup, SchemaVerdict};
use gcache_types::ids::GroupId;

pub(super) struct FollowedGroup {
    starter: AbortHandle,
    rules: Option<Rules>,
}

/// The extraction rules installed for a group.
struct Rules {
    resolved: Arc<ResolvedGroup>,
    /// The ID of the group's start.
    id: u64,
    /// Dropping this notifies the starter that the rules were removed.
    ended: oneshot::Sender<Distrust>,
    is_suspended: bool,
    revisions: watch::Sender<Revision>,
    statements: Option<StatementGroup>,
}

impl Driver {
    pub(super) fn apply_view(&mut self, view: &View) {
        (self.machine).set_view(&ReaderView::of(view, self.shared.stream));
        let followed = &view.changes().groups;
        let removed = self.groups.keys().filter(|id| !followed.contains_key(id));
        for id in removed.copied().collect::<Vec<_>>() {
            self.remove_rules(id);
            if let Some(group) = self.groups.remove(&id) {
                group.starter.abort();
            }
        }
        (self.context.tracker.tags()).retain_groups(|id| followed.contains_key(&id));
        self.context.hub.update_status(|status| {
            status.groups.retain(|id, _| followed.contains_key(id));
        });
        for &id in followed.keys() {
            if !self.groups.contains_key(&id) {
                self.add_group(id, None, None);
            }
        }
    }

    pub(super) fn resume(&mut self, continued: ContinuedGroup) {
        let (group, started) = (continued.group, continued.started);
        let start = GroupStart {
            group,
            start: started.id,
        };
        (self.machine).resume_group(start, mapping_count(&continued.resolved));
        // Until the statements that were not restored are withdrawn.
        self.machine
            .set_suspended(group, continued.statements.is_some());
        let (rules, extraction) = Rules::new(
            Arc::new(continued.resolved),
            continued.statements,
            started.id,
        );
        let covered = CoveredGroup {
            started,
            extraction,
        };
        self.add_group(group, Some(rules), Some(covered));
    }

    fn add_group(&mut self, id: GroupId, rules: Option<Rules>, covered: Option<CoveredGroup>) {
        let shared = Arc::clone(&self.shared);
        let (task, starter) = abortable(GroupStarter { shared, id }.run(covered));
        self.starters.push(task.map(drop).boxed());
        self.groups.insert(id, FollowedGroup { starter, rules });
    }

    pub(super) fn handle_request(&mut self, request: Request) -> Result<(), ReaderError> {
        match request {
            Request::End(group) => drop(self.remove_rules(group)),
            Request::Distrust => _ = self.distrusted_at.get_or_insert_with(Instant::now),
            Request::Verify(group) => self.machine.rules_added(group),
            Request::ReplaceSender => return Err(ReaderError::OutdatedSender),
            Request::Revise {
                start,
                resolved,
                response,
            } => {
                // A check may have seen a partition that is gone again, or one that is newer than `resolved`.
                if let Some(rules) = rules_of(&mut self.groups, start)
                    && resolved.added_tables(&rules.resolved).is_some()
                {
                    (self.stream.extractor()).set_group(start.group, &resolved.rules);
                    rules.resolved = resolved;
                    let _receiver_dropped = response.send(());
                }
            }
            Request::Resume {
                start,
                resolved,
                response,
            } => {
                if let Some(rules) = rules_of(&mut self.groups, start)
                    && Arc::ptr_eq(&rules.resolved, &resolved)
                {
                    rules.set_suspended(false);
                    self.machine.set_suspended(start.group, false);
                    let _receiver_dropped = response.send(());
                }
            }
            Request::Install {
                start,
                committed,
                response,
            } => {
                if self.install(start, committed).is_some() {
                    let _receiver_dropped = response.send(());
                }
            }
            Request::Begin {
                group,
                resolved,
                statements,
                response,
            } => {
                self.check_database()?;
                if let Some(followed) = self.groups.get_mut(&group) {
                    self.stream.extractor().set_group(group, &resolved.rules);
                    let id = self.machine.begin_group(group, mapping_count(&resolved));
                    if resolved.problem.is_some() {
                        self.machine.mark_partial(group);
                    }
                    let (rules, extraction) = Rules::new(resolved, statements, id);
                    followed.rules = Some(rules);
                    self.install(GroupStart { group, start: id }, None);
                    let _receiver_dropped = response.send(extraction);
                }
            }
        }
        Ok(())
    }

    /// Implements [`Request::Install`]. Returns `None` unless this is the current start of a group with admissions.
    fn install(&mut self, start: GroupStart, committed: Option<u64>) -> Option<()> {
        let statements = rules_of(&mut self.groups, start)?.statements.clone()?;
        if let Some(revision) = committed {
            // Makes barriers require this view, so that none covers a withdrawn statement.
            self.machine.set_suspended(start.group, true);
            (self.machine).set_view(&ReaderView::of(&self.context.view(), self.shared.stream));
            self.machine.set_suspended(start.group, false);
            statements.committed(revision);
        }
        let rules = statements.rules();
        let tables = rules
            .iter()
            .filter_map(|it| Some((it.action.admitted()?, *it.relations.first()?)));
        self.machine.set_tables(start.group, tables.collect());
        self.stream.extractor().set_group(start.group, &rules);
        Some(())
    }

    fn remove_rules(&mut self, id: GroupId) -> Option<Rules> {
        let rules = self.groups.get_mut(&id)?.rules.take()?;
        self.stream.extractor().remove_group(id);
        self.machine.remove_group(id);
        Some(rules)
    }

    /// Stops covering the group, if the report is about its current start and proves that changes were missed.
    pub(super) fn distrust(&mut self, distrust: Distrust) {
        let GroupStart { group, start } = distrust.start;
        let rules = self.groups.get(&group).and_then(|it| it.rules.as_ref());
        if rules.is_some_and(|rules| rules.id == start && rules.resolved.is_deterministic)
            && let Some(rules) = self.remove_rules(group)
        {
            let _receiver_dropped = rules.ended.send(distrust);
        }
    }

    pub(super) fn resolved(&self, group: GroupId) -> Option<&Arc<ResolvedGroup>> {
        Some(&self.groups.get(&group)?.rules.as_ref()?.resolved)
    }

    pub(super) fn statements(&self, group: GroupId) -> Option<&StatementGroup> {
        self.groups.get(&group)?.rules.as_ref()?.statements.as_ref()
    }

    /// Treats the objects that the state machine doubts as changed. The check that follows waits for the withdrawals.
    pub(super) fn reset_doubted(&mut self) {
        let objects = self.machine.take_doubted();
        if objects.is_empty() {
            return;
        }
        for checked in self.checked_groups() {
            if let Some(statements) = checked.statements {
                statements.withdraw_users(&objects);
            } else if checked.resolved.uses_any(&objects) {
                self.remove_rules(checked.group);
            }
        }
    }

    pub(super) fn checked_groups(&self) -> Vec<CheckedGroup> {
        let checked = self.groups.keys().filter_map(|&group| {
            Some(CheckedGroup {
                group,
                resolved: Arc::clone(self.resolved(group)?),
                statements: self.statements(group).cloned(),
            })
        });
        checked.collect()
    }

    pub(super) fn compare(&mut self, fingerprints: Vec<Fingerprint>) {
        let mut unchanged = Vec::with_capacity(fingerprints.len());
        for Fingerprint {
            group,
            resolved,
            verdict,
        } in fingerprints
        {
            let rules = self.groups.get_mut(&group).and_then(|it| it.rules.as_mut());
            let Some(rules) = rules.filter(|rules| Arc::ptr_eq(&rules.resolved, &resolved)) else {
                continue;
            };
            let can_continue = self.machine.is_covered(group);
            match verdict {
                SchemaVerdict::Unchanged => {
                    unchanged.extend((!rules.is_suspended).then_some(group))
                }
                SchemaVerdict::Equivalent(resolved) | SchemaVerdict::NeedsAnalysis(resolved)
                    if rules.is_suspended =>
                {
                    rules.resolved = resolved;
                }
                SchemaVerdict::Equivalent(resolved) if can_continue => {
                    rules.resolved = resolved;
                    rules.set_suspended(false);
                    unchanged.push(group);
                }
                SchemaVerdict::NeedsAnalysis(resolved) if can_continue => {
                    rules.set_suspended(true);
                    rules.resolved = resolved;
                    self.machine.set_suspended(group, true);
                }
                _ => drop(self.remove_rules(group)),
            }
        }
        self.machine.fingerprints_checked(&unchanged);
    }
}

/// The group's rules, if they belong to this start.
fn rules_of(
    groups: &mut BTreeMap<GroupId, FollowedGroup>,
    start: GroupStart,
) -> Option<&mut Rules> {
    let rules = groups.get_mut(&start.group)?.rules.as_mut();
    rules.filter(|rules| rules.id == start.start)
}

impl Rules {
    fn new(
        resolved: Arc<ResolvedGroup>,
        statements: Option<StatementGroup>,
        id: u64,
    ) -> (Self, Extraction) {
        let (sender, ended) = oneshot::channel();
        let (revisions, receiver) = watch::channel(Revision::Accepted(resolved.fingerprint));
        let rules = Self {
            resolved,
            id,
            ended: sender,
            is_suspended: false,
            revisions,
            statements: statements.clone(),
        };
        (
            rules,
            Extraction {
                id,
                ended,
                revisions: receiver,
                statements,
            },
        )
    }

    /// Also notifies the starter.
    fn set_suspended(&mut self, is_suspended: bool) {
        self.is_suspended = is_suspended;
        self.revisions.send_replace(if is_suspended {
            Revision::Suspended(Arc::clone(&self.resolved))
        } else {
            Revision::Accepted(self.resolved.fingerprint)
        });
    }
}

fn mapping_count(resolved: &ResolvedGroup) -> u16 {
    u16::try_from(resolved.mapping_count()).expect("a mapping's index is a u16")
}
