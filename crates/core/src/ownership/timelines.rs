//! Decides whether a PostgreSQL server is the current primary or a former one. Pure.
//!
//! A node uses the maximum of its own observations and the cluster's, so it follows a promotion without a quorum. An
//! accepted restore discards both.

use crate::topology::model::databases::{Databases, History};
use gcache_types::ids::ClusterId;

/// A reason to stop using the existing connections to the primary.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// The primary in use is on a lower timeline than another observed server.
    Superseded(FormerPrimary),
    /// This node has reached a server with another system identifier.
    Replaced {
        /// The previous system identifier.
        before: i64,
        /// The new system identifier.
        after: i64,
    },
    /// Another node has reached a server with this new system identifier.
    ReplacedElsewhere(i64),
    /// An operator has accepted a restore.
    RestoreAccepted,
}

/// Why a server is not the current primary.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FormerPrimary {
    /// The timeline that the server is on.
    pub timeline: u32,
    /// The highest timeline known for the same database.
    pub highest: u32,
    /// The server on the highest timeline, if this node has observed it.
    pub seen_on: Option<String>,
}

/// Tracks the timelines that one node has observed or received from the cluster.
#[derive(Debug, Default)]
pub struct Tracker {
    /// The node's own observations, merged with the cluster's.
    known: Databases,
    cluster: Option<ClusterId>,
    /// The system identifier that the cluster added last.
    newest: Option<i64>,
    /// The system identifier of the server that loads use.
    serving: Option<i64>,
    /// The primary in use, until it is superseded.
    primary: Option<History>,
    /// The server that most recently raised a highest timeline.
    seen_on: Option<(History, String)>,
}

impl Tracker {
    /// The highest timeline of `system_id`; 0 if none is known.
    pub fn highest(&self, system_id: i64) -> u32 {
        self.known.highest(system_id)
    }

    /// Whether the system identifier of the database in use is known.
    pub fn is_identified(&self) -> bool {
        self.serving.is_some()
    }

    /// Records the timeline of a writable server in `origin.url`.
    pub fn observe_primary(&mut self, history: History, server: &str) -> Option<Change> {
        if !self.known.covers(history) {
            self.known.record(history);
            self.seen_on = Some((history, server.to_owned()));
        }
        self.check_primary()
    }

    /// Records the timeline of a standby, or of any server that is only in `origin.replicas`. Such a server may remain
    /// on an abandoned timeline, which must not undo the accepted restore.
    pub fn observe_replica(&mut self, history: History, server: &str) -> Option<Change> {
        let known = self.known.get(history.system_id);
        if known.is_some_and(|known| history.timeline <= known.abandoned) {
            return None;
        }
        self.observe_primary(history, server)
    }

    /// Starts using an observed primary.
    ///
    /// # Errors
    /// A higher timeline is known.
    pub fn use_primary(&mut self, history: History) -> Result<Option<Change>, FormerPrimary> {
        if let Some(former) = self.former(history) {
            // Record the system identifier, so that its higher timeline is reported to the cluster even if no server is
            // usable.
            self.serving.get_or_insert(history.system_id);
            return Err(former);
        }
        let change = self.use_database(history.system_id);
        self.primary = Some(history);
        Ok(change)
    }

    /// Records that loads use a server with this system identifier, which may be a standby.
    pub fn use_database(&mut self, after: i64) -> Option<Change> {
        let before = self.serving.replace(after);
        let before = before.filter(|before| *before != after)?;
        self.primary = None;
        Some(Change::Replaced { before, after })
    }

    /// Merges the replicated state of `cluster`.
    pub fn learn(&mut self, cluster: ClusterId, replicated: &Databases) -> Option<Change> {
        let is_same_cluster = self.cluster.replace(cluster) == Some(cluster);
        // Nodes that share a process share a tracker, and one of them may lag.
        if is_same_cluster && replicated.restores < self.known.restores {
            return None;
        }
        let newest = replicated.known.last().map(|known| known.system_id);
        let previous = std::mem::replace(&mut self.newest, newest);
        if replicated.restores != self.known.restores {
            self.known = replicated.clone();
            self.primary = None;
            self.seen_on = None;
            return self.serving.map(|_| Change::RestoreAccepted);
        }
        for database in &replicated.known {
            let local = self.known.record(History {
                system_id: database.system_id,
                timeline: database.timeline,
            });
            local.abandoned = database.abandoned;
        }
        let is_new =
            |id: &i64| previous != newest && self.serving.is_some_and(|local| local != *id);
        let elsewhere = newest.filter(is_new).map(Change::ReplacedElsewhere);
        self.check_primary().or(elsewhere)
    }

    /// Returns the timeline of the database in use if `replicated` does not have it yet.
    pub fn unreported(&self, replicated: &Databases) -> Option<History> {
        let system_id = self.serving?;
        let history = History {
            system_id,
            timeline: self.highest(system_id),
        };
        let is_current = replicated.restores == self.known.restores;
        (is_current && !replicated.covers(history)).then_some(history)
    }

