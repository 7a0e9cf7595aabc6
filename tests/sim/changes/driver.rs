//! The reader's task: it holds the slot, starts groups, and carries out the state machine's actions.

mod actions;

use std::collections::BTreeMap;

use bytes::Bytes;
use gcache_core::changes::reader::{ProbeResult, Reader, ReaderSettings, ReaderView};
use gcache_core::changes::tags::TagLog;
use gcache_core::changes::takeover::{self, Observed, SlotCopy};
use gcache_core::changes::{Event, GroupStart, Lsn, Work};
use gcache_core::topology::commands::{FollowCommand, ReaderHeader};
use gcache_core::topology::model::changes::Started;
use gcache_core::topology::model::follow::ResetReason;
use gcache_types::ids::{Epoch, GroupId, Millis};

use super::admissions::Admitter;
use super::admissions::learning::Learning;
use super::bugs::Bug;
use super::database::{Record, Source, Table, Update};
use super::nodes::SpareSlot;
use super::statements::version_key;
use super::world::{ACCOUNTS, GROUPS, World, node_id};
use crate::queue::{MILLISECOND, Micros};

const TICK: Micros = 40 * MILLISECOND;

/// The reader of one term.
pub(super) struct Session {
    pub(super) node: usize,
    pub(super) reader: Reader,
    pub(super) tags: TagLog,
    pub(super) stream: u64,
    /// The run of the database that its connections belong to.
    pub(super) run: u64,
    /// The slot's confirmed position, once the slot exists.
    pub(super) slot: Option<Lsn>,
    pub(super) term: u64,
    /// Set while [`ACCOUNTS`] is extracted with admissions.
    pub(super) admitter: Option<Admitter>,
    pub(super) learning: Learning,
    /// Whether a mapping query is outstanding, which `Reader::mapped` would complete instead of a withdrawal.
    pub(super) is_mapping: bool,
    /// The transactions that the creation of the slot waits for.
    blockers: Vec<u64>,
    /// The next WAL record to decode, and the position before which commits are skipped.
    cursor: usize,
    skips_until: usize,
    groups: BTreeMap<GroupId, Extracted>,
    sequence: u64,
    wakes_at: Option<Millis>,
    last_probe: Option<ProbeResult>,
}

/// A group whose changes are extracted.
struct Extracted {
    definition: Epoch,
    source: Source,
    fingerprint: u64,
    start: u64,
    /// The writers that its start waits for; `None` once the start is proposed.
    writers: Option<Vec<u64>>,
}

fn key(row: usize) -> Bytes {
    Bytes::from(vec![row as u8])
}

fn work(group: GroupId, update: Update, has_statements: bool) -> Work {
    if has_statements {
        let key = key(version_key(group, update.table, update.row).row);
        return Work::Key { group, key };
    }
    let (key, reason) = (key(update.row), ResetReason::ResetTable);
    match update.table {
        Table::Accounts | Table::NewAccounts | Table::Items => Work::Key { group, key },
        Table::Rates => Work::Reset { group, reason },
        Table::Products | Table::Vendors => Work::Map {
            group,
            mapping: u16::from(update.table == Table::Vendors),
            input: key,
        },
    }
}

impl Session {
    fn header(&mut self, group: GroupId) -> ReaderHeader {
        self.sequence += 1;
        ReaderHeader {
            node: node_id(self.node),
            term: self.term,
            group,
            sequence: self.sequence,
        }
    }

    /// Decodes the flushed records, streaming the changes of open transactions.
    fn decode(&mut self, wal: &[Record], has_statements: bool) {
        for (index, record) in wal.iter().enumerate().skip(self.cursor) {
            match *record {
                Record::Update(xid, update) => {
                    for (group, extracted) in &self.groups {
                        if let Some(admitter) =
                            self.admitter.as_ref().filter(|_| *group == ACCOUNTS)
                        {
                            for work in admitter.work(xid, update) {
                                let xid = xid as u32;
                                let event = Event::Change { xid, work };
                                self.tags.record(&event);
                                self.reader.event(event);
                            }
                        } else if extracted.source.tables().contains(&update.table) {
                            let (xid, work) = (xid as u32, work(*group, update, has_statements));
                            self.reader.event(Event::Change { xid, work });
                        }
                    }
                }
                Record::Commit(xid) if index >= self.skips_until => {
                    let (xid, end) = (xid as u32, Lsn(index as u64 + 1));
                    self.tags.record(&Event::Commit { xid, end });
                    self.reader.event(Event::Commit { xid, end });
                }
                Record::Commit(xid) | Record::Abort(xid) => {
                    self.tags.record(&Event::Abort { xid: xid as u32 });
                    self.reader.event(Event::Abort { xid: xid as u32 });
                }
                Record::Restart | Record::Other => {}
            }
        }
        self.cursor = wal.len();
        let position = Lsn(wal.len() as u64);
        self.reader.event(Event::Keepalive { position });
    }

