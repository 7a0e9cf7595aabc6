//! One load: which statements are sent for its keys, and what becomes of those that fail.
//!
//! Each row is handed on as it comes. A statement is sent for the keys that have no row yet, and again where that
//! may help: on another connection, by a new plan, for half of the keys, or with room for longer rows.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use tokio::time::{Instant, timeout};

use super::batch::{Asked, Landing};
use super::plan::Plan;
use super::send::{Answered, On};
use crate::cache::{LoadError, LoadErrorKind};
use crate::origin::postgres::error::{Failure, Scope};
use crate::origin::postgres::replica::Replica;
use crate::origin::postgres::{At, PlanOf, Shared};
use crate::origin::{Land, ValueLimit};
use crate::ownership::fences::Need;
use crate::topology::model::group::Group;

/// How many single keys may fail one after the other while no statement succeeds. Then the statement is taken to fail
/// for the others, too.
const FAILED_KEYS_MAX: usize = 8;

/// Keys of a load that go in one statement, by their numbers.
struct Batch {
    keys: Vec<usize>,
    /// How long the rows may be that it returns.
    max_row: u64,
}

/// Which servers a load may use, and how long it waits for the primary.
#[derive(Clone, Copy)]
pub(in crate::origin::postgres) struct Routing<'a> {
    /// In the order of the keys. If empty, all keys need the primary.
    pub(in crate::origin::postgres) needs: &'a [Need],
    /// If set, keys fail as soon as the primary is unreachable or has been silent for this long.
    pub(in crate::origin::postgres) max_silence: Option<Duration>,
}

/// What the statements of one load share.
struct Load<'a, 'keys, 'land> {
    shared: &'a Arc<Shared>,
    group: &'a Group,
    plan: &'a Arc<Plan>,
    slot: Arc<PlanOf>,
    landing: &'a Landing<'keys, 'land>,
    asked: Asked,
    /// The row length limit of the first statement on each server.
    max_row: u64,
    max_value: ValueLimit,
    /// The statement by itself is not to blame.
    is_right: bool,
}

/// What is left to do of a load on one server.
struct Work<'a> {
    asked: &'a Asked,
    batches: Vec<Batch>,
    max_value: ValueLimit,
    /// The statement by itself is not to blame.
    is_right: bool,
    /// Single keys that failed; none once a statement has succeeded.
    failed_keys: Option<usize>,
    /// Statements that were given up because of a key that was told of.
    told: usize,
}

impl Work<'_> {
    /// A statement has ended well: keys without a row have none, unless it is too long.
    fn answered(&mut self, answered: Answered, left: &[usize], landing: &Landing<'_, '_>) {
        self.failed_keys = None;
        let mut longer = Vec::new();
        for (key, bytes) in answered.too_long {
            if let Err(error) = self.max_value.check(bytes) {
                self.asked.land(landing, key, Err(error));
            } else {
                longer.push(key);
            }
        }
        let without = left.iter().filter(|key| !longer.contains(key));
        let without: Vec<usize> = without.copied().collect();
        for key in self.asked.left(landing, &without) {
            self.asked.land(landing, key, Ok(None));
        }
        let (_, longest) = answered.lengths.too_long;
        self.batches.push(Batch {
            keys: longer,
            max_row: longest.min(self.max_value.bytes),
        });
    }

    /// A statement has failed: its other keys are asked for again, in such parts that one bad key fails alone.
    ///
    /// # Errors
    /// That which concerns all keys.
    fn failed(
        &mut self,
        failure: Failure,
        mut left: Batch,
        landing: &Landing<'_, '_>,
    ) -> Result<(), LoadError> {
        let Failure { error, scope, .. } = failure;
        if scope == Scope::Server || (scope == Scope::Statement && !self.is_right) {
            return Err(error);
        }
        if scope == Scope::Told {
            // Each has cost a connection.
            self.told += 1;
            self.batches.push(left);
            return match self.told < FAILED_KEYS_MAX {
                true => Ok(()),
                false => Err(error),
            };
        }
        match (&left.keys[..], error.kind) {
            // What cannot be read is the key of no row.
            ([key], LoadErrorKind::BadKey) => {
                self.asked.land(landing, *key, Ok(None));
                self.failed_keys = None;
            }
            ([key], _) => {
                self.asked.land(landing, *key, Err(error.clone()));
                self.failed_keys = self.failed_keys.map(|failed| failed + 1);
                if self.failed_keys == Some(FAILED_KEYS_MAX) {
                    return Err(error);
                }
            }
            _ => {
                let second = Batch {
                    keys: left.keys.split_off(left.keys.len() / 2),
                    max_row: left.max_row,
                };
                self.batches.extend([second, left]);
            }
        }
        Ok(())
    }
}

