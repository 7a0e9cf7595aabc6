//! The reader's task for the group with admissions.

use std::rc::Rc;

use bytes::Bytes;
use gcache_core::changes::Work;
use gcache_core::topology::model::follow::ResetReason;
use gcache_sql::dependencies::roster::{Analysis, ColumnSet, Roster};
use gcache_sql::model::admission::{Admission, Admissions};
use gcache_types::ids::{Epoch, GroupId};

use super::name;
use crate::changes::bugs::Bug;
use crate::changes::database::{Source, Table, Update};
use crate::changes::driver::Session;
use crate::changes::reads::Key;
use crate::changes::statements::version_key;
use crate::changes::world::{ACCOUNTS, LOAD_ENDS, World};
use crate::queue::MILLISECOND;

/// One in this many transactions changes rows without naming them, like `TRUNCATE`.
const TRUNCATE_INTERVAL: u64 = 23;

/// A statement and the version of its schema.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Analyzed(Source, u64);

impl Analysis for Analyzed {
    fn fingerprint(&self) -> u64 {
        self.1
    }

    fn signatures(&self) -> Vec<u64> {
        self.relations().into_iter().map(u64::from).collect()
    }

    fn tables(&self) -> Vec<String> {
        self.relations().iter().map(u32::to_string).collect()
    }

    fn column_sets(&self) -> Vec<ColumnSet> {
        vec![None; self.0.tables().len()]
    }

    fn relations(&self) -> Vec<u32> {
        self.0.tables().iter().map(|it| *it as u32).collect()
    }
}

#[derive(Clone, Copy)]
enum Proposal {
    None,
    Sent,
    Committed { revision: u64, epoch: Epoch },
}

pub(in crate::changes) struct Admitter {
    roster: Roster<Analyzed>,
    start: u64,
    definition: u64,
    /// The extracted dependencies.
    rules: Vec<(Table, u64)>,
    proposal: Proposal,
    /// The revision that the running reset of dependencies waits for.
    reset: Option<u64>,
    pub(in crate::changes) is_suspended: bool,
    bug: Option<Bug>,
}

impl Admitter {
    /// The extractor's output for one row.
    pub(in crate::changes) fn work(&self, xid: u64, update: Update) -> impl Iterator<Item = Work> {
        let rules = self
            .rules
            .iter()
            .filter(move |(table, _)| *table == update.table);
        rules.map(move |&(table, id)| {
            let group = ACCOUNTS;
            let key = Key {
                id,
                ..version_key(group, table, update.row)
            }
            .bytes();
            if !xid.is_multiple_of(TRUNCATE_INTERVAL) {
                Work::Key { group, key }
            } else if self.bug == Some(Bug::TruncateResetsGroup) {
                Work::Reset {
                    group,
                    reason: ResetReason::Truncate,
                }
            } else {
                Work::Map {
                    group,
                    mapping: 0,
                    input: key.slice(..key.len() - 1),
                }
            }
        })
    }

    /// What the group's start commits.
    pub(in crate::changes) fn admissions(&self) -> Rc<Admissions> {
        Rc::new(self.roster.admissions())
    }

    fn install(&mut self) {
        self.rules.clear();
        for (analyzed, ids) in self.roster.extracted() {
            if self.bug != Some(Bug::EarlyRuleRemoval)
                || self.roster.get(name(analyzed.0)).is_some()
            {
                self.rules
                    .extend(analyzed.0.tables().iter().copied().zip(ids.iter().copied()));
            }
        }
        self.rules.sort_by_key(|(_, id)| *id);
        self.rules.dedup();
    }
}

impl World {
    fn analyze(&self, source: Source) -> Analyzed {
        Analyzed(source, self.database.fingerprints[source as usize])
    }

    /// Whether a fault of single statements occurs now, such as a locked table.
    fn disturbs_statement(&mut self, per_mille: u32) -> bool {
        self.statements.quiet_from.is_none()
            && self.now() < LOAD_ENDS
            && self.dice.chance(per_mille)
    }

    /// Creates the roster of a group that starts or continues, if it has admissions.
    pub(in crate::changes) fn begin_admissions(
        &mut self,
        session: &mut Session,
        group: GroupId,
        start: u64,
        is_continued: bool,
    ) {
        if group != ACCOUNTS || !self.statements.has_admissions {
            return;
        }
        let (published, mut roster) = (
            self.nodes[session.node].applied.published.clone(),
            Roster::new(),
        );
        for source in Source::ALL {
            let Some(admission) = published.admission(source).filter(|_| {
                !self.disturbs_statement(200) && (!published.learns || published.lists(source))
            }) else {
                continue;
            };
            let analyzed = self.analyze(source);
            let fingerprint = if self.has(Bug::RestoredAfterDdl) {
                analyzed.1
            } else {
                admission.fingerprint
            };
            roster.restore(
                name(source),
                analyzed,
                &Admission {
                    fingerprint,
                    ..admission.clone()
                },
                is_continued,
            );
            if is_continued {
                self.count("restored statement");
                if published.learned.contains(name(source)) {
                    self.count("learned statement restored");
                }
            }
        }
        session.admitter = Some(Admitter {
            roster,
            start,
            definition: published.definition,
            rules: Vec::new(),
            proposal: Proposal::None,
            reset: None,
            is_suspended: is_continued && !self.has(Bug::CoveredBeforeFirstRevision),
            bug: self.bug,
        });
        self.admit(session);
    }