    fn former(&self, history: History) -> Option<FormerPrimary> {
        let highest = History {
            timeline: self.highest(history.system_id),
            ..history
        };
        let seen_on = self
            .seen_on
            .as_ref()
            .filter(|(observed, _)| *observed == highest);
        (history.timeline < highest.timeline).then(|| FormerPrimary {
            timeline: history.timeline,
            highest: highest.timeline,
            seen_on: seen_on.map(|(_, server)| server.clone()),
        })
    }

    fn check_primary(&mut self) -> Option<Change> {
        let former = self.former(self.primary?)?;
        self.primary = None;
        Some(Change::Superseded(former))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLUSTER: ClusterId = ClusterId(1);

    fn at(system_id: i64, timeline: u32) -> History {
        History {
            system_id,
            timeline,
        }
    }

    fn replicated(histories: &[History]) -> Databases {
        let mut databases = Databases::default();
        for history in histories {
            databases.record(*history);
        }
        databases
    }

    fn using(history: History) -> Tracker {
        let mut tracker = Tracker::default();
        assert_eq!(tracker.observe_primary(history, "a"), None);
        assert_eq!(tracker.use_primary(history), Ok(None));
        tracker
    }

    #[test]
    fn a_promotion_is_followed_without_the_cluster_and_reported() {
        let mut tracker = using(at(7, 1));
        let former = FormerPrimary {
            timeline: 1,
            highest: 2,
            seen_on: Some("b".into()),
        };
        let change = tracker.observe_primary(at(7, 2), "b");
        assert_eq!(change, Some(Change::Superseded(former.clone())));
        let behind = replicated(&[at(7, 1)]);
        assert_eq!(tracker.learn(CLUSTER, &behind), None);
        assert_eq!(tracker.use_primary(at(7, 1)), Err(former));
        assert_eq!(tracker.use_primary(at(7, 2)), Ok(None));
        assert_eq!(tracker.unreported(&behind), Some(at(7, 2)));
        assert_eq!(tracker.unreported(&replicated(&[at(7, 2)])), None);
    }

    #[test]
    fn the_timeline_of_the_cluster_supersedes_the_primary_in_use() {
        let mut tracker = using(at(7, 1));
        let change = tracker.learn(CLUSTER, &replicated(&[at(7, 2)]));
        assert!(matches!(change, Some(Change::Superseded(_))));
        assert!(tracker.use_primary(at(7, 1)).is_err());
    }

    #[test]
    fn only_a_replica_of_the_same_database_is_evidence() {
        let mut tracker = using(at(7, 1));
        assert_eq!(tracker.observe_replica(at(8, 5), "other"), None);
        assert_eq!(tracker.unreported(&replicated(&[at(7, 1)])), None);
        assert!(tracker.observe_replica(at(7, 2), "replica").is_some());
    }

    #[test]
    fn an_accepted_restore_outranks_replicas_on_the_abandoned_timeline() {
        let mut tracker = using(at(7, 2));
        let before = replicated(&[at(7, 2)]);
        let mut after = before.clone();
        after.accept_restore();
        tracker.learn(CLUSTER, &before);
        let change = tracker.learn(CLUSTER, &after);
        assert_eq!(change, Some(Change::RestoreAccepted));
        assert_eq!(tracker.learn(CLUSTER, &before), None, "a lagging state");
        assert_eq!(tracker.observe_replica(at(7, 2), "replica"), None);
        tracker.observe_primary(at(7, 1), "a");
        assert_eq!(tracker.use_primary(at(7, 1)), Ok(None));
        assert_eq!(tracker.unreported(&before), None);
        assert_eq!(tracker.unreported(&after), Some(at(7, 1)));
        // The next promotion can reuse the abandoned number.
        assert!(tracker.observe_primary(at(7, 2), "b").is_some());
    }

    #[test]
    fn a_new_identifier_is_served_on_any_timeline() {
        let mut tracker = using(at(7, 3));
        tracker.observe_primary(at(8, 1), "b");
        let (before, after) = (7, 8);
        let change = tracker.use_primary(at(8, 1));
        assert_eq!(change, Ok(Some(Change::Replaced { before, after })));
        assert_eq!(tracker.unreported(&replicated(&[at(7, 3)])), Some(at(8, 1)));
    }

    #[test]
    fn an_identifier_that_another_node_found_causes_one_reconnect() {
        let mut tracker = using(at(7, 1));
        let both = replicated(&[at(7, 1), at(8, 1)]);
        let change = tracker.learn(CLUSTER, &both);
        assert_eq!(change, Some(Change::ReplacedElsewhere(8)));
        assert_eq!(tracker.use_primary(at(7, 1)), Ok(None));
        assert_eq!(tracker.learn(CLUSTER, &both), None);
    }
}