impl Shared {
    /// Loads `keys`, each from a server that meets its need.
    pub(in crate::origin::postgres) async fn load(
        self: &Arc<Self>,
        group: &Group,
        (keys, needs): (&[Bytes], &[Need]),
        land: &mut Land<'_>,
    ) -> Result<(), LoadError> {
        let routing = Routing {
            needs,
            max_silence: None,
        };
        self.load_into(group, &Landing::new(keys, land), routing)
            .await
    }

    /// Loads by the plan that there is, and once more by a new one if the database refuses that and the
    /// table has changed since.
    pub(in crate::origin::postgres) async fn load_into(
        self: &Arc<Self>,
        group: &Group,
        landing: &Landing<'_, '_>,
        routing: Routing<'_>,
    ) -> Result<(), LoadError> {
        let make = || async {
            let make = pin!(self.make(&self.primary, group));
            self.unless_primary_down(routing.max_silence, make).await
        };
        let plan = self.plan(group, make).await?;
        let first = Load::new(self, group, &plan, landing).all(routing).await;
        match &first {
            Err(error) if error.kind == LoadErrorKind::BadStatement => {
                self.forget(group.id).await;
                let newer = self.plan(group, make).await?;
                let mut load = Load::new(self, group, &newer, landing);
                // The statement is right by itself: then it is a row on which it fails.
                load.is_right = newer == plan;
                load.all(Routing {
                    needs: &[],
                    ..routing
                })
                .await
            }
            _ => first,
        }
    }

    /// Loads the keys that have no row yet from `replica`, regardless of their fences.
    pub(in crate::origin::postgres) async fn load_unfenced(
        self: &Arc<Self>,
        group: &Group,
        landing: &Landing<'_, '_>,
        replica: Arc<Replica>,
    ) -> Result<(), LoadError> {
        let plan = self
            .plan(group, || self.make(&replica.server, group))
            .await?;
        let load = Load::new(self, group, &plan, landing);
        let keys = load.asked.all();
        self.count_asked(At::Unfenced, keys.len());
        load.run(&keys, &On::Unfenced(replica)).await
    }
}

impl<'a, 'keys, 'land> Load<'a, 'keys, 'land> {
    fn new(
        shared: &'a Arc<Shared>,
        group: &'a Group,
        plan: &'a Arc<Plan>,
        landing: &'a Landing<'keys, 'land>,
    ) -> Self {
        let max_value = ValueLimit::of(&group.spec, shared.transport_bytes);
        let slot = shared.plan_of(group.id);
        // An oversize row is loaded again and again. Only its own second statement reserves memory for it.
        let max_cached = group.spec.max_cached_bytes().min(max_value.bytes);
        Self {
            shared,
            group,
            plan,
            landing,
            asked: Asked::of(&plan.key_types, landing),
            max_row: slot.share.expected().min(max_cached),
            max_value,
            is_right: false,
            slot,
        }
    }

    /// Asks until every key has its row, or its server has failed.
    async fn all(&self, routing: Routing<'_>) -> Result<(), LoadError> {
        // Concurrently and each to its end, so that a server delays and fails only its own keys.
        let parts = self.spread(routing.needs).into_iter();
        let parts = parts.map(|(keys, on)| self.part(keys, on, routing.max_silence));
        // A rejected statement comes first: it is retried with a new plan.
        let errors = join_all(parts).await.into_iter().filter_map(Result::err);
        let error = errors.min_by_key(|error| error.kind != LoadErrorKind::BadStatement);
        error.map_or(Ok(()), Err)
    }

    /// Assigns each key to a replica that meets its need, or else to the primary.
    fn spread(&self, needs: &[Need]) -> Vec<(Vec<usize>, On)> {
        let (shared, mut rest) = (self.shared, self.asked.all());
        if needs.is_empty() || self.slot.is_for_primary.load(Ordering::Relaxed) {
            shared.count_asked(At::Primary, rest.len());
            return vec![(rest, On::Primary)];
        }
        let need = |key: &usize| self.asked.need(*key, needs);
        let needs_of = |keys: &[usize]| keys.iter().map(need).collect::<Vec<Need>>();
        let mut parts = Vec::new();
        while let Some(replica) = shared.replicas.choose(&needs_of(&rest)) {
            if parts.is_empty() && !self.may_use_replicas() {
                shared.count_asked(At::Fallback, rest.len());
                return vec![(rest, On::Primary)];
            }
            let replayed = replica.replayed();
            let is_met = |key: &mut usize| need(key).is_met(replayed);
            let met: Vec<usize> = rest.extract_if(.., is_met).collect();
            if met.is_empty() {
                break;
            }
            shared.count_asked(At::Replica, met.len());
            let on = On::Replica(replica, needs_of(&met).into());
            parts.push((met, on));
        }
        shared.count_asked(At::Fenced, rest.len());
        shared.replicas.wait_for(rest.iter().map(need));
        parts.push((rest, On::Primary));
        parts
    }

