//! Admits connections by their database identity. The rules are in [`gcache_core::ownership::identity`].

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, timeout_at};

use super::{Inner, Timelines};
use gcache_core::ownership::identity::{IdentityTracker, adoption};
use gcache_core::topology::commands::ReportIdentity;
use gcache_core::topology::model::identity::{DatabaseIdentity, Finding};
use gcache_core::topology::model::member::MemberRecord;
use gcache_core::topology::state::State;
use gcache_types::ids::NodeId;

/// How long logins wait for the adoption of an identity that is new to this process.
const ADOPTION_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a starting process expects its first lease.
const FIRST_LEASE_TIMEOUT: Duration = Duration::from_secs(5);

/// Allows for a small correction of the server's clock, which its uptime is based on.
const UPTIME_MARGIN: Duration = Duration::from_millis(250);

/// What a session reports about its database.
#[derive(Clone, Debug)]
pub struct ObservedIdentity {
    pub identity: DatabaseIdentity,
    /// The identity's schemas, quoted for `SET search_path`.
    pub search_path: Arc<str>,
    pub uptime: Duration,
    /// When the query was sent.
    pub sent_at: Instant,
}

#[derive(Debug)]
pub(super) struct IdentityWatch {
    tracker: IdentityTracker,
    /// That of the last admitted login.
    search_path: Option<Arc<str>>,
    /// The identities that other members have reported.
    peer_identities: Vec<DatabaseIdentity>,
    is_recheck_requested: bool,
    /// When the outcome of a login was last recorded, and when it last changed.
    observed_at: Instant,
    changed_at: Instant,
    /// The adopted server was running at this time.
    responded_at: Option<Instant>,
    /// From this time on, the process has no lease.
    isolated_from: Instant,
    /// Connections to replicas that were accepted before this time must not be used.
    replicas_valid_since: Instant,
}

impl IdentityWatch {
    pub(super) fn new() -> Self {
        let now = Instant::now();
        Self {
            tracker: IdentityTracker::default(),
            search_path: None,
            peer_identities: Vec::new(),
            is_recheck_requested: false,
            observed_at: now,
            changed_at: now,
            responded_at: None,
            isolated_from: now + FIRST_LEASE_TIMEOUT,
            replicas_valid_since: now,
        }
    }

    fn is_isolated(&self) -> bool {
        Instant::now() >= self.isolated_from
    }

    fn overlaps(&self, observed: &ObservedIdentity) -> bool {
        (self.responded_at).is_some_and(|at| observed.uptime > at.elapsed() + UPTIME_MARGIN)
    }
}

impl Timelines {
    /// Applies `change`, which returns whether the connections to the primary must be closed.
    fn update_identity(
        &self,
        inner: &mut Inner,
        change: impl FnOnce(&mut IdentityTracker) -> bool,
    ) {
        let watch = &mut inner.identity;
        let before = watch.tracker.reference().cloned();
        let is_invalidated = change(&mut watch.tracker);
        let after = watch.tracker.reference();
        if after.is_some_and(|after| !before.is_some_and(|before| before.has_same_tables(after))) {
            watch.replicas_valid_since = Instant::now();
        }
        if is_invalidated {
            inner.valid_since = Instant::now();
            self.discard_positions();
            self.0.maintenance.notify_one();
        }
    }

    pub(super) fn learn_identity(&self, inner: &mut Inner, state: &State) {
        let (cluster, round) = (state.cluster(), inner.identity.tracker.round());
        self.update_identity(inner, |tracker| tracker.learn(cluster, state.identity()));
        let watch = &mut inner.identity;
        if watch.tracker.round() != round {
            watch.responded_at = None;
        }
    }

    /// Accepts a new connection to a server of `origin.url`. If its identity is new, waits briefly for its adoption.
    /// Cancel-safe.
    ///
    /// # Errors
    /// A message for the operator if the cluster uses another database.
    pub async fn admit(&self, observed: &ObservedIdentity) -> Result<(), String> {
        let mut updates = self.subscribe();
        let deadline = {
            let watch = &mut self.0.inner.lock().identity;
            let overlaps = watch.overlaps(observed);
            watch.observed_at = Instant::now();
            if watch.tracker.observe(&observed.identity, overlaps) {
                watch.changed_at = watch.observed_at;
            }
            watch.changed_at + ADOPTION_TIMEOUT
        };
        self.0.observed.send_replace(());
        loop {
            updates.mark_unchanged();
            let Err(difference) = self.try_admit(observed) else {
                return Ok(());
            };
            if timeout_at(deadline, updates.changed()).await.is_err() {
                return Err(format!(
                    "this node does not use the cluster's database: its origin.url leads to {difference}; correct \
                     that, or move the cluster there with gcache cluster accept-database"
                ));
            }
        }
    }

    fn try_admit(&self, observed: &ObservedIdentity) -> Result<(), String> {
        let mut inner = self.0.inner.lock();
        let (watch, identity) = (&inner.identity, &observed.identity);
        let basis = watch.tracker.permit(identity, watch.is_isolated())?;
        self.update_identity(&mut inner, |tracker| tracker.begin_use(identity, basis));
        inner.identity.search_path = Some(Arc::clone(&observed.search_path));
        record_response(&mut inner.identity, observed.sent_at);
        Ok(())
    }

    /// The schemas that loads must search, quoted for `SET search_path`.
    pub fn search_path(&self) -> Option<Arc<str>> {
        self.0.inner.lock().identity.search_path.clone()
    }

