//! Property tests against a reference model without shards, locks, queues or budgets.

use std::collections::BTreeMap;

use proptest::prelude::*;

use super::*;
use crate::cache::flight::Token;
use crate::cache::request::STANDBY_MS;
use crate::cache::stats::GroupStats;

#[derive(Clone, Debug)]
enum Step {
    Lookup { key: u8, role: Role },
    Finish { index: usize, loaded: Reply },
    Abandon { index: usize },
    Leave { index: usize },
    Delete { key: u8 },
    Expire { key: u8 },
    Reset { group: u32 },
    NewTenure { inherits: bool },
    Advance { ms: u64 },
    Sweep { max: usize },
}

#[derive(Clone, Debug)]
enum Reply {
    Value(usize),
    Absent,
    Failed(LoadErrorKind),
}

fn step() -> impl Strategy<Value = Step> {
    let role =
        prop_oneof![6 => Just(Role::Owner), 2 => Just(Role::Standby), 1 => Just(Role::LastResort)];
    let reply = prop_oneof![
        6 => (4usize..300).prop_map(Reply::Value),
        1 => (300usize..8_000).prop_map(Reply::Value),
        1 => Just(Reply::Absent),
        2 => Just(Reply::Failed(UNAVAILABLE)),
        1 => Just(Reply::Failed(LoadErrorKind::Overloaded)),
    ];
    let index = 0usize..8;
    prop_oneof![
        30 => (0..KEYS, role).prop_map(|(key, role)| Step::Lookup { key, role }),
        24 => (index.clone(), reply).prop_map(|(index, loaded)| Step::Finish { index, loaded }),
        2 => index.clone().prop_map(|index| Step::Abandon { index }),
        4 => index.prop_map(|index| Step::Leave { index }),
        4 => (0..KEYS).prop_map(|key| Step::Delete { key }),
        3 => (0..KEYS).prop_map(|key| Step::Expire { key }),
        1 => (0u32..2).prop_map(|group| Step::Reset { group }),
        2 => any::<bool>().prop_map(|inherits| Step::NewTenure { inherits }),
        10 => prop_oneof![0u64..50, 100u64..700, 1_000u64..6_000].prop_map(|ms| Step::Advance { ms }),
        2 => (0usize..5).prop_map(|max| Step::Sweep { max }),
    ]
}

const KEYS: u8 = 10;
const SMALL_BUDGET: u64 = 6_000;

/// The model's entry for a key.
#[derive(Clone, Debug)]
struct ModelEntry {
    value: Vec<u8>,
    kind: Kind,
    standby: bool,
    tenure: Tenure,
    generation: Generation,
    fresh_until: u64,
    stale_ms: u64,
    on_error_ms: u64,
    retry_at: u64,
}

impl ModelEntry {
    fn phase(&self, now: u64) -> Phase {
        if now < self.fresh_until {
            Phase::Fresh
        } else if now < self.fresh_until + self.stale_ms {
            Phase::Stale
        } else if now < self.fresh_until + self.on_error_ms {
            Phase::StaleOnError
        } else {
            Phase::Dead
        }
    }
}

struct Load {
    number: u32,
    key: u8,
    role: Role,
    token: Token,
    started: Millis,
    is_open: bool,
    lead: LoadPermit,
}

struct Model {
    fixture: Fixture,
    /// The budget is large enough that nothing is evicted or rejected.
    is_exact: bool,
    generations: [Generation; 2],
    entries: BTreeMap<u8, ModelEntry>,
    loads: Vec<Load>,
    waits: Vec<(u32, Waiter)>,
    flights: u32,
    values: u32,
}

fn group_of(key: u8) -> GroupId {
    GroupId(u32::from(key % 2))
}

fn hash_of(key: u8) -> KeyHash {
    KeyHash::of(group_of(key), &[key])
}

impl Model {
    fn new(memory_bytes: u64, is_exact: bool) -> Self {
        let mut fixture = Fixture::limited(memory_bytes, 1_000, 1_000);
        fixture.rules.max_value_bytes = 7_000;
        Self {
            fixture,
            is_exact,
            generations: [Generation(1); 2],
            entries: BTreeMap::new(),
            loads: Vec::new(),
            waits: Vec::new(),
            flights: 0,
            values: 0,
        }
    }

    fn now(&self) -> u64 {
        self.fixture.now.0
    }

    fn stamps(&self, key: u8) -> Stamps {
        Stamps {
            generation: self.generations[usize::from(key % 2)],
            ..self.fixture.stamps
        }
    }

