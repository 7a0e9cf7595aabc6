//! One load: which statements are sent for its keys, and what becomes of those that fail.
//!
//! Each row is handed on as it comes. A statement is sent for the keys that have no row yet, and again where that
//! may help: on another connection, by a new plan, for half of the keys, or with room for longer rows.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;

use super::error::{Failure, Scope};
use super::landing::{Asked, Landing};
use super::plan::Plan;
use super::send::{Answered, On};
use super::{At, Shared};
use crate::cache::{LoadError, LoadErrorKind};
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
    on: On,
}

/// What is left to do of a load.
struct Work {
    asked: Asked,
    batches: Vec<Batch>,
    max_value: ValueLimit,
    /// The statement by itself is not to blame.
    is_right: bool,
    /// Single keys that failed; none once a statement has succeeded.
    failed_keys: Option<usize>,
    /// Statements that were given up because of a key that was told of.
    told: usize,
}

impl Work {
    /// A statement has ended well: keys without a row have none, unless it is too long.
    fn answered(&mut self, answered: Answered, left: Batch, landing: &mut Landing<'_, '_>) {
        self.failed_keys = None;
        let mut longer = Vec::new();
        for (key, bytes) in answered.too_long {
            if let Err(error) = self.max_value.check(bytes) {
                self.asked.land(landing, key, Err(error));
            } else {
                longer.push(key);
            }
        }
        let without = left.keys.iter().filter(|key| !longer.contains(key));
        let without: Vec<usize> = without.copied().collect();
        for key in self.asked.left(landing, &without) {
            self.asked.land(landing, key, Ok(None));
        }
        let (_, longest) = answered.lengths.too_long;
        self.batches.push(Batch {
            keys: longer,
            max_row: longest.min(self.max_value.bytes),
            on: left.on,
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
        landing: &mut Landing<'_, '_>,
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
                    on: left.on.clone(),
                };
                self.batches.extend([second, left]);
            }
        }
        Ok(())
    }
}

impl Shared {
    /// Loads by the plan that there is, and once more by a new one if the database refuses that and the
    /// table has changed since.
    pub(super) async fn load(
        self: &Arc<Self>,
        group: &Group,
        (keys, needs): (&[Bytes], &[Need]),
        land: &mut Land<'_>,
    ) -> Result<(), LoadError> {
        let mut landing = Landing::new(keys, land);
        let plan = self.plan(group).await?;
        let first = self.load_by(&plan, group, &mut landing, (needs, false));
        let first = first.await;
        match &first {
            Err(error) if error.kind == LoadErrorKind::BadStatement => {
                self.forget(group.id).await;
                let newer = self.plan(group).await?;
                // The statement is right by itself: then it is a row on which it fails.
                let is_right = newer == plan;
                self.load_by(&newer, group, &mut landing, (&[], is_right))
                    .await
            }
            _ => first,
        }
    }

    /// Asks until every key has its row.
    ///
    /// Where PostgreSQL fails on what one row holds, the keys are asked for in halves, so that the
    /// others are served: at most twice as many statements as keys. `is_right` says that the statement by itself is
    /// not to blame, whatever PostgreSQL says.
    async fn load_by(
        self: &Arc<Self>,
        plan: &Arc<Plan>,
        group: &Group,
        landing: &mut Landing<'_, '_>,
        (needs, is_right): (&[Need], bool),
    ) -> Result<(), LoadError> {
        let asked = Asked::of(&plan.key_types, landing);
        let max_value = ValueLimit::of(&group.spec, self.transport_bytes);
        let slot = self.plan_of(group.id);
        // An oversize row is loaded again and again. Only its own second statement reserves memory for it.
        let max_cached = group.spec.max_cached_bytes().min(max_value.bytes);
        let max_row = slot.share.expected().min(max_cached);
        let needs = match slot.is_for_primary.load(Ordering::Relaxed) {
            true => &[],
            false => needs,
        };
        let mut work = Work {
            batches: self.spread(&asked, needs, max_row),
            asked,
            max_value,
            is_right,
            failed_keys: Some(0),
            told: 0,
        };
        while let Some(Batch { keys, max_row, on }) = work.batches.pop() {
            if keys.is_empty() {
                continue;
            }
            let what = (&keys[..], max_row, &on);
            let answered = self.ask(group, plan, (&work.asked, &mut *landing), what);
            let answered = answered.await;
            let left = Batch {
                keys: work.asked.left(landing, &keys),
                max_row,
                on,
            };
            match answered {
                Ok(answered) => {
                    slot.share.learn(answered.lengths);
                    work.answered(answered, left, landing);
                }
                Err(failure) => match &left.on {
                    On::Replica(replica, _) => {
                        // Whatever it was: the primary says what is right.
                        tracing::debug!(error = %failure.error, "read replica query failed, retrying on the primary");
                        match failure.scope {
                            Scope::Server if failure.is_lost => replica.failed(),
                            Scope::Statement => slot.is_for_primary.store(true, Ordering::Relaxed),
                            Scope::Server | Scope::Row | Scope::Told => {}
                        }
                        self.count_asked(At::Fallback, left.keys.len());
                        let on = On::Primary;
                        work.batches.push(Batch { on, ..left });
                    }
                    On::Primary => work.failed(failure, left, landing)?,
                },
            }
        }
        Ok(())
    }

    /// Puts all keys that a replica may be asked for in a statement there, and the others in one at the primary.
    fn spread(&self, asked: &Asked, needs: &[Need], max_row: u64) -> Vec<Batch> {
        let all = asked.all();
        let need = |key: &usize| *needs.get(asked.place(*key)).unwrap_or(&Need::Primary);
        let each: Vec<Need> = all.iter().map(need).collect();
        let Some(replica) = self.replicas.choose(&each) else {
            let at = match needs.is_empty() {
                true => At::Primary,
                false => At::Fenced,
            };
            self.count_asked(at, all.len());
            self.replicas.wait_for(each.into_iter());
            return vec![Batch {
                keys: all,
                max_row,
                on: On::Primary,
            }];
        };
        let replayed = replica.replayed();
        let (there, here): (Vec<usize>, Vec<usize>) =
            all.into_iter().partition(|key| need(key).is_met(replayed));
        self.count_asked(At::Fenced, here.len());
        self.replicas.wait_for(here.iter().map(need));
        self.count_asked(At::Replica, there.len());
        let needs = there.iter().map(need).collect();
        let batch = |keys, on| Batch { keys, max_row, on };
        // The last goes first: what only the primary may answer is not to wait for a replica.
        vec![
            batch(there, On::Replica(replica, needs)),
            batch(here, On::Primary),
        ]
    }
}