    fn may_use_replicas(&self) -> bool {
        let is_admitted = self.slot.replica_pause.lock().admit(Instant::now());
        is_admitted || self.shared.primary.is_away()
    }

    /// Loads the keys that were assigned to one server.
    ///
    /// The primary takes over from a replica that fails. If the replica is merely slow, both are asked and the first
    /// response counts: the query may be just as slow on the primary, so cancelling it could fail the load.
    async fn part(
        &self,
        keys: Vec<usize>,
        on: On,
        max_silence: Option<Duration>,
    ) -> Result<(), LoadError> {
        if matches!(on, On::Primary) {
            return self.on_primary(&keys, max_silence).await;
        }
        // Boxed to keep the future of every load small.
        let mut on_replica = Box::pin(self.run(&keys, &on));
        let mut on_primary = Box::pin(async {
            let left = self.asked.left(self.landing, &keys);
            self.shared.count_asked(At::Fallback, left.len());
            self.on_primary(&left, max_silence).await
        });
        let on_replica = match timeout(self.shared.timeout / 2, &mut on_replica).await {
            Ok(result) => result,
            Err(_) => tokio::select! {
                result = &mut on_replica => result,
                result = &mut on_primary => {
                    let Err(error) = result else {
                        self.slot.replica_pause.lock().start(Instant::now());
                        return Ok(());
                    };
                    return on_replica.await.map_err(|_| error);
                }
            },
        };
        if on_replica.is_err() {
            return on_primary.await;
        }
        self.slot.replica_pause.lock().end();
        Ok(())
    }

    async fn on_primary(
        &self,
        keys: &[usize],
        max_silence: Option<Duration>,
    ) -> Result<(), LoadError> {
        if keys.is_empty() {
            return Ok(());
        }
        let run = pin!(self.run(keys, &On::Primary));
        self.shared.unless_primary_down(max_silence, run).await
    }

    /// Asks one server until each of `keys` has its row.
    ///
    /// If one row makes the primary's query fail, the batch is bisected so that the other keys are served. This takes
    /// at most twice as many statements as keys. A replica's first failure is final, unless it stands in for the primary.
    async fn run(&self, keys: &[usize], on: &On) -> Result<(), LoadError> {
        let mut work = Work {
            asked: &self.asked,
            batches: vec![Batch {
                keys: keys.to_vec(),
                max_row: self.max_row,
            }],
            max_value: self.max_value,
            is_right: self.is_right,
            failed_keys: Some(0),
            told: 0,
        };
        while let Some(Batch { keys, max_row }) = work.batches.pop() {
            if keys.is_empty() {
                continue;
            }
            let (rows, what) = ((&self.asked, self.landing), (&keys[..], max_row, on));
            let answered = self.shared.ask(self.group, self.plan, rows, what).await;
            let keys = self.asked.left(self.landing, &keys);
            let left = Batch { keys, max_row };
            match (answered, on) {
                (Ok(answered), _) => {
                    self.slot.share.learn(answered.lengths);
                    work.answered(answered, &left.keys, self.landing);
                }
                (Err(failure), On::Primary | On::Unfenced(_)) => {
                    work.failed(failure, left, self.landing)?
                }
                (Err(failure), On::Replica(replica, _)) => {
                    self.replica_failed(replica, &failure);
                    return Err(failure.error);
                }
            }
        }
        Ok(())
    }

    /// Keeps later loads from running into the same failure.
    fn replica_failed(&self, replica: &Replica, failure: &Failure) {
        tracing::debug!(error = %failure.error, "read replica query failed, retrying on the primary");
        match failure.scope {
            Scope::Server if failure.is_lost => replica.failed(),
            Scope::Server if failure.error.kind == LoadErrorKind::Timeout => {
                self.slot.replica_pause.lock().start(Instant::now());
            }
            Scope::Statement => self.slot.is_for_primary.store(true, Ordering::Relaxed),
            Scope::Server | Scope::Row | Scope::Told => {}
        }
    }
}
