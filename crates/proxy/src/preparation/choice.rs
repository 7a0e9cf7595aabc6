//! Chooses the path of each read of one connection. Pure.

use std::collections::HashMap;
use std::hash::BuildHasher;
use std::sync::Arc;
use std::time::Duration;

use foldhash::fast::RandomState;
use xxhash_rust::xxh3::{xxh3_128, xxh3_128_with_seed};

use super::admission::{Admission, Guard};
use super::analysis::Analysis;
use super::reason::Reason;
use super::rewrite::Original;
use super::scope::Scope;
use super::shapes::{Shape, Shapes};
use super::text::{Literal, Mask, Text};
use crate::prepared::automatic::{Automatic, Statements, Wanted};

/// A connection's tables of shapes and of sightings start over at this size.
const MAX_ENTRIES: usize = 4_096;

/// A read is prepared at this sighting on a connection. A young one may end before that has paid.
const YOUNG_SIGHTINGS: u8 = 14;
const SIGHTINGS: u8 = 2;
const YOUNG_READS: u32 = 100;

/// The backend keeps this many copies of a text's names and values.
const TEXT_COPIES: usize = 4;

pub(super) enum Path {
    /// A sample, for which there is no other reason to relay it.
    Sample,
    /// The server must first be asked for its process ID.
    Identify,
    Admit,
    Prepared(Plan),
}

/// How a read is to run.
pub(super) struct Plan {
    pub(super) admission: Arc<Admission>,
    pub(super) key: u128,
    has_settings: bool,
    pub(super) lifted: Mask,
    /// How many parameters are the client's.
    pub(super) parameters: usize,
    pub(super) names: Statements,
}

impl Plan {
    pub(super) fn guard(&self) -> &Guard {
        &self.admission.guards[usize::from(self.has_settings)]
    }
}

/// A read whose shape has repeated on its connection.
pub(super) struct Candidate<'a> {
    pub(super) original: &'a Original<'a>,
    pub(super) text: Text<'a>,
    pub(super) shape: Arc<Shape>,
    key: u128,
}

impl Candidate<'_> {
    pub(super) fn analysis(&self) -> Result<&Analysis, Reason> {
        let analysis =
            (self.shape.analysis).get_or_init(|| Analysis::of(&self.text, self.original.types()));
        analysis.as_ref().map_err(|it| *it)
    }

    /// Identifies the text in which the literals of `lifted` are parameters.
    fn statement_key(&self, lifted: Mask) -> u128 {
        let mut bytes = [self.key.to_le_bytes(), lifted.to_le_bytes()].concat();
        for literal in self.text.select(lifted, false) {
            bytes.extend_from_slice(literal.text.as_bytes());
            bytes.push(0);
        }
        xxh3_128(&bytes)
    }
}

pub(super) struct Chooser {
    pub(super) scope: Scope,
    /// `None` for a shape that has occurred once.
    shapes: HashMap<u128, Option<Arc<Shape>>, RandomState>,
    /// Of the texts that the server does not have.
    sightings: HashMap<u128, u8, RandomState>,
    reads: u32,
    has_prepared: bool,
    /// Whether statements can be prepared in this session. `None` until the server has been asked.
    pub(super) session: Option<Result<(), Reason>>,
}

impl Chooser {
    pub(super) fn new(scope: Scope) -> Self {
        Self {
            scope,
            shapes: HashMap::default(),
            sightings: HashMap::default(),
            reads: 0,
            has_prepared: false,
            session: None,
        }
    }

    /// Also takes `DISCARD ALL`, after which the session is probably another client's.
    pub(super) fn end_session(&mut self, shapes: &Shapes, now: Duration) {
        if std::mem::take(&mut self.has_prepared) && self.reads < YOUNG_READS {
            shapes.short_sessions.spend(self.scope.hashes().0, now);
        }
        self.sightings.clear();
        self.reads = 0;
    }

