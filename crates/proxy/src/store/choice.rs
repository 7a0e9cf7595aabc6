//! Chooses for each read of one connection whether the store takes part. Pure.

use std::collections::HashMap;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use foldhash::fast::RandomState;
use lru::LruCache;
use xxhash_rust::xxh3::xxh3_128_with_seed;

use super::Store;
use super::key::{Form, Request};
use super::machine::Event;
use super::outlook::Family;
use super::payoff::{
    CONNECTION_COST, FIRST_PROFILE_COST, PREPARATION_COST, PROFILE_COST, Savings, Sighting,
};
use super::probe::Statement;
use super::profile::{self, Inquiry, Profile};
use super::reason::Reason;
use super::recording::Entry;
use super::shapes::{Shape, Subject};
use crate::check::exchange::{self, Purpose, Requests};
use crate::preparation::Text;
use crate::protocol::statement::Read;
use gcache_core::changes::feed::Origin;

/// How long a profile, a refusal and a failure last, unless there is a migration.
const PROFILE_AGE: Duration = Duration::from_mins(30);
const REFUSAL_AGE: Duration = Duration::from_mins(5);
const FAILURE_AGE: Duration = Duration::from_mins(1);

/// With `--threshold`, a hit counts as saving this much.
const UNLIMITED_GAIN: Duration = Duration::from_hours(1);

/// After a change of its tables, a read is stored again before it has repeated if one hit would save this many times the cost.
const SPECULATION: u32 = 8;

/// A new entry takes a probe before its execution, and one after it.
const FILL_PROBES: u32 = 2;

/// The statements that stay prepared in a session, which take a few MiB of its backend.
const MAX_STATEMENTS: usize = 256;

static RELEASE: LazyLock<Statement> =
    LazyLock::new(|| Statement::new(exchange::RELEASE.to_owned()));

/// A read with its key.
pub(super) struct Candidate<'a> {
    pub(super) request: Request<'a>,
    pub(super) scope: u64,
    pub(super) key: Vec<u8>,
    pub(super) hash: u128,
    statement: Option<&'a Read>,
}

impl<'a> Candidate<'a> {
    pub(super) fn new(
        request: Request<'a>,
        statement: Option<&'a Read>,
        login: &[u8],
        event: &mut Event<'_>,
    ) -> Self {
        let (_, scope) = event.scope.hashes();
        let mut key = request.key(login, scope);
        key.push(u8::from(
            event.relay.is_in_transaction && request.is_undescribed(),
        ));
        Self {
            hash: xxh3_128_with_seed(&key, event.store.seed),
            request,
            scope,
            key,
            statement,
        }
    }

    /// Whether a probe leaves the failure of this read unchanged, if its values are invalid.
    fn may_fail_after_probe(&self, event: &Event<'_>) -> bool {
        // The server rejects a wrong count before it replaces the unnamed portal, which a probe has done.
        let has_arguments = self.statement.is_some_and(|it| {
            self.request.bind().map_or(0, |bind| bind.values.len()) == it.parameter_count()
        });
        // The probe would parse the text, so the server would log its error twice.
        has_arguments && !(event.relay.is_in_transaction && self.request.is_undescribed())
    }
}

pub(super) enum Path {
    /// The server must first be asked which one it is.
    Identify,
    Inquire(Question),
    Probe(Box<Plan>),
}

/// A catalog query for a profile.
pub(super) struct Question {
    pub(super) shape: Arc<Shape>,
    pub(super) subject: Arc<Subject>,
    pub(super) origin: Arc<Origin>,
    pub(super) inquiry: Inquiry,
}

/// A read whose reply is to be served or stored.
pub(super) struct Plan {
    pub(super) key: Vec<u8>,
    pub(super) hash: u128,
    pub(super) scope: u64,
    pub(super) context: u64,
    pub(super) shape: Arc<Shape>,
    pub(super) profile: Arc<Profile>,
    pub(super) price: Price,
}

/// The time of a probe, and what a hit saves.
#[derive(Clone, Copy)]
pub(super) struct Price {
    pub(super) probe: Duration,
    pub(super) gain: Duration,
    /// Whether the read's values are new, so that `gain` is discounted by their chance of a hit.
    pub(super) is_speculative: bool,
}