    /// Starts streaming from `confirmed`, with the transactions that are unfinished there.
    fn open_slot(&mut self, confirmed: Lsn, wal: &[Record]) {
        self.slot = Some(confirmed);
        self.skips_until = confirmed.0 as usize;
        let mut unfinished = BTreeMap::new();
        for (index, record) in wal[..self.skips_until].iter().enumerate() {
            match *record {
                Record::Update(xid, _) => _ = unfinished.entry(xid).or_insert(index),
                Record::Commit(xid) | Record::Abort(xid) => _ = unfinished.remove(&xid),
                Record::Restart => unfinished.clear(),
                Record::Other => {}
            }
        }
        self.cursor = unfinished.into_values().min().unwrap_or(self.skips_until);
    }
}

impl World {
    /// Runs a task of a reader, then polls its state machine. A reader that has lost its connections resigns.
    pub(super) fn on_reader(
        &mut self,
        term: u64,
        delay: Micros,
        task: impl FnOnce(&mut Self, &mut Session) + 'static,
    ) {
        let Some(&node) = self.readers.get(&term) else {
            return;
        };
        self.on_node(node, delay, move |world| {
            let Some(mut session) = world.sessions.remove(&term) else {
                return;
            };
            if session.run != world.database.run {
                return world.resign(node, term);
            }
            task(world, &mut session);
            world.publish(&mut session);
            world.poll(&mut session);
            world.sessions.insert(term, session);
        });
    }

    pub(super) fn resign(&mut self, node: usize, term: u64) {
        self.sessions.remove(&term);
        let node = node_id(node);
        self.commit(FollowCommand::Resign { node, term });
    }

    pub(super) fn begin_session(&mut self, node: usize, term: u64, copy: Option<SpareSlot>) {
        let starts = GROUPS.map(|it| self.nodes[node].applied.following(it).started);
        let is_usable = |copy: &SpareSlot| {
            matches!(self.bug, Some(Bug::OldTermCopy | Bug::CopyOfOldTermCopy))
                || takeover::is_usable(copy.origin, starts.into_iter().flatten())
        };
        let copy = copy.filter(|copy| copy.run == self.database.run && is_usable(copy));
        let settings = ReaderSettings {
            term,
            timeline: self.database.timeline,
            max_pending: self.workload.max_pending,
        };
        let stream = copy.map_or(term, |copy| copy.origin.stream);
        let view = ReaderView::of(&self.nodes[node].applied.view, stream);
        let mut session = Session {
            node,
            reader: Reader::new(settings, &view),
            tags: TagLog::new(term, settings.timeline, term),
            stream,
            run: self.database.run,
            slot: None,
            term,
            admitter: None,
            learning: Learning::default(),
            is_mapping: false,
            blockers: self.database.running(),
            cursor: 0,
            skips_until: 0,
            groups: BTreeMap::new(),
            sequence: 0,
            wakes_at: None,
            last_probe: None,
        };
        for group in GROUPS {
            self.resume_group(&mut session, group, copy.map(|copy| copy.origin));
        }
        if let Some(copy) = copy {
            session.open_slot(copy.confirmed, &self.database.wal);
        }
        self.update_view(&mut session);
        self.readers.insert(term, node);
        self.sessions.insert(term, session);
        self.on_reader(term, 0, Self::tick);
    }

    fn observe(&self, source: Source) -> Observed {
        Observed {
            system_id: 1,
            timeline: self.database.timeline,
            fingerprint: if self.statements.has_admissions {
                0
            } else {
                self.database.fingerprints[source as usize]
            },
            lsn: self.database.position().lsn,
        }
    }

    fn can_resolve(&self, group: GroupId) -> bool {
        group != ACCOUNTS || self.now() >= self.unresolvable_until
    }

    fn mappings(&self, source: Source) -> u16 {
        match self.bug {
            _ if source != Source::Orders || self.statements.is_enabled => 0,
            Some(Bug::NoMappingRounds) => 0,
            Some(Bug::OneMappingRound) => 1,
            _ => 2,
        }
    }

    fn resume_group(&mut self, session: &mut Session, group: GroupId, copy: Option<SlotCopy>) {
        let following = self.nodes[session.node].applied.following(group);
        let Some(started) = following.started.filter(|_| self.can_resolve(group)) else {
            return;
        };
        let copy = match (self.bug, copy) {
            (Some(Bug::GapWithoutReset), None) => {
                session.stream = started.stream;
                Some(SlotCopy {
                    stream: started.stream,
                    copied_term: session.term,
                })
            }
            (Some(Bug::OldTermCopy), Some(copy)) => Some(SlotCopy {
                copied_term: session.term,
                ..copy
            }),
            _ => copy,
        };
        let source = self.nodes[session.node].applied.source(group);
        if copy.is_some_and(|copy| takeover::continues(&started, copy, &self.observe(source))) {
            let start = started.id;
            (session.reader).resume_group(GroupStart { group, start }, self.mappings(source));
            let extracted = Extracted {
                definition: following.definition,
                source,
                fingerprint: started.fingerprint,
                start,
                writers: None,
            };
            session.groups.insert(group, extracted);
            self.begin_admissions(session, group, start, true);
            self.count("continued group");
        }
    }