    /// Whether a fill's stamps are still valid.
    fn is_valid(&self, key: u8, tenure: Tenure, generation: Generation) -> bool {
        let stamps = self.stamps(key);
        generation == stamps.generation
            && (tenure == stamps.tenure || Some(tenure) == stamps.inherits)
    }

    fn servable(&self, key: u8, role: Role) -> Option<(&ModelEntry, Phase)> {
        let model_entry = self.entries.get(&key)?;
        let phase = model_entry.phase(self.now());
        let is_visible = self.is_valid(key, model_entry.tenure, model_entry.generation)
            && model_entry.standby == (role == Role::Standby)
            && role != Role::LastResort
            && phase != Phase::Dead;
        is_visible.then_some((model_entry, phase))
    }

    /// Returns the open flight that a caller may join. Closes an outdated flight.
    fn joinable_flight(&mut self, key: u8, role: Role) -> Option<u32> {
        let position = self
            .loads
            .iter()
            .position(|f| f.is_open && f.key == key && f.role == role)?;
        let token = self.loads[position].token;
        let age = self.fixture.now.since(self.loads[position].started);
        let is_in_time = role == Role::Owner || age <= STANDBY_MS;
        self.loads[position].is_open =
            is_in_time && self.is_valid(key, token.tenure, token.generation);
        self.loads[position]
            .is_open
            .then_some(self.loads[position].number)
    }

    fn lookup(&mut self, key: u8, role: Role) {
        let name = [key];
        let request = Request {
            group: group_of(key),
            key: &name,
            hash: hash_of(key),
            role,
            stamps: self.stamps(key),
            now: self.fixture.now,
        };
        let found = self.fixture.cache.get_or_join(&request);
        let served = match &found {
            LookupResult::Fresh(entry) | LookupResult::Stale { entry, .. } => Some(entry),
            LookupResult::Lead { fallback, .. }
            | LookupResult::Wait { fallback, .. }
            | LookupResult::Refused { fallback, .. } => fallback.as_ref(),
        };
        if served.is_none() && !self.is_exact {
            // If the model has a servable entry for this key, the real cache evicted it.
            if self.servable(key, role).is_some() {
                self.entries.remove(&key);
            }
        }
        let expected = self
            .servable(key, role)
            .map(|(model_entry, phase)| (model_entry.clone(), phase));
        assert_eq!(
            served.map(|entry| (
                entry.value().to_vec(),
                entry.kind(),
                entry.phase(self.fixture.now)
            )),
            expected.as_ref().map(|(model_entry, phase)| (
                model_entry.value.clone(),
                model_entry.kind,
                *phase
            )),
            "entry served for {key} as {role:?}"
        );
        let backoff = expected
            .as_ref()
            .is_some_and(|(model_entry, _)| self.now() < model_entry.retry_at);
        let phase = expected.map(|(_, phase)| phase);
        match (found, phase) {
            (LookupResult::Fresh(_), Some(Phase::Fresh)) => {}
            (LookupResult::Stale { refresh: None, .. }, Some(_)) if backoff => {}
            (LookupResult::Stale { refresh, .. }, Some(Phase::Stale)) if !backoff => {
                assert_eq!(
                    refresh.is_none(),
                    self.joinable_flight(key, role).is_some(),
                    "one refresher"
                );
                if let Some(lead) = refresh {
                    self.start(key, lead);
                }
            }
            (LookupResult::Lead { lead, wait, .. }, None | Some(Phase::StaleOnError))
                if !backoff =>
            {
                assert_eq!(
                    self.joinable_flight(key, role),
                    None,
                    "a second load of {key}"
                );
                let number = self.start(key, lead);
                self.waits.push((number, wait));
            }
            (LookupResult::Wait { wait, .. }, None | Some(Phase::StaleOnError)) if !backoff => {
                let number = self
                    .joinable_flight(key, role)
                    .expect("there is no flight to wait for");
                self.waits.push((number, wait));
            }
            (found, phase) => panic!("{found:?} in phase {phase:?}, in backoff: {backoff}"),
        }
    }

    fn start(&mut self, key: u8, lead: LoadPermit) -> u32 {
        self.flights += 1;
        let (role, token, started) = (lead.role(), lead.token(), lead.started());
        self.loads.push(Load {
            number: self.flights,
            key,
            role,
            token,
            started,
            is_open: true,
            lead,
        });
        self.flights
    }

