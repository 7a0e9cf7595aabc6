//! What the connections of one proxy have learned: gcache's state, and each shape's route, objects and usage. Pure.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use foldhash::fast::RandomState;
use serde_json::{Value, json};

use super::cost::{FIRST_HIT_TIME, Price, Route, Samples};
use super::presumed::PresumedShapes;
use crate::proxy::check::expected::{Cause, Expected};
use crate::proxy::check::queries::Objects;
use crate::proxy::client::commands::Skip;
use crate::proxy::prepared::texts::PreparedReads;
use crate::proxy::protocol::statement::Read;
use crate::statements::learning::literals::reported_sql;
use crate::statements::usage::{OTHER, Outcome, Outcomes, Tally};

/// Beyond these limits, the shapes that gcache does not have are forgotten.
const MAX_SHAPES: usize = 4_096;
const MAX_SHAPE_BYTES: usize = 32 << 20;

/// The limit of login roles for which one shape's objects are remembered.
const MAX_USERS: usize = 64;

/// Further causes of bypasses are dropped from a report.
const MAX_CAUSES: usize = 64;

/// The limit of one `GCACHE.REPORT`, which is within the lowest limit of a command.
const MAX_REPORT_BYTES: usize = 255 << 10;

/// About what a connection's first lookup costs in addition, as the backend fills its catalog caches.
const SETUP_TIME: Duration = Duration::from_millis(2);

/// After a lookup has failed, none is sent for this long. It doubles with each further failure.
const FIRST_PAUSE: Duration = Duration::from_secs(1);
const MAX_PAUSE: Duration = Duration::from_secs(8);

/// The interval between offers of a statement that gcache does not have.
pub(crate) const OFFER_INTERVAL: Duration = Duration::from_secs(8);

/// Where a read goes.
#[derive(Debug)]
pub(crate) enum Decision {
    Relay(Outcome),
    /// Relay it, and ask gcache whether it has the statement. That also lets gcache learn it.
    Offer {
        is_first: bool,
    },
    LookUp(Arc<Expected>),
}

/// What one login role is known to need for a shape.
#[derive(Clone, Debug, Default)]
pub(crate) struct Permission {
    pub(crate) objects: Option<Arc<Objects>>,
    /// Until when a check that the client cannot forge vouches for the role's privileges.
    pub(crate) verified_until: Duration,
    pub(crate) denials: u32,
    pub(crate) denied_until: Duration,
    /// The role that was denied.
    pub(crate) role: String,
}

#[derive(Debug, Default)]
pub(crate) struct ShapeState {
    pub(crate) route: Route,
    /// Without values.
    pub(crate) sql: String,
    /// Whether gcache has the statement.
    pub(crate) is_matched: bool,
    offered_at: Option<Duration>,
    pub(crate) paused_until: Duration,
    pub(crate) has_logged_mismatch: bool,
    permissions: HashMap<Box<[u8]>, Permission>,
    outcomes: Outcomes,
}

impl ShapeState {
    fn may_offer(&self, now: Duration) -> bool {
        self.offered_at.is_none_or(|it| now >= it + OFFER_INTERVAL)
    }

    pub(crate) fn permission(&mut self, user: &[u8]) -> &mut Permission {
        if !self.permissions.contains_key(user) {
            if self.permissions.len() == MAX_USERS {
                self.permissions.clear();
            }
            self.permissions.insert(user.into(), Permission::default());
        }
        self.permissions.get_mut(user).expect("it was inserted")
    }
}

#[derive(Debug, Default)]
pub(crate) struct Shared {
    /// Replaces the measured time of a hit.
    threshold: Option<Duration>,
    /// `None` while gcache is unavailable.
    expected: Option<Arc<Expected>>,
    expected_id: u64,
    /// The name of gcache's database, once a check has identified a connection.
    pub(crate) database: Option<Box<[u8]>>,
    paused_until: Duration,
    /// The length of a pause that DDL has started, until it is logged.
    pub(crate) ddl_pause: Option<Duration>,
    pause: Duration,
    shapes: HashMap<Arc<str>, ShapeState, RandomState>,
    shape_bytes: usize,
    pub(crate) presumed: PresumedShapes,
    pub(crate) prepared: PreparedReads,
    hits: Samples,
    /// A hit takes at least two such round trips, whose time is known even if no lookup hits.
    pub(crate) short_checks: Samples,
    /// Set when the database has denied a check, perhaps because of the functions of its WAL token.
    pub(crate) lacks_tokens_until: Duration,
    /// The result of [`RESTRICTED`](crate::proxy::check::queries::RESTRICTED), which every shape needs, and until when it is used.
    pub(crate) restricted: Vec<u32>,
    pub(crate) restricted_until: Duration,
    /// The shortest time that the database has needed for a connection or a statement.
    round_trip: Option<Duration>,
    /// Since the last report: the statements without a shape, and the causes of [`Outcome::Session`].
    others: Outcomes,
    causes: BTreeMap<Cause, u64>,
    /// Since the start.
    pub(crate) totals: BTreeMap<Outcome, u64>,
}