    pub(super) fn update_view(&mut self, session: &mut Session) {
        let applied = &self.nodes[session.node].applied;
        let mut view = ReaderView {
            owners: applied.all_owners(),
            ..ReaderView::of(&applied.view, session.stream)
        };
        if self.has(Bug::ConfirmationPastSkippedGroup) {
            (view.started).retain(|it| session.groups.contains_key(&it.group));
        }
        // `Reader::set_suspended` is private, and an unknown start has the same effect.
        if session.admitter.as_ref().is_some_and(|it| it.is_suspended) {
            view.started.retain(|it| it.group != ACCOUNTS);
            view.started.push(GroupStart {
                group: ACCOUNTS,
                start: 0,
            });
        }
        session.reader.set_view(&view);
    }

    fn tick(&mut self, session: &mut Session) {
        self.on_reader(session.term, TICK, Self::tick);
        if session.slot.is_none() {
            if !self.database.have_finished(&session.blockers) {
                return;
            }
            self.flush();
            session.open_slot(self.database.position().lsn, &self.database.wal);
        }
        for group in GROUPS {
            self.start_group(session, group);
        }
        self.admit(session);
        let confirmed = if self.has(Bug::EarlyConfirmation) {
            session.reader.received()
        } else {
            session.reader.confirmed()
        };
        session.slot = session.slot.max(Some(confirmed));
        self.wake_stream(session.term);
    }

    /// Takes the next step towards following a group by its current definition.
    fn start_group(&mut self, session: &mut Session, group: GroupId) {
        let following = self.nodes[session.node].applied.following(group);
        let known = session.groups.get(&group);
        if known.is_some_and(|known| known.definition != following.definition) {
            session.groups.remove(&group);
            session.reader.remove_group(group);
        }
        if !session.groups.contains_key(&group) && self.can_resolve(group) {
            let source = self.nodes[session.node].applied.source(group);
            let mut writers = self.database.writers(source.tables());
            writers.retain(|_| !self.has(Bug::NoWriterWait) && !self.statements.has_admissions);
            let extracted = Extracted {
                definition: following.definition,
                source,
                fingerprint: self.observe(source).fingerprint,
                start: session.reader.begin_group(group, self.mappings(source)),
                writers: Some(writers),
            };
            self.begin_admissions(session, group, extracted.start, false);
            session.groups.insert(group, extracted);
        }
        let Some(extracted) = session.groups.get_mut(&group) else {
            return;
        };
        let have_finished = |writers: &mut Vec<u64>| self.database.have_finished(writers);
        if extracted.writers.take_if(have_finished).is_none() {
            return;
        }
        let observed = Observed {
            fingerprint: extracted.fingerprint,
            ..self.observe(extracted.source)
        };
        let highest = self.nodes.iter().filter_map(|it| it.coverage.highest());
        let restart = takeover::restart(&following, &observed, highest);
        let started = Started {
            id: extracted.start,
            stream: session.stream,
            term: session.term,
            fingerprint: observed.fingerprint,
            system_id: observed.system_id,
            timeline: observed.timeline,
            lsn: observed.lsn.0,
        };
        let command = FollowCommand::StartFollowing {
            header: session.header(group),
            definition: following.definition,
            started,
            keep_entries: restart.keep_entries,
            reason: restart.reason,
            at_unix_ms: 0,
        };
        let delay = 3 * self.latency();
        let admissions = session
            .admitter
            .as_ref()
            .filter(|_| group == ACCOUNTS)
            .map(Admitter::admissions);
        self.later(delay, move |world| {
            if world.commit(command)
                && let Some(admissions) = admissions
            {
                world.head.published.admissions = admissions;
            }
        });
    }

    pub(super) fn wake_stream(&mut self, term: u64) {
        let (flushed, delay) = (self.database.flushed, self.latency());
        self.on_reader(term, delay, move |world, session| {
            let is_congested = session.reader.is_congested(world.clock(session.node));
            let is_open = session.slot.is_some() && flushed >= session.skips_until;
            if is_open && flushed >= session.cursor && !is_congested {
                session.decode(&world.database.wal[..flushed], world.statements.is_enabled);
            }
        });
    }

    fn poll(&mut self, session: &mut Session) {
        let (term, now) = (session.term, self.clock(session.node));
        for action in session.reader.poll(now) {
            self.act(session, action);
        }
        session.wakes_at.take_if(|time| *time <= now);
        if let Some(deadline) = session.reader.deadline()
            && session.wakes_at.is_none_or(|time| deadline < time)
        {
            assert!(deadline > now, "a deadline in the past makes the task spin");
            session.wakes_at = Some(deadline);
            let delay = deadline.since(now) * MILLISECOND * 102 / 100;
            self.on_reader(term, delay, |_, _| {});
        }
    }
}