    fn finish(&mut self, index: usize, reply: &Reply) {
        if self.loads.is_empty() {
            return;
        }
        let load = self.loads.swap_remove(index % self.loads.len());
        self.values += 1;
        let mut bytes = self.values.to_le_bytes().to_vec();
        let (kind, loaded) = match reply {
            Reply::Value(size) => {
                bytes.resize(*size, 0);
                (Kind::Value, Loaded::Value(&bytes))
            }
            Reply::Absent => {
                bytes.clear();
                (Kind::Negative, Loaded::Absent)
            }
            Reply::Failed(error) => {
                bytes = b"it failed".to_vec();
                (Kind::Error(*error), failed(*error))
            }
        };
        let fill = Fill {
            stamps: self.stamps(load.key),
            load_started: load.started,
            ..self.fixture.fill()
        };
        let value = bytes.clone();
        let outcome = load.lead.finish(loaded, &fill);
        assert_eq!(
            (outcome.entry.kind(), outcome.entry.value()),
            (kind, &value[..])
        );
        self.deliver(load.number, &outcome);
        if !self.is_exact && outcome.stored {
            // Any entry that the model would have kept instead was evicted.
            self.entries.remove(&load.key);
        }
        let flight = (load.key, load.role, load.token, load.started);
        let stored = load.is_open && self.apply_result(flight, kind, value);
        if self.is_exact {
            assert_eq!(outcome.stored, stored, "stored {kind:?} of {}", load.key);
        } else {
            assert!(stored || !outcome.stored, "stored {kind:?} of {}", load.key);
            if stored && !outcome.stored {
                self.entries.remove(&load.key);
            }
        }
    }

    /// Applies a completed flight to the model. Returns whether its result is stored.
    fn apply_result(
        &mut self,
        flight: (u8, Role, Token, Millis),
        kind: Kind,
        value: Vec<u8>,
    ) -> bool {
        let (key, role, token, started) = flight;
        let rules = self.fixture.rules;
        let now = self.now();
        if role == Role::LastResort || !self.is_valid(key, token.tenure, token.generation) {
            return false;
        }
        let is_newer =
            |old: &ModelEntry| old.tenure > token.tenure || old.generation > token.generation;
        let is_failure = matches!(kind, Kind::Error(_));
        let is_preserved = |old: &ModelEntry| role != Role::Standby || old.standby || is_failure;
        let old = self.entries.get(&key);
        if old
            .is_some_and(|old| is_newer(old) && is_preserved(old) && old.phase(now) != Phase::Dead)
        {
            return false;
        }
        if let Kind::Error(error) = kind {
            // A standby's failed load also preserves an owner's value, which this member may inherit.
            let servable = |role| self.servable(key, role);
            let old = servable(role).or_else(|| servable(Role::Owner));
            let has_fallback = old.is_some_and(|(k, _)| k.kind == Kind::Value);
            if has_fallback && error.is_remembered() {
                let model_entry = self.entries.get_mut(&key).expect("it is servable");
                model_entry.retry_at = now + u64::from(rules.error_ttl_ms);
            }
            if has_fallback {
                return false;
            }
        }
        let ttl_ms = match kind {
            Kind::Value => u64::from(rules.ttl_ms),
            Kind::Negative => u64::from(rules.negative_ttl_ms),
            Kind::Error(error) => u64::from(rules.error_ttl_ms) * u64::from(error.is_remembered()),
        };
        let is_standby = role == Role::Standby;
        let remaining = (started.0 + STANDBY_MS).saturating_sub(now);
        let ttl_ms = if is_standby {
            ttl_ms.min(remaining)
        } else {
            ttl_ms
        };
        let has_windows = kind == Kind::Value && !is_standby;
        let is_too_large = kind == Kind::Value && value.len() as u64 > rules.max_value_bytes;
        if ttl_ms == 0 || is_too_large {
            if !matches!(kind, Kind::Error(_)) {
                self.entries.remove(&key);
            }
            return false;
        }
        self.entries.insert(
            key,
            ModelEntry {
                value,
                kind,
                standby: is_standby,
                tenure: token.tenure,
                generation: token.generation,
                fresh_until: now + ttl_ms,
                stale_ms: u64::from(has_windows) * u64::from(rules.stale_ms),
                on_error_ms: u64::from(has_windows) * u64::from(rules.stale_if_error_ms),
                retry_at: 0,
            },
        );
        true
    }

    /// Checks that the flight's waiters receive its outcome, and keeps the other waiters.
    fn deliver(&mut self, number: u32, outcome: &LoadOutcome) {
        let (done, waiting) = std::mem::take(&mut self.waits)
            .into_iter()
            .partition(|(flight, _)| *flight == number);
        self.waits = waiting;
        let done: Vec<(u32, Waiter)> = done;
        for (_, wait) in done {
            let received = outcome_now(wait).expect("the flight is complete");
            assert!(received.entry.is_same(&outcome.entry) && received.stored == outcome.stored);
        }
    }

