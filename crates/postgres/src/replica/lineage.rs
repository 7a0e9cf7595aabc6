//! Decides from samples of WAL positions whether a replica has the primary's data. Pure.

use std::time::Duration;

use gcache_core::ownership::replica_fences::Position;

const AURORA: &str = "Aurora replicas are not supported because their WAL position does not show what they \
    have replayed: leave origin.replicas empty";

const DIVERGED: &str = "the replica has diverged: it has WAL that the primary lacks, as after a restore of the \
    primary; rebuild the replica";

const UNCONFIRMED: &str = "the primary has lost WAL, and the replica has not been checked since";

/// Identifies one run of a server, and the database that the connection uses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Identity {
    pub(super) system_id: i64,
    pub(super) database: String,
    /// The start time of the postmaster.
    pub(super) started: String,
    pub(super) is_aurora: bool,
}

/// A sample of the primary.
#[derive(Clone, Debug)]
pub(super) struct PrimaryWal {
    pub(super) identity: Identity,
    /// The insert position, used for fences because an asynchronous commit is visible before it is flushed.
    pub(super) inserted: Position,
    /// The flush LSN, used for lag because only flushed WAL is sent to replicas.
    pub(super) flushed: u64,
    /// When the response arrived, on the clock that all samples share.
    pub(super) finished_at: Duration,
}

/// A sample of a replica.
#[derive(Clone, Debug)]
pub(super) struct ReplicaWal {
    pub(super) identity: Identity,
    pub(super) replayed: Position,
    /// 0 if the replica has not streamed since it started.
    pub(super) received: u64,
    /// When the query was sent.
    pub(super) started_at: Duration,
}

impl PrimaryWal {
    /// Whether this sample extends the WAL of an `earlier` one. A restart may hide a restore.
    pub(super) fn continues(&self, earlier: &Self) -> bool {
        self.identity == earlier.identity
            && self.inserted.timeline == earlier.inserted.timeline
            && self.inserted.lsn >= earlier.inserted.lsn
    }

    /// Whether the primary has lost WAL that an `earlier` sample showed as flushed.
    pub(super) fn has_lost_wal(&self, earlier: &Self) -> bool {
        self.identity.system_id == earlier.identity.system_id
            && self.inserted.timeline == earlier.inserted.timeline
            && self.inserted.lsn < earlier.flushed
    }

    pub(super) fn flush_position(&self) -> Position {
        Position {
            lsn: self.flushed,
            ..self.inserted
        }
    }
}

/// One replica's divergence state, derived from successive samples.
#[derive(Debug, Default)]
pub(super) struct Lineage {
    /// The end of the replica's WAL when it was ahead of the primary.
    diverged_at: Option<Position>,
    /// When a restore was first suspected and the primary's position then, until a later sample of the replica arrives.
    suspected: Option<(Duration, Position)>,
}

impl Lineage {
    /// Compares a sample of the replica with a *later* sample of the primary. `previous` is the primary's preceding
    /// sample.
    ///
    /// A replica that was ahead stays diverged when the primary's WAL overtakes it. It recovers when it replays beyond
    /// the point of divergence, which PostgreSQL does only if the WAL records are contiguous, or when its WAL has
    /// become shorter and has caught up with the primary's, as after a rebuild. Shorter WAL alone is not enough,
    /// because a restart replays from the last restartpoint.
    ///
    /// The replica may have received more WAL from the old primary since its last sample, so only a sample taken after
    /// the restore was noticed shows where its WAL ends.
    pub(super) fn compare(
        &mut self,
        replica: &ReplicaWal,
        primary: &PrimaryWal,
        previous: Option<&PrimaryWal>,
    ) {
        if replica.identity.system_id != primary.identity.system_id {
            *self = Self::default();
            return;
        }
        let end = Position {
            lsn: replica.replayed.lsn.max(replica.received),
            ..replica.replayed
        };
        let mut is_ahead = end > primary.inserted;
        let has_lost_wal = previous.is_some_and(|previous| primary.has_lost_wal(previous));
        if has_lost_wal || (is_ahead && self.diverged_at.is_none()) {
            self.suspected = Some((primary.finished_at, primary.inserted));
        } else if let Some((since, restored_to)) = self.suspected
            && replica.started_at > since
        {
            self.suspected = None;
            is_ahead |= end > restored_to && Some(end) >= self.diverged_at;
        }
        if is_ahead {
            self.diverged_at = self.diverged_at.max(Some(end));
        } else if let (Some(diverged_at), None) = (self.diverged_at, self.suspected) {
            let has_caught_up = end >= previous.unwrap_or(primary).flush_position();
            if replica.replayed > diverged_at || (end < diverged_at && has_caught_up) {
                self.diverged_at = None;
            }
        }
    }

