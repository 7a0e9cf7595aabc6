//! Passes the frontends' offers and reads to the reader's task of each group that learns.

use std::collections::HashMap;

use parking_lot::Mutex;
use tokio::sync::watch;

use gcache_core::topology::view::View;
use gcache_rpc::changes::wire::{
    GetRefusalsResponse, LearnRequest, QueuedStatement, RefusedStatement,
};
use gcache_sql::learning::learner::{Candidate, Learner};
use gcache_sql::learning::{MAX_SQL_BYTES, name_of};
use gcache_sql::matching::shape::literals::is_private;
use gcache_types::ids::{GroupId, Millis};

/// Keeps a response within gRPC's limit of 4 MiB.
const MAX_LISTED_SQL_BYTES: usize = 3 << 20;

/// The learners of this node's term as the reader. They outlast a restart of their groups.
#[derive(Default)]
pub(super) struct Learners(Mutex<HashMap<GroupId, watch::Sender<Learner>>>);

impl Learners {
    /// `None` unless the group learns. Forgets the groups that no longer do.
    pub(super) fn of(&self, view: &View, id: GroupId) -> Option<watch::Sender<Learner>> {
        let learns = |id| {
            view.cache_group(id)
                .is_some_and(|it| it.definition.learning().is_some())
        };
        let mut learners = self.0.lock();
        learners.retain(|id, _| learns(*id));
        let definition = view.following(id).filter(|_| learns(id))?.definition;
        let learner = learners.entry(id).or_default();
        learner.send_modify(|it| it.define(definition.0));
        Some(learner.clone())
    }

    /// Ends the term. Reads are then reported elsewhere, so the statements here would look idle.
    pub(super) fn clear(&self) {
        self.0.lock().clear();
    }

    /// Applies a frontend's request. Takes time linear in its size.
    pub(super) fn report(&self, view: &View, request: LearnRequest, now: Millis) {
        let id = GroupId(request.group);
        let learning = view.cache_group(id).and_then(|it| it.definition.learning());
        let Some((learner, learning)) = self.of(view, id).zip(learning) else {
            return;
        };
        learner.send_modify(|it| {
            request
                .read
                .iter()
                .for_each(|name| it.record_read(name, now.0))
        });
        for offer in request.offers {
            // The frontend has checked both, but a private literal must never reach the Raft log.
            let texts = offer
                .variants
                .into_iter()
                .filter(|sql| sql.len() <= MAX_SQL_BYTES && !is_private(sql));
            let variants: Vec<_> = texts
                .filter_map(|sql| Some((name_of(&sql)?, sql)))
                .collect();
            let is_excluded = variants
                .iter()
                .any(|(name, _)| learning.excluded.contains(name));
            if !variants.is_empty() && !is_excluded {
                learner.send_modify(|it| it.offer(Candidate(variants), now.0));
            }
        }
    }

    pub(super) fn refusals(&self, view: &View, id: GroupId, now: Millis) -> GetRefusalsResponse {
        let Some(learner) = self.of(view, id) else {
            return GetRefusalsResponse::default();
        };
        let learner = learner.borrow();
        let refusals = learner
            .refusals(now.0)
            .filter(|(_, sql, _)| !is_private(sql))
            .map(|(name, sql, violation)| RefusedStatement {
                name: name.clone(),
                sql: sql.clone(),
                reason: violation.reason.clone(),
                missing_tables: violation.missing_tables.clone(),
            });
        let statements: Vec<_> = refusals.collect();
        // A refused statement is queued for each retry.
        let queued = learner
            .queued()
            .filter(|it| statements.iter().all(|refused| refused.name != it.name()));
        let mut bytes: usize = statements.iter().map(|it| it.sql.len()).sum();
        let queued = queued.map(|Candidate(variants)| {
            let (name, sql) = variants[0].clone();
            bytes += sql.len();
            let sql = (bytes <= MAX_LISTED_SQL_BYTES).then_some(sql);
            QueuedStatement { name, sql }
        });
        let queued = queued.collect();
        GetRefusalsResponse { statements, queued }
    }
}
