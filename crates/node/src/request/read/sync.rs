//! Answers the frontends' syncs, on the node that is the reader.

use std::time::Duration;

use tokio::time::Instant;

use super::ReadPath;
use gcache_core::changes::tags::{SyncPoint, digest_of};
use gcache_core::changes::{KeyScope, Lsn, Position};
use gcache_core::topology::model::follow::Consistency;
use gcache_core::topology::view::View;
use gcache_rpc::changes::sync::SyncQuery;
use gcache_types::entry_key::EntryKind;
use gcache_types::hash::PARTITIONS;
use gcache_types::ids::{GroupId, Partition, as_millis};

/// How long a client may use a sync. The group must stay current for that long, which bounds what it misses of DDL.
const VALIDITY: Duration = Duration::from_millis(250);

/// A sync needs all partitions, so this one is arbitrary.
const ANY: Partition = Partition(0);

impl ReadPath {
    /// Waits for a new barrier. `None` unless it comes within `changes.wait`, and this node is the reader of a group
    /// that is current and not strict. Cancel-safe.
    pub(crate) async fn sync(&self, cluster: &str, query: SyncQuery) -> Option<SyncPoint> {
        let (changes, group) = (&self.context().changes, query.group);
        self.check_syncable(&self.view(), cluster, group)?;
        if self.shared.lagging.declines(group) {
            return None;
        }
        let request = changes.request_barrier();
        let checkpoint = |view: &View| {
            (changes.coverage()).checkpoint(&KeyScope::of(view, group, ANY)?, request)
        };
        let deadline = Instant::now() + self.shared.settings.barrier_wait;
        if !(changes.wait_until(deadline, |_| checkpoint(&self.view()).is_some())).await {
            // Pending partitions must not make the node decline reads of its other keys.
            let view = self.view();
            let mut scopes =
                (0..PARTITIONS as u16).filter_map(|it| KeyScope::of(&view, group, Partition(it)));
            if Instant::now() >= deadline
                && !scopes.any(|it| changes.coverage().covers_request(&it, request))
            {
                self.record_lag(group, EntryKind::Version, ANY);
            }
            return None;
        }
        // The lease comes before the view: while it lasts, the view has every reset.
        let has_lease = (self.context().node_lease).is_valid(self.context().clock.now());
        let view = self.view();
        self.check_syncable(&view, cluster, group)
            .filter(|_| has_lease)?;
        let checkpoint = checkpoint(&view)?;
        let (cached, started) = (view.cache_group(group)?, view.following(group)?.started?);
        let admissions = cached.derivation.as_ref()?.admissions.as_ref()?;
        let admitted = digest_of(admissions.statement_ids());
        let statements = (admissions.statement_ids()).filter(|_| query.admitted != Some(admitted));
        let log = changes.tags();
        (log.term == checkpoint.term).then(|| SyncPoint {
            era: log.era(group, started.id, cached.generation.0),
            position: Position {
                timeline: log.timeline,
                lsn: Lsn(checkpoint.lsn),
            },
            epoch: view.epoch().0,
            admitted,
            statements: statements.collect(),
            changes: log.changes_after(group, query.since),
        })
    }

    /// `None` unless the group can be synced here.
    fn check_syncable(&self, view: &View, cluster: &str, group: GroupId) -> Option<()> {
        let (context, follow) = (self.context(), &view.following(group)?.follow);
        let (scope, until) = (
            KeyScope::of(view, group, ANY)?,
            context.clock.now().plus(as_millis(VALIDITY)),
        );
        let is_usable = view.cluster() == cluster
            && follow.consistency == Consistency::Bounded
            && context.changes.tags().term == view.changes().term
            && context.changes.coverage().is_group_current(&scope, until);
        is_usable.then_some(())
    }
}