    /// Whether the replica belongs to the primary's database and has not diverged, regardless of its timeline and lag.
    pub(super) fn is_consistent(&self, replica: &ReplicaWal, primary: &PrimaryWal) -> bool {
        let (actual, expected) = (&replica.identity, &primary.identity);
        !actual.is_aurora
            && actual.system_id == expected.system_id
            && actual.database == expected.database
            && self.diverged_at.is_none()
            && self.suspected.is_none()
    }

    /// Why the replica must not be read, apart from lag. `highest` is the highest known timeline of its database.
    pub(super) fn exclusion_reason(
        &self,
        replica: &ReplicaWal,
        primary: Option<&PrimaryWal>,
        highest: u32,
    ) -> Option<String> {
        let (actual, timeline) = (&replica.identity, replica.replayed.timeline);
        if actual.is_aurora {
            return Some(AURORA.to_owned());
        }
        let Some(primary) = primary else {
            return Some("the primary (origin.url) has not been reached yet".to_owned());
        };
        let expected = primary.inserted.timeline;
        if actual.system_id != primary.identity.system_id {
            Some("the replica and origin.url are in different database clusters".to_owned())
        } else if actual.database != primary.identity.database {
            Some(format!(
                "the replica URL names database {:?}, but origin.url names {:?}",
                actual.database, primary.identity.database
            ))
        } else if timeline > expected {
            Some(format!(
                "timeline mismatch: the replica is on timeline {timeline}, but the primary was last seen on \
                 timeline {expected}"
            ))
        } else if timeline < expected.max(highest) {
            Some("timeline mismatch: the replica has not followed a promotion".to_owned())
        } else if self.diverged_at.is_some() {
            Some(DIVERGED.to_owned())
        } else {
            self.suspected.map(|_| UNCONFIRMED.to_owned())
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    /// A clock that advances with every call, so that samples are ordered as they are created.
    fn tick() -> Duration {
        thread_local!(static NOW: Cell<Duration> = const { Cell::new(Duration::ZERO) });
        NOW.replace(NOW.get() + Duration::from_millis(1))
    }

    fn identity() -> Identity {
        Identity {
            system_id: 7,
            database: "app".into(),
            started: "1".into(),
            is_aurora: false,
        }
    }

    fn primary(timeline: u32, lsn: u64) -> PrimaryWal {
        PrimaryWal {
            identity: identity(),
            inserted: Position { timeline, lsn },
            flushed: lsn,
            finished_at: tick(),
        }
    }

    fn replica(timeline: u32, lsn: u64) -> ReplicaWal {
        ReplicaWal {
            identity: identity(),
            replayed: Position { timeline, lsn },
            received: 0,
            started_at: tick(),
        }
    }

    fn is_usable(lineage: &mut Lineage, replica: &ReplicaWal, primary_lsn: u64) -> bool {
        let primary = primary(1, primary_lsn);
        lineage.compare(replica, &primary, None);
        lineage
            .exclusion_reason(replica, Some(&primary), 1)
            .is_none()
    }

    #[test]
    fn a_replica_that_was_ahead_stays_excluded_until_it_streams_again() {
        let lineage = &mut Lineage::default();
        assert!(is_usable(lineage, &replica(1, 700), 700));
        assert!(!is_usable(lineage, &replica(1, 700), 300));
        assert!(
            !is_usable(lineage, &replica(1, 700), 700),
            "level by chance"
        );
        assert!(!is_usable(lineage, &replica(1, 700), 900), "overtaken");
        assert!(!is_usable(lineage, &replica(1, 600), 900), "restarting");
        assert!(is_usable(lineage, &replica(1, 800), 900));
    }

    #[test]
    fn wal_received_after_the_last_sample_is_not_taken_for_recovery() {
        let lineage = &mut Lineage::default();
        let (old, in_flight) = (replica(1, 700), replica(1, 710));
        assert!(!is_usable(lineage, &old, 300));
        assert!(!is_usable(lineage, &in_flight, 900));
        // The old primary's shutdown checkpoint.
        assert!(!is_usable(lineage, &replica(1, 820), 900));
        assert!(!is_usable(lineage, &replica(1, 820), 900));
        assert!(is_usable(lineage, &replica(1, 900), 900));
    }

    #[test]
    fn a_replica_that_lagged_is_checked_again_when_the_primary_loses_wal() {
        for (end, has_primarys_data) in [(300, true), (700, false)] {
            let lineage = &mut Lineage::default();
            let (lagging, before, restored) = (replica(1, 200), primary(1, 700), primary(1, 300));
            lineage.compare(&lagging, &restored, Some(&before));
            assert!(
                lineage
                    .exclusion_reason(&lagging, Some(&restored), 1)
                    .is_some()
            );
            assert_eq!(is_usable(lineage, &replica(1, end), 900), has_primarys_data);
        }
    }

    #[test]
    fn a_foreign_or_diverged_replica_is_unsound_but_one_on_another_timeline_is_not() {
        let (mut lineage, primary) = (Lineage::default(), primary(2, 300));
        assert!(lineage.is_consistent(&replica(1, 200), &primary));
        let (mut other_cluster, mut other_database) = (replica(2, 300), replica(2, 300));
        other_cluster.identity.system_id += 1;
        other_database.identity.database.push('2');
        assert!(!lineage.is_consistent(&other_cluster, &primary));
        assert!(!lineage.is_consistent(&other_database, &primary));
        let ahead = replica(2, 700);
        lineage.compare(&ahead, &primary, None);
        assert!(!lineage.is_consistent(&ahead, &primary));
    }

    #[test]
    fn a_rebuilt_replica_is_used_before_the_primary_regains_its_length() {
        for timeline in [1, 2] {
            let lineage = &mut Lineage::default();
            assert!(!is_usable(lineage, &replica(timeline, 700), 300));
            assert!(is_usable(lineage, &replica(1, 400), 400));
        }
    }

    #[test]
    fn received_wal_counts_before_it_is_replayed() {
        let lineage = &mut Lineage::default();
        let delayed = |lsn| ReplicaWal {
            received: 700,
            ..replica(1, lsn)
        };
        assert!(!is_usable(lineage, &delayed(200), 300));
        assert!(!is_usable(lineage, &delayed(700), 900));
    }

    #[test]
    fn another_database_or_a_superseded_timeline_is_excluded() {
        let (lineage, primary) = (Lineage::default(), primary(1, 100));
        let mut staging = replica(1, 100);
        staging.identity.database = "staging".into();
        let reason = lineage
            .exclusion_reason(&staging, Some(&primary), 1)
            .unwrap();
        assert!(reason.contains("\"staging\""), "{reason}");
        let reason = lineage.exclusion_reason(&replica(1, 100), Some(&primary), 2);
        assert!(reason.unwrap().contains("has not followed a promotion"));
    }

    #[test]
    fn a_restart_or_shorter_wal_is_a_discontinuity() {
        let earlier = primary(1, 700);
        assert!(primary(1, 700).continues(&earlier));
        assert!(!primary(1, 300).continues(&earlier) && primary(1, 300).has_lost_wal(&earlier));
        let mut restarted = primary(1, 900);
        restarted.identity.started = "2".into();
        assert!(!restarted.continues(&earlier) && !restarted.has_lost_wal(&earlier));
    }
}