impl Store {
    pub(super) fn entry(&self, hash: u128, context: u64, key: &[u8]) -> Option<Arc<Entry>> {
        (self.entries.get(hash ^ u128::from(context))).filter(|it| *it.key == *key)
    }
}

/// The store's prepared statements in one session.
pub(super) struct Statements {
    /// The number in each name.
    numbers: LruCache<u128, usize>,
    savings: HashMap<u128, Savings, RandomState>,
}

impl Default for Statements {
    fn default() -> Self {
        Self {
            numbers: LruCache::unbounded(),
            savings: HashMap::default(),
        }
    }
}

impl Statements {
    pub(super) fn has(&self, statement: &Statement) -> bool {
        self.numbers.contains(&statement.key)
    }

    fn is_worth(&mut self, statement: &Statement, gain: Duration) -> bool {
        if self.savings.len() == 4 * MAX_STATEMENTS {
            self.savings.clear();
        }
        self.has(statement)
            || (self.savings.entry(statement.key).or_default()).add(gain, PREPARATION_COST)
    }

    /// Returns its name. After an error, the caller must forget all statements.
    pub(super) fn prepare(&mut self, statement: &Statement, requests: &mut Requests) -> String {
        let name = |number| ["_gcache_proxy_store_", itoa::Buffer::new().format(number)].concat();
        if let Some(number) = self.numbers.get(&statement.key) {
            return name(*number);
        }
        let count = self.numbers.len();
        let evicted = (count == MAX_STATEMENTS).then(|| self.numbers.pop_lru());
        let number = evicted.flatten().map_or(count, |(_, it)| it);
        self.numbers.put(statement.key, number);
        requests.prepare(Purpose::Control, &name(number), &statement.sql);
        name(number)
    }

    /// Writes one round. In a transaction it has a savepoint, which also covers the absence of the prepared `RELEASE`.
    pub(super) fn guarded(
        &mut self,
        requests: &mut Requests,
        is_in_transaction: bool,
        body: impl FnOnce(&mut Self, &mut Requests),
    ) {
        requests.begin_guard(is_in_transaction);
        body(self, requests);
        if is_in_transaction {
            let name = self.prepare(&RELEASE, requests);
            requests.run_prepared(Purpose::Control, &name, &[]);
        }
        requests.sync();
    }
}

/// What decides whether gcache could do better for a read that the store does not answer.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Precedent {
    /// Whether the store can serve it once it repeats.
    pub(crate) is_storable: bool,
    /// Whether it has repeated, and the store has lost or refused its reply.
    pub(crate) recurs: bool,
}

impl Precedent {
    const DECLINED: Self = Self {
        is_storable: false,
        recurs: true,
    };

    fn decline(&mut self, reason: Option<Reason>) {
        if reason.is_some_and(Reason::lasts) {
            *self = Self::DECLINED;
        }
    }
}

#[derive(Default)]
pub(super) struct Chooser {
    pub(super) login: Box<[u8]>,
    /// The server's start time and the database, and the last context. `None` until the server has been asked.
    pub(super) identity: Option<((i64, u32), u64)>,
    /// Whether the store is of no use to this session, or to its transaction.
    pub(super) is_refused: bool,
    pub(super) skips_transaction: bool,
    /// That of the last read.
    pub(super) precedent: Precedent,
    /// That of the last read, if its values were new.
    pub(super) new_family: Option<Family>,
    pub(super) statements: Statements,
    pub(super) savings: Savings,
}