    /// Analyzes the statements that are new or withdrawn, and lists the writers of their tables.
    pub(in crate::changes) fn admit(&mut self, session: &mut Session) {
        let Some(admitter) = &mut session.admitter else {
            return;
        };
        for source in Source::ALL {
            let (roster, name, analyzed) =
                (&mut admitter.roster, name(source), self.analyze(source));
            if !self.nodes[session.node].applied.published.lists(source)
                || self.disturbs_statement(500)
            {
                continue;
            }
            if roster.suspended(name) == Some(&analyzed) {
                self.count("resumed statement");
                roster.update(name, analyzed);
                roster.resume(name);
            } else if roster.get(name).is_none() {
                roster.add(name, analyzed, || self.dice.within(1..u64::MAX));
            }
        }
        admitter.install();
        let writers = admitter.rules.iter().map(|&(table, _)| {
            (
                table as u32,
                self.database
                    .writers(&[table])
                    .iter()
                    .map(u64::to_string)
                    .collect(),
            )
        });
        let writers = writers
            .filter(|_| !self.has(Bug::AdmissionBeforeWriters))
            .collect();
        admitter.roster.writers_listed(&writers);
        if admitter.roster.awaited_relations().is_some() {
            self.count("awaited writer");
        }
    }

    /// Withdraws the statements whose schema has changed. Returns whether a periodic barrier may cover the group.
    pub(in crate::changes) fn check_statements(&mut self, session: &mut Session) -> bool {
        let Some(Admitter { roster, .. }) = &mut session.admitter else {
            return true;
        };
        for analyzed in roster.analyses().map(|(_, it)| *it).collect::<Vec<_>>() {
            if analyzed != self.analyze(analyzed.0) {
                roster.remove(name(analyzed.0));
            } else if self.disturbs_statement(10) {
                roster.suspend(name(analyzed.0));
            }
        }
        roster.is_committed(roster.last_withdrawal()) || self.has(Bug::CheckBeforeWithdrawal)
    }

    pub(in crate::changes) fn reset_dependencies(&mut self, term: u64, prefixes: Vec<Bytes>) {
        self.count("dependency reset");
        self.on_reader(term, 0, move |_, session| {
            let admitter = session.admitter.as_mut().expect("the group has admissions");
            for prefix in prefixes {
                admitter.roster.reset(Key::parse(ACCOUNTS, &prefix).id);
            }
            admitter.reset = Some(admitter.roster.last_withdrawal());
        });
    }

    /// Takes the next step towards committing the roster's revision.
    pub(in crate::changes) fn publish(&mut self, session: &mut Session) {
        let Some(admitter) = &mut session.admitter else {
            return;
        };
        let (applied, roster) = (&self.nodes[session.node].applied, &mut admitter.roster);
        if admitter.definition != applied.published.definition {
            admitter.definition = applied.published.definition;
            if !applied.published.lists(Source::NewAccounts) {
                roster.remove(name(Source::NewAccounts));
            }
            roster.mark_changed();
        }
        for source in Source::ALL
            .into_iter()
            .filter(|it| applied.published.learns && !applied.published.lists(*it))
        {
            roster.remove(name(source));
        }
        let is_done = |revision: &mut u64| {
            roster.is_committed(*revision) || self.has(Bug::ResetBeforeWithdrawal)
        };
        if !session.is_mapping && admitter.reset.take_if(is_done).is_some() {
            session.reader.mapped(Some(Vec::new()));
        }
        match admitter.proposal {
            Proposal::None
                if !roster.is_committed(roster.revision())
                    && (applied.following(ACCOUNTS).started)
                        .is_some_and(|it| it.id == admitter.start) =>
            {
                let (revision, admissions) = (roster.revision(), roster.admissions());
                if admissions == *applied.published.admissions {
                    admitter.proposal = Proposal::Committed {
                        revision,
                        epoch: applied.view.epoch(),
                    };
                    return self.publish(session);
                }
                admitter.proposal = Proposal::Sent;
                self.propose(session.term, admitter.definition, revision, admissions);
            }
            Proposal::Committed { revision, epoch } if epoch <= applied.view.epoch() => {
                roster.committed(revision);
                admitter.install();
                admitter.proposal = Proposal::None;
                for is_suspended in [!self.has(Bug::WithdrawalWithoutEpoch), false] {
                    session
                        .admitter
                        .as_mut()
                        .expect("it was found above")
                        .is_suspended = is_suspended;
                    self.update_view(session);
                }
                self.publish(session);
            }
            _ => {}
        }
    }

    fn propose(&mut self, term: u64, definition: u64, revision: u64, admissions: Admissions) {
        let delay = if self.disturbs_statement(80) {
            self.dice.within(100..1500) * MILLISECOND
        } else {
            3 * self.latency()
        };
        let stall = self
            .statements
            .revisions_stalled_until
            .saturating_sub(self.now());
        self.later(stall + delay, move |world| {
            let proposal = if world.revise(term, definition, admissions) {
                Proposal::Committed {
                    revision,
                    epoch: world.state.epoch(),
                }
            } else {
                Proposal::None
            };
            world.on_reader(term, 0, move |_, session| {
                session.admitter.as_mut().expect("it has proposed").proposal = proposal;
            });
        });
    }
}
