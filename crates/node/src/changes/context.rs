//! The state that the reader and the spare share across terms, and their assignment in a view.

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;

use super::hub::Hub;
use super::metrics::ReaderMetrics;
use crate::member::Proposer;
use crate::state::change_tracker::ChangeTracker;
use gcache_core::changes::Snapshot;
use gcache_core::topology::model::changes::Assignee;
use gcache_core::topology::view::View;
use gcache_postgres::changes::ChangeSource;
use gcache_raft::log::Ident;
use gcache_runtime::clock::Clock;

/// Identifies gcache's slots in `pg_replication_slots`.
const SLOT_PREFIX: &str = "gcache";

pub(super) type RegisterMetrics = Box<dyn FnOnce() -> ReaderMetrics + Send>;

/// State that persists across terms.
pub(super) struct Context {
    pub(super) proposer: Proposer,
    pub(super) views: watch::Receiver<Arc<View>>,
    /// The change source, or the reason why this node's origin cannot be followed.
    pub(super) source: Result<ChangeSource, String>,
    pub(super) tracker: ChangeTracker,
    pub(super) hub: Hub,
    pub(super) clock: Clock,
    pub(super) metrics: LazyLock<ReaderMetrics, RegisterMetrics>,
    pub(super) publication: String,
    /// `None` for the server's `max_wal_size`.
    pub(super) max_retained_bytes: Option<u64>,
    pub(super) max_pending_bytes: usize,
    pub(super) leave_timeout: Duration,
    /// The snapshot of the reader's latest probe, until the check for unwritable tables takes it.
    pub(super) probed_snapshot: Mutex<Option<Snapshot>>,
}

/// One role in one term.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Assignment {
    pub(super) ident: Ident,
    pub(super) term: u64,
    pub(super) is_reader: bool,
}

impl Context {
    /// The newest view.
    pub(super) fn view(&self) -> Arc<View> {
        self.views.borrow().clone()
    }

    pub(super) fn views(&self) -> watch::Receiver<Arc<View>> {
        self.views.clone()
    }

    /// Waits for a view that satisfies `condition`, which may be the current one. Cancel-safe.
    pub(super) async fn until_view(&self, condition: impl Fn(&View) -> bool) -> Arc<View> {
        let mut views = self.views();
        let result = views.wait_for(|view| condition(view)).await;
        let result = result.map(|view| Arc::clone(&view));
        result.expect("the proposer keeps the sender of the views alive")
    }

    /// Shows the limit on retained WAL that is in effect.
    pub(super) fn publish_max_retained(&self, bytes: u64) {
        self.metrics.max_retained_bytes.set(bytes as f64);
        self.hub
            .update_status(|status| status.max_retained_bytes = bytes);
    }

    pub(super) fn is_reader(&self, view: &View) -> bool {
        self.assignment(view).is_some_and(|it| it.is_reader)
    }

    pub(super) fn assignment(&self, view: &View) -> Option<Assignment> {
        let (ident, changes) = (self.proposer.ident()?, view.changes());
        let assignee = Some(Assignee {
            node: ident.node,
            incarnation: ident.incarnation,
        });
        (changes.reader == assignee || changes.spare == assignee).then_some(Assignment {
            ident,
            term: changes.term,
            is_reader: changes.reader == assignee,
        })
    }
}

impl Assignment {
    /// Generates a unique slot name, so that a spare never copies a same-named slot of another stream.
    pub(super) fn new_slot_name(&self) -> String {
        let cluster: String = self.ident.cluster.to_string().chars().take(8).collect();
        let (term, nonce) = (self.term, fastrand::u64(..));
        format!("{SLOT_PREFIX}_{cluster}_{term}_{nonce:016x}")
    }
}
