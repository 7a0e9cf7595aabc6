//! Chooses the reads that are worth a lookup, and counts where statements have gone. Pure.
//!
//! [`Shared`] has what every worker must see at once, and no lock. [`Local`] has one worker's costs and usage, which
//! affect no result and are merged periodically.

mod availability;
mod cost;
mod credit;
pub(crate) mod local;
pub(crate) mod presumed;
pub(crate) mod shapes;
#[cfg(test)]
mod tests;
pub(crate) mod usage;

use std::sync::Arc;
use std::time::Duration;

use self::availability::Availability;
use self::cost::{FIRST_HIT_TIME, Price, Route};
use self::local::{Local, LocalShape};
use self::shapes::Shapes;
use super::check::expected::Expected;
use super::check::privileges::{Catalog, Permissions};
use super::client::commands::Skip;
use super::preparation;
use super::prepared::texts::Texts;
use super::protocol::statement::Read;
use super::snapshot::Snapshot;
use super::store::{Precedent, Store};
use gcache_sql::usage::{Outcome, Tally};

/// About what a connection's first lookup costs in addition, as the backend fills its catalog caches. A faster read
/// is also left to the store, if that can serve it.
const SETUP_TIME: Duration = Duration::from_millis(2);

/// A read is heavy if it costs the database this many hits, and at least [`SETUP_TIME`].
const HEAVY_RATIO: u32 = 2;

/// What the workers of one proxy share.
#[derive(Default)]
pub(crate) struct Shared {
    /// Whether the proxy has no group, so that it looks nothing up.
    pub(crate) is_alone: bool,
    /// `None` if no read is prepared.
    pub(crate) preparation: Option<preparation::shapes::Shapes>,
    /// `None` if no reply is kept.
    pub(crate) store: Option<Store>,
    /// Replaces the measured time of a hit.
    pub(crate) threshold: Option<Duration>,
    /// Whether results are only compared with the database's.
    pub(crate) is_verifying: bool,
    pub(crate) availability: Snapshot<Availability>,
    pub(crate) catalog: Snapshot<Catalog>,
    pub(crate) shapes: Shapes,
    pub(crate) texts: Texts,
}

impl Shared {
    /// Takes gcache's session, or `None` if gcache is unavailable. Only one task may call this.
    pub(crate) fn set_expected(&self, expected: Option<Expected>) {
        let expected = expected.map(Arc::new);
        // This comes first, so that no read combines the new session with the old objects.
        if let Some(new) = (expected.as_ref()).filter(|it| self.availability.load().is_new(it)) {
            self.catalog.update(|it| it.start_session(new.id));
        }
        self.availability
            .update(|it| it.set_expected(expected.clone()));
    }

    /// Relays all reads until gcache must have noticed a change of this database's schema, or of all.
    pub(crate) fn note_ddl(&self, database: Option<&[u8]>, now: Duration) {
        if self.availability.update(|it| it.note_ddl(database, now)) {
            self.catalog.update(Catalog::forget_permissions);
        }
    }
}

/// Where a read goes.
pub(crate) enum Decision {
    Relay(Outcome),
    /// Relay it, and ask gcache whether it has the statement. That also lets gcache learn it.
    Offer {
        is_first: bool,
    },
    LookUp(Arc<Expected>, Arc<Permissions>),
}

/// The state and the time in which a worker handles one event of a connection.
pub(crate) struct Context<'a> {
    pub(crate) shared: &'a Shared,
    pub(crate) local: &'a mut Local,
    pub(crate) now: Duration,
}

