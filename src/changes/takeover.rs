//! What a new reader does with each group: continue it from a slot copy, or start it again. Pure.

use super::{Lsn, Position};
use crate::topology::model::changes::{Following, Started};
use crate::topology::model::follow::{OnBehind, ResetReason};

/// The origin of a copied replication slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SlotCopy {
    /// The term in which the first slot of the chain of copies was created.
    pub stream: u64,
    /// The term of the reader whose slot was copied.
    pub copied_term: u64,
}

/// What the reader finds in the database for a group.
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

/// How a group is started again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Restart {
    /// The cause.
    pub reason: ResetReason,
    /// Whether its entries are retained, to be served as `behind`.
    pub keep_entries: bool,
}

/// Whether the copy holds every change of the group that is not yet invalidated, so that no reset is needed.
///
/// The reader of an earlier term than the group's start knew nothing of it. It may still be running, and confirm
/// positions past the group's changes.
#[must_use]
pub fn continues(started: &Started, copy: SlotCopy, observed: &Observed) -> bool {
    started.stream == copy.stream
        && started.term <= copy.copied_term
        && difference(started, observed).is_none()
}

/// Decides how to start a group that is not continued. `highest` has the positions that the nodes reported before
/// `observed` was read.
///
/// Entries are retained only after a plain gap. After any other change they may hold rows that never were committed, or
/// have another shape.
#[must_use]
pub fn restart(
    following: &Following,
    observed: &Observed,
    mut highest: impl Iterator<Item = Position>,
) -> Restart {
    let is_lost = |known: Position| known.timeline == observed.timeline && known.lsn > observed.lsn;
    let reset = match &following.started {
        Some(started) => difference(started, observed)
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

fn difference(started: &Started, observed: &Observed) -> Option<ResetReason> {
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