impl Chooser {
    /// `None` if the read is only to be timed.
    pub(super) fn choose(&mut self, read: Candidate<'_>, event: &Event<'_>) -> Option<Path> {
        let store = event.store;
        let sighting = store.sightings.get(read.hash);
        let entry = (self.identity).and_then(|(_, it)| store.entry(read.hash, it, &read.key));
        self.precedent = Precedent {
            // Its shape is unknown yet, so only the operator's threshold can say whether it must be loaded once.
            is_storable: sighting.is_some() || event.threshold.is_none(),
            recurs: entry.is_some(),
        };
        // An entry outlasts its sighting, but its time never adapts.
        let time = (sighting.map(|it| it.time)).or(entry.as_ref().map(|it| it.time));
        self.new_family = time.is_none().then(|| Family::of(read.request.sql));
        let (price, precedent) = (self.price(&read, time, event)?, self.precedent);
        let path = self.path(read, price, entry.as_deref(), sighting, event);
        // A refusal would count as a recurrence.
        if price.is_speculative {
            self.precedent = precedent;
        }
        path
    }

    fn path(
        &mut self,
        read: Candidate<'_>,
        price: Price,
        entry: Option<&Entry>,
        sighting: Option<Sighting>,
        event: &Event<'_>,
    ) -> Option<Path> {
        let (store, relay) = (event.store, event.relay);
        let Some((server, context)) = self.identity else {
            // Behind a transaction pooler, a `Sync` would separate the client's `Parse` from its `Bind`.
            let may_sync = relay.is_in_transaction || !relay.is_batch_open;
            if !may_sync {
                self.precedent = Precedent::DECLINED;
            }
            return (may_sync && self.savings.add(price.gain, CONNECTION_COST))
                .then_some(Path::Identify);
        };
        let origin = Arc::clone(&store.feed.lock().origin);
        (server == (origin.server_started_us, origin.database)).then_some(())?;
        let known = entry.and_then(|it| store.shapes.shapes.get(it.shape));
        let Some(shape) = known.or_else(|| self.shape(&read, event)) else {
            self.precedent = Precedent::DECLINED;
            return None;
        };
        let mut state = shape.state.lock();
        if !state.debt.repay(price.gain) {
            state.misses += 1;
            self.precedent.decline(state.reason);
            return None;
        }
        drop(state);
        if !store.lag_debt.lock().repay(price.gain) {
            shape.note_miss(Reason::Behind);
            return None;
        }
        let path = match self.profile(&shape, context, price, origin, event) {
            Ok(Ok(profile)) => {
                let plan = Plan {
                    key: Vec::new(),
                    hash: read.hash,
                    scope: read.scope,
                    context,
                    shape: Arc::clone(&shape),
                    profile,
                    price,
                };
                (self.check(&read, &plan, entry, sighting, event)).map(|()| {
                    Path::Probe(Box::new(Plan {
                        key: read.key,
                        ..plan
                    }))
                })
            }
            Ok(Err(question)) => Ok(Path::Inquire(question)),
            Err(reason) => Err(reason),
        };
        self.precedent.decline(path.as_ref().err().copied());
        path.map_err(|it| shape.note_miss(it)).ok()
    }

    /// `None` unless a hit could pay. There is no `time` for new values.
    fn price(
        &self,
        read: &Candidate<'_>,
        time: Option<Duration>,
        event: &Event<'_>,
    ) -> Option<Price> {
        let (store, relay) = (event.store, event.relay);
        let probe =
            || (store.probe_times).get(relay.is_in_transaction, event.round_trip, event.now);
        let Some(time) = time else {
            let family = self.new_family.filter(|_| event.threshold.is_none())?;
            let ((time, chance), probe) = (store.outlooks.get(family)?, probe());
            let gain = time.saturating_sub(probe).mul_f64(chance);
            let price = Price {
                probe,
                gain,
                is_speculative: true,
            };
            return (gain >= FILL_PROBES * probe && read.may_fail_after_probe(event))
                .then_some(price);
        };
        let probe = probe();
        let gain = match event.threshold {
            Some(threshold) => (time >= threshold).then_some(UNLIMITED_GAIN),
            None => time.checked_sub(probe).filter(|it| *it > probe / 8),
        };
        Some(Price {
            probe,
            gain: gain?,
            is_speculative: false,
        })
    }