impl Shared {
    pub(crate) fn new(threshold: Option<Duration>) -> Self {
        Self {
            threshold,
            ..Self::default()
        }
    }

    pub(crate) fn set_expected(&mut self, expected: Option<Expected>) {
        if let Some(id) = expected
            .as_ref()
            .map(|it| it.id)
            .filter(|it| *it != self.expected_id)
        {
            (self.expected_id, self.database) = (id, None);
            self.forget_objects();
        }
        self.expected = expected.map(Arc::new);
    }

    fn forget_objects(&mut self) {
        for shape in self.shapes.values_mut() {
            shape.permissions.clear();
        }
    }

    /// Returns whether the functions have changed, so that the known objects lack some.
    pub(crate) fn set_restricted(&mut self, functions: Vec<u32>, until: Duration) -> bool {
        let has_changed = functions != self.restricted;
        if has_changed {
            self.forget_objects();
        }
        (self.restricted, self.restricted_until) = (functions, until);
        has_changed
    }

    /// Relays all reads until gcache must have noticed a change of the schema.
    pub(crate) fn note_ddl(&mut self, database: &[u8], now: Duration) {
        if self.database.as_deref().is_some_and(|it| it != database) {
            return;
        }
        if let Some(expected) = &self.expected {
            if now >= self.paused_until {
                self.ddl_pause = Some(expected.max_staleness);
            }
            self.paused_until = self.paused_until.max(now + expected.max_staleness);
        }
        self.forget_objects();
    }

    /// Relays all reads for a while, because gcache is unreachable or lagging.
    pub(crate) fn note_failure(&mut self, now: Duration) {
        // Concurrent failures count once.
        if now >= self.paused_until {
            self.pause = (2 * self.pause).clamp(FIRST_PAUSE, MAX_PAUSE);
            self.paused_until = now + self.pause;
        }
    }

    pub(crate) fn is_matched(&self, read: &Read) -> bool {
        self.shapes.get(&read.shape).is_some_and(|it| it.is_matched)
    }

    pub(crate) fn shape(&mut self, read: &Read) -> &mut ShapeState {
        if !self.shapes.contains_key(&read.shape) {
            let size = |shape: &str, state: &ShapeState| shape.len() + state.sql.len();
            if self.shapes.len() >= MAX_SHAPES || self.shape_bytes >= MAX_SHAPE_BYTES {
                let (mut count, mut bytes) = (0, 0);
                self.shapes.retain(|shape, state| {
                    let is_kept =
                        state.is_matched && count < MAX_SHAPES / 2 && bytes < MAX_SHAPE_BYTES / 2;
                    if is_kept {
                        (count, bytes) = (count + 1, bytes + size(shape, state));
                    }
                    is_kept
                });
                self.shape_bytes = bytes;
            }
            let state = ShapeState {
                sql: reported_sql(read.text()),
                ..ShapeState::default()
            };
            self.shape_bytes += size(&read.shape, &state);
            self.shapes.insert(Arc::clone(&read.shape), state);
        }
        self.shapes.get_mut(&read.shape).expect("it was inserted")
    }

    /// Whether a read is worth a lookup or an offer.
    pub(crate) fn pays(&mut self, read: &Read, is_new_connection: bool) -> bool {
        let measured = || Price::Measured {
            typical: (self.hits.estimate(3).unwrap_or(FIRST_HIT_TIME))
                .max(2 * self.short_checks.mean),
            setup: SETUP_TIME * u32::from(is_new_connection),
        };
        let price = self.threshold.map_or_else(measured, Price::Fixed);
        self.shape(read).route.pays(price)
    }