    fn abandon(&mut self, index: usize) {
        if self.loads.is_empty() {
            return;
        }
        let Load { number, lead, .. } = self.loads.swap_remove(index % self.loads.len());
        drop(lead);
        while let Some(position) = self.waits.iter().position(|(flight, _)| *flight == number) {
            let outcome =
                outcome_now(self.waits.swap_remove(position).1).expect("it was abandoned");
            assert_eq!(outcome.entry.kind(), Kind::Error(LoadErrorKind::Internal));
        }
    }

    fn close(&mut self, pred: impl Fn(&Load) -> bool) {
        self.loads
            .iter_mut()
            .filter(|load| pred(load))
            .for_each(|load| load.is_open = false);
    }

    fn expire(&mut self, key: u8) {
        let now = self.now();
        self.close(|load| load.key == key);
        self.fixture
            .cache
            .expire(group_of(key), &[key], hash_of(key), self.fixture.now);
        if let Some(model_entry) = self.entries.get_mut(&key) {
            model_entry.fresh_until = model_entry.fresh_until.min(now);
        }
    }

    fn reset(&mut self, group: u32) {
        self.generations[group as usize].0 += 1;
        let generation = self.generations[group as usize];
        self.fixture
            .cache
            .reset(&[(GroupId(group), generation)].into());
        self.close(|load| group_of(load.key) == GroupId(group));
        self.entries
            .retain(|&key, _| group_of(key) != GroupId(group));
        let remaining = self
            .fixture
            .cache
            .stats()
            .groups
            .get(&GroupId(group))
            .map_or(0, |g| g.bytes);
        assert_eq!(remaining, 0, "a reset group has bytes");
    }

    fn new_tenure(&mut self, inherits: bool) {
        let old = self.fixture.stamps.tenure;
        self.fixture.stamps.tenure.0 += 1;
        self.fixture.stamps.inherits = inherits.then_some(old);
        if !inherits {
            self.fixture.cache.close_partitions(|_| true);
            self.close(|_| true);
        }
    }

    fn step(&mut self, step: &Step) {
        match *step {
            Step::Lookup { key, role } => self.lookup(key, role),
            Step::Finish { index, ref loaded } => self.finish(index, loaded),
            Step::Abandon { index } => self.abandon(index),
            Step::Leave { index } if !self.waits.is_empty() => {
                drop(self.waits.swap_remove(index % self.waits.len()));
            }
            Step::Leave { .. } => {}
            Step::Delete { key } => {
                self.fixture
                    .cache
                    .delete(group_of(key), &[key], hash_of(key));
                self.close(|load| load.key == key);
                self.entries.remove(&key);
            }
            Step::Expire { key } => self.expire(key),
            Step::Reset { group } => self.reset(group),
            Step::NewTenure { inherits } => self.new_tenure(inherits),
            Step::Advance { ms } => self.fixture.advance(ms),
            Step::Sweep { max } => {
                let (cache, mut round) = (&self.fixture.cache, SweepCursor::default());
                let dropped = (0..max).map(|_| cache.sweep_some(&mut round, self.fixture.now));
                assert!(dropped.sum::<usize>() <= usize::from(KEYS));
            }
        }
        self.check();
    }

    fn check(&self) {
        self.fixture.cache.check();
        let stats = self.fixture.cache.stats();
        let sum = |field: fn(&GroupStats) -> u64| stats.groups.values().map(field).sum::<u64>();
        assert_eq!(stats.bytes, sum(|group| group.bytes));
        let open = self.loads.iter().filter(|load| load.is_open).count();
        let load = (self.waits.len() as u64, open as u64);
        assert_eq!((stats.waiters, stats.flights), load);
        assert!(stats.entries <= u64::from(KEYS), "one entry per key");
    }

    fn run(mut self, steps: &[Step]) {
        steps.iter().for_each(|step| self.step(step));
        self.loads.clear();
        self.waits.clear();
        self.fixture.assert_settled();
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, ..ProptestConfig::default() })]

    #[test]
    fn without_eviction_the_cache_matches_the_model(
        steps in prop::collection::vec(step(), 1..150),
    ) {
        Model::new(1 << 20, true).run(&steps);
    }

    #[test]
    fn with_eviction_the_cache_never_serves_a_value_that_the_model_forbids(
        steps in prop::collection::vec(step(), 1..150),
    ) {
        Model::new(SMALL_BUDGET, false).run(&steps);
    }
}