impl Context<'_> {
    fn shape(&mut self, read: &Read) -> &mut LocalShape {
        self.local.shape(read, &self.shared.shapes)
    }

    /// A route without executions starts from those of the other workers.
    fn seeded_route(&mut self, read: &Read) -> &mut Route {
        let shapes = &self.shared.shapes;
        let route = &mut self.local.shape(read, shapes).route;
        if route.executions.is_empty() {
            route.executions.merge(&shapes.executions(&read.shape));
        }
        route
    }

    fn hit_time(&self) -> Duration {
        (self.local.hits.estimate(3).unwrap_or(FIRST_HIT_TIME)).max(self.local.checks.mean)
    }

    /// What a hit costs the database: its check, and about as much for gcache's barrier. Its time also has waits for the
    /// change stream and for a CPU.
    fn hit_cost(&self) -> Duration {
        (self.local.checks.least()).map_or(FIRST_HIT_TIME, |it| (2 * it).min(self.hit_time()))
    }

    fn price(&self, is_new_connection: bool, precedent: Option<Precedent>) -> Price {
        let is_storable = precedent.is_some_and(|it| it.is_storable);
        let measured = || Price::Measured {
            typical: self.hit_time(),
            setup: SETUP_TIME * u32::from(is_new_connection || is_storable),
            heavy: (HEAVY_RATIO * self.hit_cost()).max(SETUP_TIME),
        };
        let floor = SETUP_TIME * u32::from(is_storable);
        (self.shared.threshold).map_or_else(measured, |it| Price::Fixed(it.max(floor)))
    }

    /// Whether the lookups of a read's shape are likely to hit, or a miss costs little in comparison.
    fn has_credit(&mut self, read: &Read, precedent: Option<Precedent>) -> bool {
        let Some(precedent) = precedent.filter(|_| self.shared.threshold.is_none()) else {
            return true;
        };
        let route = self.seeded_route(read);
        (route.credit).allows(route.execution_time(), precedent.recurs)
    }

    /// Whether a read is worth a lookup or an offer. `precedent` is `None` without the store.
    pub(crate) fn pays(
        &mut self,
        read: &Read,
        is_new_connection: bool,
        precedent: Option<Precedent>,
    ) -> bool {
        let price = self.price(is_new_connection, precedent);
        self.has_credit(read, precedent) && self.seeded_route(read).pays(price)
    }

    /// Zero if it is unknown.
    pub(crate) fn execution_time(&mut self, read: &Read) -> Duration {
        self.seeded_route(read).execution_time()
    }

    /// Whether a read is left for a lookup or an offer, instead of being prepared.
    pub(crate) fn prefers_lookup(&mut self, read: &Read, precedent: Option<Precedent>) -> bool {
        let price = self.price(false, precedent);
        self.seeded_route(read).prefers_lookup(price)
            && self.has_credit(read, precedent)
            && self.shared.availability.load().expected(self.now).is_some()
            && (self.shared.shapes.status(&read.shape)).is_none_or(|it| it.needs_gcache(self.now))
    }

    /// Why a read has not been looked up, for the report. `otherwise` is the cause if its shape has none.
    pub(crate) fn cause_of_relay(
        &mut self,
        read: &Read,
        precedent: Option<Precedent>,
        otherwise: Outcome,
    ) -> Outcome {
        let (price, now) = (self.price(false, precedent), self.now);
        let status = self.shared.shapes.status(&read.shape).unwrap_or_default();
        if !self.seeded_route(read).usually_pays(price) {
            Outcome::Direct
        } else if now < status.paused_until
            || self.shared.availability.load().expected(now).is_none()
        {
            Outcome::Unavailable
        } else if !self.has_credit(read, precedent) {
            Outcome::Declined
        } else if !status.is_matched {
            Outcome::Unmatched
        } else {
            otherwise
        }
    }

    /// Takes the execution of a read that gcache could have kept, and the store has not.
    pub(crate) fn record_recurrence(&mut self, read: &Read) {
        let (hit, route) = (self.hit_cost(), self.seeded_route(read));
        route.credit.record_recurrence(route.execution_time(), hit);
    }

    /// Decides for a read that [pays](Self::pays). `key` computes the hash of its arguments.
    pub(crate) fn decide(&mut self, read: &Read, key: impl FnOnce() -> u64) -> Decision {
        let now = self.now;
        let Some(expected) = self.shared.availability.load().expected(now) else {
            return Decision::Relay(Outcome::Unavailable);
        };
        let shape = self.shared.shapes.get_or_add(read);
        let status = **shape.status.load();
        if now < status.paused_until {
            Decision::Relay(Outcome::Unavailable)
        } else if !status.is_matched {
            let offer = shape
                .offer(now)
                .map(|is_first| Decision::Offer { is_first });
            offer.unwrap_or(Decision::Relay(Outcome::Unmatched))
        } else if let Some(outcome) = self.shape(read).route.skips(key(), now) {
            Decision::Relay(outcome)
        } else {
            Decision::LookUp(expected, Arc::clone(&shape.permissions))
        }
    }

    /// Whether a read may still be looked up. A pause or a new session can begin during its check.
    pub(crate) fn is_available(&self, read: &Read, expected: &Expected) -> bool {
        let current = self.shared.availability.load().expected(self.now);
        let status = self.shared.shapes.status(&read.shape);
        current.is_some_and(|it| it.id == expected.id)
            && status.is_some_and(|it| self.now >= it.paused_until)
    }

    /// Takes the time of an execution. Returns whether it is the first, and shows that the statement is slow.
    pub(crate) fn record_execution(&mut self, read: &Read, time: Duration) -> bool {
        let is_new = self.seeded_route(read).record_execution(time);
        if is_new {
            // No other worker repeats a slow execution only to measure it.
            (self.shared.shapes).update(read, |it| it.add_executions(&[time]));
        }
        is_new
    }

    /// Takes the end of a lookup that gcache has answered, or that the proxy has given up.
    pub(crate) fn record_lookup(
        &mut self,
        read: &Read,
        key: u64,
        outcome: Outcome,
        skip: Option<Skip>,
    ) {
        let (availability, now) = (&self.shared.availability, self.now);
        if outcome == Outcome::Hit && !availability.load().backoff.is_zero() {
            availability.update(|it| it.backoff = Duration::ZERO);
        }
        let (hit, route) = (self.hit_cost(), &mut self.shape(read).route);
        route.record(key, outcome, skip, now);
        (route.credit).record_lookup(outcome == Outcome::Hit, route.execution_time(), hit);
    }

    pub(crate) fn record_hit_time(&mut self, read: &Read, time: Duration) {
        self.local.hits.add(time);
        self.shape(read).route.record_hit_time(time);
    }

    /// Counts a statement that has taken the database `elapsed`, with the round trip. That is zero if it is unknown.
    pub(crate) fn count(&mut self, read: Option<&Read>, outcome: Outcome, elapsed: Duration) {
        self.local.record_round_trip(elapsed);
        let time = elapsed.saturating_sub(self.local.round_trip.unwrap_or_default());
        self.local.totals[outcome as usize] += 1;
        let outcomes = match read {
            Some(read) => &mut self.shape(read).outcomes,
            None => &mut self.local.others,
        };
        *outcomes.entry(outcome).or_default() += Tally {
            count: 1,
            micros: time.as_micros() as u64,
        };
    }
}