    /// `None` if it is not a query, or if it is the first of its shape.
    pub(super) fn candidate<'a>(
        &mut self,
        original: &'a Original<'a>,
        shapes: &Shapes,
        now: Duration,
    ) -> Option<Candidate<'a>> {
        let text = Text::new(original.sql)?;
        // A text with a refusal may not be valid SQL, so it must not stand for others.
        let seed = self.scope.hashes().1 ^ u64::from(text.refusal.is_some());
        let form = shapes.hasher.hash_one(original.types());
        let key = xxh3_128_with_seed(text.skeleton.as_bytes(), seed ^ form);
        self.reads = self.reads.saturating_add(1);
        let Some(known) = self.shapes.get_mut(&key) else {
            if self.shapes.len() == MAX_ENTRIES {
                self.shapes.clear();
            }
            self.shapes.insert(key, None);
            return None;
        };
        if known.is_none() {
            *known = shapes.get_or_add(key, &text, now);
        }
        let shape = Arc::clone(known.as_ref()?);
        Some(Candidate {
            original,
            text,
            shape,
            key,
        })
    }

    /// The error is why the read is relayed.
    pub(super) fn choose(
        &mut self,
        read: &Candidate<'_>,
        automatic: &mut Automatic,
        is_in_transaction: bool,
        shapes: &Shapes,
        now: Duration,
    ) -> Result<Path, Reason> {
        let text = &read.text;
        self.check_session(read, is_in_transaction)?;
        let (login, _) = self.scope.hashes();
        let mut state = read.shape.state.lock();
        state.note_values(text);
        if state.ledger.is_paused(now) || state.ledger.is_overdue(now) {
            return Err(Reason::Slower);
        }
        let (admission, varied, epoch) = (
            state.admission(shapes.last_change(login), now)?,
            state.varied,
            state.ledger.epoch,
        );
        let has_baseline = state.ledger.has_baseline();
        drop(state);
        let analysis = has_baseline
            .then(|| read.analysis())
            .ok_or(Reason::Rare)??;
        let lifts_strings = admission.as_ref().is_some_and(|it| it.lifts_strings);
        let lifted = analysis.liftable & (varied | if lifts_strings { text.strings() } else { 0 });
        let key = read.statement_key(lifted);
        if lifts_strings && text.strings() & !lifted != 0 {
            return Err(Reason::Type);
        }
        if !automatic.has(key) {
            if text.select(lifted, false).any(Literal::may_be_clock) {
                return Err(Reason::Clock);
            }
            self.count_sighting(key)?;
            if self.reads < YOUNG_READS && shapes.short_sessions.is_spent(login, now) {
                return Err(Reason::ShortSessions);
            }
        }
        if (admission.is_none() || !automatic.has(key)) && shapes.failures.is_spent(login, now) {
            return Err(Reason::Failure);
        }
        if self.session.is_none() {
            return self.scope.check_server().and(Ok(Path::Identify));
        }
        let Some(admission) = admission else {
            let is_first = read.shape.state.lock().starts_admission(now);
            return is_first.then_some(Path::Admit).ok_or(Reason::Rare);
        };
        // The server rejects a wrong count before it replaces the unnamed portal, which a guard would have done.
        if read.original.argument_count() != analysis.parameters {
            return Err(Reason::Parameter);
        } else if read.shape.state.lock().ledger.takes_sample() {
            return Ok(Path::Sample);
        }
        let has_settings = analysis.depends_on_settings
            || text
                .select(lifted, false)
                .any(Literal::may_depend_on_settings);
        let guard = &admission.guards[usize::from(has_settings)];
        let bytes = admission.bytes + TEXT_COPIES * read.original.sql.len();
        let guard = Wanted {
            key: guard.key,
            bytes: guard.bytes,
        };
        let names = automatic.names(Wanted { key, bytes }, guard, epoch, is_in_transaction, now);
        let names = names.ok_or(Reason::Memory)?;
        self.sightings.remove(&key);
        self.has_prepared = true;
        Ok(Path::Prepared(Plan {
            admission,
            key,
            has_settings,
            lifted,
            parameters: analysis.parameters,
            names,
        }))
    }

    fn check_session(&self, read: &Candidate<'_>, is_in_transaction: bool) -> Result<(), Reason> {
        read.text
            .refusal
            .map_or(self.session.unwrap_or(Ok(())), Err)?;
        if !read.original.sql.is_ascii() && !self.scope.is_unicode() {
            return Err(Reason::Encoding);
        } else if self.scope.is_unknown {
            return Err(Reason::Setting);
        } else if is_in_transaction && self.scope.is_standby() {
            // In a subtransaction, a conflict with recovery would close the connection.
            return Err(Reason::Standby);
        }
        Ok(())
    }

    fn count_sighting(&mut self, key: u128) -> Result<(), Reason> {
        if self.sightings.len() == MAX_ENTRIES {
            self.sightings.clear();
        }
        let count = self.sightings.entry(key).or_default();
        *count = count.saturating_add(1);
        let needed = if self.reads < YOUNG_READS {
            YOUNG_SIGHTINGS
        } else {
            SIGHTINGS
        };
        (*count >= needed).then_some(()).ok_or(Reason::Rare)
    }
}
