//! Reader takeover: decides whether each group continues from a slot copy or restarts. Pure.

use std::time::Duration;

use super::{Lsn, Position};
use crate::topology::model::changes::{Following, Started};
use crate::topology::model::follow::{OnBehind, ResetReason};

/// Shorter than the timeouts after which the server and the reader close a silent stream.
const STUCK_AFTER: Duration = Duration::from_secs(20);

/// The provenance of a copied replication slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SlotCopy {
    /// The term in which the first slot of the chain of copies was created.
    pub stream: u64,
    /// The term of the reader whose slot was copied.
    pub copied_term: u64,
}

/// The database state that the reader observes for a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Observed {
    /// PostgreSQL's system identifier.
    pub system_id: i64,
    /// The primary's timeline.
    pub timeline: u32,
    /// The group's fingerprint.
    pub fingerprint: u64,
    /// The primary's insert position.
    pub lsn: Lsn,
}

/// The decision on how to restart a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Restart {
    /// The cause.
    pub reason: ResetReason,
    /// Whether its entries are retained, to be served as `behind`.
    pub keep_entries: bool,
}

/// Whether the copy holds every change of the group that is not yet invalidated, so that no reset is needed.
///
/// A reader from a term before `started.term` does not track the group's current `Started` record. That reader may
/// still be running, and confirm LSNs past the group's changes.
#[must_use]
pub fn continues(started: &Started, copy: SlotCopy, observed: &Observed) -> bool {
    started.stream == copy.stream
        && started.term <= copy.copied_term
        && reset_reason(started, observed).is_none()
}

/// Whether a reader may stream from the slot copy, given each group's `Started` record.
///
/// The slot may have advanced past changes of a group started on the same stream in a later term. Further copies would
/// carry the new reader's term, so the next reader would resume the group and miss those changes.
#[must_use]
pub fn is_usable(copy: SlotCopy, mut starts: impl Iterator<Item = Started>) -> bool {
    starts.all(|started| started.stream != copy.stream || started.term <= copy.copied_term)
}

/// Decides how to restart a group that cannot resume. `highest` holds the positions that the nodes reported before
/// `observed` was read.
///
/// Entries are retained only after a stream gap with unchanged database, timeline and schema. Otherwise they may hold
/// rows that were never committed, or have an outdated schema.
#[must_use]
pub fn restart(
    following: &Following,
    observed: &Observed,
    mut highest: impl Iterator<Item = Position>,
) -> Restart {
    let is_lost =
        |position: Position| position.timeline == observed.timeline && position.lsn > observed.lsn;
    let reset = match &following.started {
        Some(started) => reset_reason(started, observed)
            .or_else(|| highest.any(is_lost).then_some(ResetReason::NewDatabase)),
        None => Some(ResetReason::NewDefinition),
    };
    Restart {
        reason: reset.unwrap_or(ResetReason::NewSlot),
        keep_entries: reset.is_none() && following.follow.on_behind == OnBehind::Serve,
    }
}

/// Whether a slot retains too much WAL, so that its holder must drop it.
#[must_use]
pub fn exceeds_retention(retained_bytes: u64, max_retained_bytes: u64) -> bool {
    retained_bytes > max_retained_bytes
}

/// Whether a stream from a slot copy that began at `start`, and has failed, is stuck at one point of the WAL. The next
/// copy would fail there too. `lag` is how long the stream has been behind the primary.
pub fn is_stuck(start: Lsn, received: Lsn, lag: Duration) -> bool {
    received <= start && lag >= STUCK_AFTER
}

fn reset_reason(started: &Started, observed: &Observed) -> Option<ResetReason> {
    if started.system_id != observed.system_id {
        Some(ResetReason::NewDatabase)
    } else if started.timeline != observed.timeline {
        Some(ResetReason::NewTimeline)
    } else if started.lsn > observed.lsn.0 {
        Some(ResetReason::NewDatabase)
    } else if started.fingerprint != observed.fingerprint {
        Some(ResetReason::SchemaChange)
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topology::model::follow::Follow;
    use gcache_types::ids::{Epoch, Generation};

    const STARTED: Started = Started {
        id: 1,
        stream: 2,
        term: 3,
        fingerprint: 77,
        system_id: 9,
        timeline: 1,
        lsn: 100,
    };
    const UNCHANGED: Observed = Observed {
        system_id: 9,
        timeline: 1,
        fingerprint: 77,
        lsn: Lsn(200),
    };

    fn following() -> Following {
        Following {
            follow: Follow::default(),
            definition: Epoch(1),
            started: Some(STARTED),
            retained_from: Generation(1),
        }
    }

    #[test]
    fn a_copy_continues_a_group_of_its_stream_that_its_source_followed() {
        for (stream, copied_term, expected) in
            [(2, 3, true), (2, 4, true), (2, 2, false), (1, 3, false)]
        {
            let copy = SlotCopy {
                stream,
                copied_term,
            };
            assert_eq!(continues(&STARTED, copy, &UNCHANGED), expected, "{copy:?}");
        }
    }

    #[test]
    fn a_copy_from_before_a_start_on_its_stream_is_unusable() {
        for (stream, copied_term, expected) in [(2, 3, true), (2, 2, false), (1, 2, true)] {
            let copy = SlotCopy {
                stream,
                copied_term,
            };
            assert_eq!(is_usable(copy, [STARTED].into_iter()), expected, "{copy:?}");
        }
    }

    #[test]
    fn a_copy_is_stuck_only_if_it_made_no_progress_for_long() {
        for (received, lag, expected) in [(7, 30, true), (8, 30, false), (7, 1, false)] {
            let lag = Duration::from_secs(lag);
            assert_eq!(is_stuck(Lsn(7), Lsn(received), lag), expected);
        }
    }

    #[test]
    fn any_change_of_the_database_resets_the_group() {
        let copy = SlotCopy {
            stream: 2,
            copied_term: 3,
        };
        for (system_id, timeline, fingerprint, lsn, reason) in [
            (8, 1, 77, 200, ResetReason::NewDatabase),
            (9, 2, 77, 200, ResetReason::NewTimeline),
            (9, 1, 78, 200, ResetReason::SchemaChange),
            (9, 1, 77, 99, ResetReason::NewDatabase),
        ] {
            let observed = Observed {
                system_id,
                timeline,
                fingerprint,
                lsn: Lsn(lsn),
            };
            assert!(!continues(&STARTED, copy, &observed));
            let restart = restart(&following(), &observed, std::iter::empty());
            assert_eq!((restart.reason, restart.keep_entries), (reason, false));
        }
    }

    #[test]
    fn entries_are_retained_only_after_a_plain_gap() {
        let keeps_entries = |following: &Following, timeline, lsn| {
            let highest = std::iter::once(Position { timeline, lsn });
            restart(following, &UNCHANGED, highest).keep_entries
        };
        let mut following = following();
        assert!(keeps_entries(&following, 1, Lsn(200)));
        assert!(keeps_entries(&following, 2, Lsn(201)));
        assert!(!keeps_entries(&following, 1, Lsn(201)));
        following.follow.on_behind = OnBehind::Origin;
        assert!(!keeps_entries(&following, 1, Lsn(200)));
        (following.follow, following.started) = (Follow::default(), None);
        assert!(!keeps_entries(&following, 1, Lsn(200)));
    }
}