    /// Records that a login that began at `started_at` found no identity, unless another one has since.
    pub(crate) fn login_failed(&self, started_at: Instant) {
        let watch = &mut self.0.inner.lock().identity;
        if watch.observed_at < started_at {
            watch.tracker.observe_failure();
            self.0.observed.send_replace(());
        }
    }

    /// Records that a direct connection to the primary, accepted at `accepted_at`, has responded to a request from
    /// `sent_at`.
    pub fn record_response(&self, accepted_at: Instant, sent_at: Instant) {
        let mut inner = self.0.inner.lock();
        if accepted_at >= inner.valid_since {
            record_response(&mut inner.identity, sent_at);
        }
    }

    /// Checks what an open connection through a pooler reports now. If that has changed, invalidates all connections.
    pub(crate) fn confirm_pooled(&self, observed: &ObservedIdentity) -> bool {
        let mut inner = self.0.inner.lock();
        let (watch, found) = (&mut inner.identity, &observed.identity);
        let Some(in_use) = watch.tracker.in_use().filter(|it| !it.is_same(found)) else {
            record_response(watch, observed.sent_at);
            return true;
        };
        let is_copy = watch.overlaps(observed) && !found.is_promotion_of(in_use);
        // Each transaction sets the search path, so other schemas were not read.
        let has_other_rows = is_copy || !found.has_same_database(in_use);
        self.update_identity(&mut inner, |tracker| {
            // Loads have used it since the last check.
            if has_other_rows {
                tracker.record_foreign_loads();
            }
            true
        });
        self.0.observed.send_replace(());
        false
    }

    /// Checks the schemas of a new connection to a replica. The replica monitor compares the rest.
    ///
    /// # Errors
    /// A message for the operator.
    pub(crate) fn admit_replica(&self, found: &DatabaseIdentity) -> Result<(), String> {
        let watch = &mut self.0.inner.lock().identity;
        let primary = watch.tracker.reference();
        let Some(primary) = primary.filter(|it| it.oid == found.oid && it.schemas != found.schemas)
        else {
            return Ok(());
        };
        let message = format!(
            "the replica searches the schemas {:?}, but the primary {:?}; give both the same search_path",
            found.schemas, primary.schemas
        );
        // The role may have changed since the last login to the primary.
        watch.is_recheck_requested = true;
        Err(message)
    }

    /// Connections to replicas that were accepted before this time must not be used.
    pub(crate) fn replicas_valid_since(&self) -> Instant {
        self.0.inner.lock().identity.replicas_valid_since
    }

    /// The identity of the connections that loads use.
    pub(crate) fn identity_in_use(&self) -> Option<DatabaseIdentity> {
        self.0.inner.lock().identity.tracker.in_use().cloned()
    }

    /// Whether `origin.url` leads to a database that this process must not use.
    pub fn is_on_other_database(&self) -> bool {
        let watch = &self.0.inner.lock().identity;
        watch.tracker.is_refused(watch.is_isolated())
    }

    /// Whether a new login should establish where `origin.url` leads now. Clears a request for that.
    pub(crate) fn take_recheck(&self) -> bool {
        let watch = &mut self.0.inner.lock().identity;
        std::mem::take(&mut watch.is_recheck_requested)
            || watch.tracker.is_contested(&watch.peer_identities)
    }

    /// Records that the process has just received the cluster's state, and is about to get a lease.
    pub fn expect_lease(&self) {
        self.0.inner.lock().identity.isolated_from = Instant::now() + FIRST_LEASE_TIMEOUT;
    }

    /// Records a lease that lasts at most `term`. Must be called before the lease takes effect.
    pub fn record_lease(&self, term: Duration) {
        let mut inner = self.0.inner.lock();
        inner.identity.isolated_from = Instant::now() + term;
        self.update_identity(&mut inner, IdentityTracker::begin_lease);
    }

    /// Records the other members' findings. Returns the pending report of `me`, if any, with the number for
    /// [`confirm_reset`](Self::confirm_reset).
    pub fn identity_report(
        &self,
        state: &State,
        me: &MemberRecord,
    ) -> Option<(ReportIdentity, Option<u64>)> {
        let (replicated, peer_identities) = (state.identity(), peer_identities(state, me.id));
        let watch = &mut self.0.inner.lock().identity;
        if watch.tracker.round() != replicated.round {
            return None;
        }
        if peer_identities != watch.peer_identities && watch.tracker.is_contested(&peer_identities)
        {
            self.0.maintenance.notify_one();
        }
        let (finding, reset) = (
            watch.tracker.finding(&peer_identities),
            watch.tracker.pending_reset(),
        );
        watch.peer_identities = peer_identities;
        let is_known = finding.as_ref() == replicated.finding(me.id, me.incarnation);
        let report = ReportIdentity {
            reporter: me.id,
            incarnation: me.incarnation,
            round: replicated.round,
            finding,
            resets_groups: reset.is_some(),
        };
        (!is_known || reset.is_some()).then_some((report, reset))
    }

    /// Records that the report with this number was committed.
    pub fn confirm_reset(&self, number: u64) {
        self.0.inner.lock().identity.tracker.confirm_reset(number);
    }
}

fn record_response(watch: &mut IdentityWatch, sent_at: Instant) {
    if watch.tracker.is_using_adopted() {
        watch.responded_at = watch.responded_at.max(Some(sent_at));
    }
}

fn peer_identities(state: &State, me: NodeId) -> Vec<DatabaseIdentity> {
    let peer_identities = adoption::votes(state).into_iter();
    let peer_identities = peer_identities.filter_map(|(node, finding)| match finding? {
        Finding::Other(identity, _) if node != me => Some(identity.clone()),
        Finding::Other(..) | Finding::Abstains => None,
    });
    peer_identities.collect()
}