    /// `None` if this text or its values rule out the store.
    fn shape(&self, read: &Candidate<'_>, event: &Event<'_>) -> Option<Arc<Shape>> {
        let (request, store) = (&read.request, event.store);
        let text = Text::new(request.sql)?;
        let shape =
            (store.shapes).get_or_add(request, &text, (&self.login, read.scope), store.seed);
        let is_escaped = ["u&", "U&"].iter().any(|it| text.skeleton.contains(it));
        let reason = if is_escaped || !event.scope.reads_as_parser(request.sql) {
            Reason::Encoding
        } else if request.may_read_clock(&text) {
            Reason::Clock
        } else if request.may_have_old_constant(&text) {
            Reason::OldStatement
        } else {
            return Some(shape);
        };
        shape.note_miss(reason);
        None
    }

    /// The shape's profile, or the question for it.
    fn profile(
        &self,
        shape: &Arc<Shape>,
        context: u64,
        price: Price,
        origin: Arc<Origin>,
        event: &Event<'_>,
    ) -> Result<Result<Arc<Profile>, Question>, Reason> {
        let subject = shape.subject.as_ref().map_err(|it| *it)?;
        let finding = event.store.shapes.finding(subject, context);
        let mut feed = event.store.feed.lock();
        // The connection has been compared with this server.
        Arc::ptr_eq(&origin, &feed.origin)
            .then_some(())
            .ok_or(Reason::Behind)?;
        if let Some(finding) = finding {
            let age = match finding.profile {
                Ok(_) => PROFILE_AGE,
                Err(Reason::Failure) => FAILURE_AGE,
                Err(_) => REFUSAL_AGE,
            };
            if event.now < finding.at + age && feed.freshness.is_valid(&self.login, finding.moment)
            {
                return finding.profile.clone().map(Ok);
            }
        }
        let cost = if self.statements.has(&profile::QUERY) {
            PROFILE_COST
        } else {
            FIRST_PROFILE_COST
        };
        (subject.savings.lock().add(price.gain, cost))
            .then_some(())
            .ok_or(Reason::Rare)?;
        let inquiry = Inquiry {
            moment: (feed.freshness.begin_lookup(&self.login)).ok_or(Reason::Behind)?,
            catalog_changed: (feed.freshness.catalog_changed(), feed.catalog_changed_at),
        };
        Ok(Err(Question {
            shape: Arc::clone(shape),
            subject: Arc::clone(subject),
            origin,
            inquiry,
        }))
    }

    /// Whether a probe is expected to pay.
    fn check(
        &mut self,
        read: &Candidate<'_>,
        plan: &Plan,
        entry: Option<&Entry>,
        sighting: Option<Sighting>,
        event: &Event<'_>,
    ) -> Result<(), Reason> {
        let (
            profile,
            Price {
                probe,
                gain,
                is_speculative,
            },
        ) = (&plan.profile, plan.price);
        let parsed_at = read
            .statement
            .map_or(Duration::ZERO, |it| it.first_parsed_at);
        if matches!(read.request.form, Form::Parsed(_)) && parsed_at < profile.certain_since {
            return Err(Reason::OldStatement);
        }
        let feed = event.store.feed.lock();
        let is_unchanged = |since| feed.freshness.is_unchanged(&profile.basis, since);
        if event.store.sightings.note_recurrence(read.hash)
            && sighting.is_some_and(|it| is_unchanged(it.since))
        {
            event
                .store
                .outlooks
                .note_repeat(Family::of(read.request.sql));
        }
        let is_current = |it: &Entry| it.fits(profile, event.now) && is_unchanged(it.stamp);
        if !is_speculative && !entry.is_some_and(is_current) {
            let repeats = sighting
                .filter(|it| is_unchanged(it.since))
                .map(|it| it.count);
            if repeats.is_none() {
                event
                    .store
                    .sightings
                    .restart(read.hash, feed.freshness.now());
            }
            if gain.saturating_mul(repeats.unwrap_or(0)) + gain / SPECULATION < FILL_PROBES * probe
            {
                return Err(repeats.map_or(Reason::Changed, |_| Reason::Rare));
            }
        }
        drop(feed);
        let form = &profile.probe.forms[usize::from(event.relay.is_in_transaction)];
        (self.statements.is_worth(form, gain))
            .then_some(())
            .ok_or(Reason::Rare)
    }
}