    /// Decides for a read that [pays](Self::pays). `key` computes the hash of its arguments.
    pub(crate) fn decide(
        &mut self,
        read: &Read,
        key: impl FnOnce() -> u64,
        now: Duration,
    ) -> Decision {
        let expected = self.expected.clone().filter(|_| now >= self.paused_until);
        let shape = self.shape(read);
        let Some(expected) = expected.filter(|_| now >= shape.paused_until) else {
            return Decision::Relay(Outcome::Unavailable);
        };
        if shape.is_matched {
            return (shape.route.skips(key(), now))
                .map_or(Decision::LookUp(expected), Decision::Relay);
        }
        if !shape.may_offer(now) {
            return Decision::Relay(Outcome::Unmatched);
        }
        let is_first = shape.offered_at.replace(now).is_none();
        Decision::Offer { is_first }
    }

    /// Takes the end of a lookup that gcache has answered, or that the proxy has given up.
    pub(crate) fn record_lookup(
        &mut self,
        read: &Read,
        key: u64,
        outcome: Outcome,
        skip: Option<Skip>,
        now: Duration,
    ) {
        if outcome == Outcome::Hit {
            self.pause = Duration::ZERO;
        }
        let shape = self.shape(read);
        shape.route.record(key, outcome, skip, now);
    }

    pub(crate) fn record_hit_time(&mut self, read: &Read, time: Duration) {
        self.hits.add(time);
        self.shape(read).route.record_hit_time(time);
    }

    pub(crate) fn record_round_trip(&mut self, elapsed: Duration) {
        if !elapsed.is_zero() {
            self.round_trip = Some(self.round_trip.map_or(elapsed, |it| it.min(elapsed)));
        }
    }

    /// Counts a statement that has taken the database `elapsed`, with the round trip. That is zero if it is unknown.
    pub(crate) fn count(&mut self, read: Option<&Read>, outcome: Outcome, elapsed: Duration) {
        self.record_round_trip(elapsed);
        let time = elapsed.saturating_sub(self.round_trip.unwrap_or_default());
        *self.totals.entry(outcome).or_default() += 1;
        let outcomes = match read {
            Some(read) => &mut self.shape(read).outcomes,
            None => &mut self.others,
        };
        *outcomes.entry(outcome).or_default() += Tally {
            count: 1,
            micros: time.as_micros() as u64,
        };
    }

    pub(crate) fn count_bypass(&mut self, causes: &[Cause]) {
        for cause in causes {
            if let Some(count) = self.causes.get_mut(cause) {
                *count += 1;
            } else if self.causes.len() < MAX_CAUSES {
                self.causes.insert(cause.clone(), 1);
            }
        }
    }

    /// Removes the usage since the last call.
    pub(crate) fn take_usage(&mut self) -> Usage {
        let shapes = self
            .shapes
            .values_mut()
            .filter(|it| !it.outcomes.is_empty());
        let shapes = shapes.map(|it| (it.sql.clone(), std::mem::take(&mut it.outcomes)));
        let others = Some(std::mem::take(&mut self.others)).filter(|it| !it.is_empty());
        Usage {
            statements: shapes
                .chain(others.map(|it| (OTHER.to_owned(), it)))
                .collect(),
            causes: std::mem::take(&mut self.causes),
        }
    }
}

/// The statements of one interval.
pub(crate) struct Usage {
    statements: Vec<(String, Outcomes)>,
    pub(crate) causes: BTreeMap<Cause, u64>,
}

impl Usage {
    /// The arguments of as many `GCACHE.REPORT` commands as it needs.
    pub(crate) fn reports(&self) -> Vec<String> {
        let entry = |sql: &str, outcomes: &Outcomes| {
            let tallies = outcomes
                .iter()
                .map(|(outcome, it)| (outcome.name(), json!([it.count, it.micros])));
            json!({"sql": sql, "outcomes": tallies.collect::<Value>()}).to_string()
        };
        let statements = self.statements.iter().map(|(sql, outcomes)| {
            let whole = Some(entry(sql, outcomes)).filter(|it| it.len() < MAX_REPORT_BYTES);
            whole.unwrap_or_else(|| entry(OTHER, outcomes))
        });
        let causes = self.causes.iter().map(|((name, arguments), count)| {
            let cause = json!({"name": name, "arguments": arguments, "count": count});
            json!({"sql": OTHER, "outcomes": {}, "bypasses": [cause]}).to_string()
        });
        let mut reports: Vec<String> = Vec::new();
        for entry in statements.chain(causes) {
            match reports
                .last_mut()
                .filter(|it| it.len() + entry.len() < MAX_REPORT_BYTES)
            {
                Some(report) => report.extend([",", &entry]),
                None => reports.push(entry),
            }
        }
        reports
            .iter()
            .map(|entries| format!("[{entries}]"))
            .collect()
    }
}
