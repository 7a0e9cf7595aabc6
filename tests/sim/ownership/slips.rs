//! Bugs that can be injected into members, each of which the histories must expose. Bugs in leases alone, such as a
//! lease counted from its arrival or granted without a quorum, are in `lapses`.

use super::run;

/// The number of histories within which a bug must be detected.
const HISTORIES: u64 = 400;

/// A late copy is exposed only if it arrives between a delete and the next load: in one history in a few thousand.
const LATE_COPY_HISTORIES: u64 = 1_600;

/// An injected ownership bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Slip {
    /// Entries do not carry the tenure that they were filled under.
    NoTenure,
    /// A load is stored although its flight was closed.
    NoToken,
    /// A delete is acknowledged before the next owner has applied it.
    AcknowledgedAlone,
    /// Invalidations overtake entries in transit to the next owner.
    Overtaken,
    /// The new owner peeks at the old owner for a key that it has invalidated.
    PeekAfterDelete,
    /// The new owner stores an entry from the old owner although it has invalidated the key.
    LateEntry,
    /// A member is marked down after one second.
    DownAfterOneSecond,
    /// A standby's entry is timed from the end of its load.
    StandbyFromTheEnd,
    /// A generation is reused.
    GenerationRolledBack,
    /// A new owner acknowledges before the old one is known to have stopped.
    ActsAtOnce,
    /// A move is activated before all members know that it was prepared.
    ActivatedUnsettled,
    /// An owner whose stream to the next owner breaks keeps acknowledging deletes alone.
    BrokenIsOver,
    /// A standby ignores the owner's invalidations.
    CopyUntold,
    /// Invalidations overtake copies in transit.
    CopyOvertaken,
    /// Copies with an old stamp stay valid.
    CopiesForEver,
    /// A standby that has become the owner keeps accepting copies.
    LateCopy,
    /// A delete is acknowledged although a standby may not know that its copies are no longer valid.
    DroppedUnsettled,
    /// Copies that an owner sent before its restart are accepted.
    OldLine,
    /// A replica's position is checked after its rows were read.
    ShownAfterwards,
    /// The primary reports its WAL write position, which a commit need not wait for.
    WrittenPosition,
    /// A position observed on one connection to a replica is trusted on later ones.
    ShownByServer,
    /// A replica that missed a promotion is compared by LSN alone, ignoring the timeline.
    AnyTimeline,
    /// A key is fenced after its delete was acknowledged.
    LateFence,
    /// An owner does not fence newly acquired partitions.
    UnfencedOwner,
    /// A fence is dropped when the fence table is full.
    ForgottenFence,
    /// The down timeout is lowered together with the lease duration, while longer leases are still valid.
    LoweredAtOnce,
    /// The lease duration is raised without the down timeout.
    LeaseRaisedAlone,
    /// The leader uses the default down timeout, even while longer leases are valid.
    DownByTheDefault,
    /// A transferred entry's age is clamped to the receiver's uptime.
    AgeClamped,
    /// A delete recalls its key, but does not wait.
    DeleteDoesNotWait,
    /// A delete does not wait for an earlier recall of its key.
    SecondDeleteDoesNotWait,
    /// A frontend stores a response that its recall has overtaken.
    FillKeptAfterRecall,
    /// Grants and recalls travel separately.
    GrantOvertakesRecall,
    /// At the tracking limit, a key is forgotten without a recall.
    UntrackedWithoutRecall,
    /// A node drops the tracker of a closed stream while its lease runs.
    TrackerDroppedWithStream,
    /// A node reports a view without resetting its lease streams.
    ViewWithoutReset,
    /// A node reports a view before the resets have taken effect.
    ViewDoesNotWait,
    /// A grant is not limited by the node's own lease.
    GrantBeyondNodeLease,
    /// A restarted node does not wait for its predecessor's stream leases.
    RestartDoesNotWait,
    /// A frontend counts its lease from the receipt of the grant.
    LeaseFromReceipt,
    /// A node tracks a key after it has looked the value up.
    TrackedAfterLookup,
    /// A new owner lends before its move is settled.
    LentBeforeSettled,
}

impl Slip {
    /// Whether it needs operators that set the lease timing.
    pub(super) fn is_about_times(self) -> bool {
        matches!(
            self,
            Self::LoweredAtOnce | Self::LeaseRaisedAlone | Self::DownByTheDefault
        )
    }

    /// Whether it needs frontends that use stream leases.
    pub(super) fn is_about_stream_leases(self) -> bool {
        matches!(
            self,
            Self::DeleteDoesNotWait
                | Self::SecondDeleteDoesNotWait
                | Self::FillKeptAfterRecall
                | Self::GrantOvertakesRecall
                | Self::UntrackedWithoutRecall
                | Self::TrackerDroppedWithStream
                | Self::ViewWithoutReset
                | Self::ViewDoesNotWait
                | Self::GrantBeyondNodeLease
                | Self::RestartDoesNotWait
                | Self::LeaseFromReceipt
                | Self::TrackedAfterLookup
                | Self::LentBeforeSettled
        )
    }

    /// Whether it needs standbys that keep copies.
    pub(super) fn is_about_copies(self) -> bool {
        matches!(
            self,
            Self::CopyUntold
                | Self::CopyOvertaken
                | Self::CopiesForEver
                | Self::LateCopy
                | Self::DroppedUnsettled
                | Self::OldLine
                | Self::AgeClamped
        )
    }
}

/// The first seed to try: just before one known to expose the bug, where that saves seconds. If the histories change,
/// the test only becomes slower again.
fn begin(slip: Slip) -> u64 {
    match slip {
        Slip::LateCopy => 6_195,
        Slip::Overtaken => 860,
        Slip::OldLine | Slip::CopyOvertaken => 510,
        Slip::UnfencedOwner => 3_250,
        Slip::LentBeforeSettled => 385,
        Slip::BrokenIsOver => 160,
        Slip::StandbyFromTheEnd => 120,
        _ => 0,
    }
}

fn is_caught(slip: Slip) {
    let histories = match slip {
        Slip::LateCopy | Slip::OldLine => LATE_COPY_HISTORIES,
        _ => HISTORIES,
    };
    let first = begin(slip);
    let found = (first..first + histories).find(|&seed| run(seed, Some(slip), false).is_err());
    let seed = found.unwrap_or_else(|| panic!("{histories} histories do not detect {slip:?}"));
    println!("seed {seed} finds {slip:?}");
}

macro_rules! slips {
    ($($name:ident: $slip:ident,)*) => {
        $(#[test]
        fn $name() {
            is_caught(Slip::$slip);
        })*
    };
}

slips! {
    an_entry_without_its_tenure_is_caught: NoTenure,
    a_fill_without_a_token_is_caught: NoToken,
    an_acknowledgement_before_the_next_owner_has_it_is_caught: AcknowledgedAlone,
    an_invalidation_that_overtakes_an_entry_is_caught: Overtaken,
    a_peek_after_a_delete_is_caught: PeekAfterDelete,
    a_late_entry_after_a_delete_is_caught: LateEntry,
    down_after_one_second_is_caught: DownAfterOneSecond,
    a_standbys_copy_timed_from_the_end_is_caught: StandbyFromTheEnd,
    a_reused_generation_is_caught: GenerationRolledBack,
    a_new_owner_that_acts_at_once_is_caught: ActsAtOnce,
    activating_an_unsettled_move_is_caught: ActivatedUnsettled,
    ignoring_a_broken_transfer_stream_is_caught: BrokenIsOver,
    a_standby_that_ignores_deletes_is_caught: CopyUntold,
    a_delete_that_overtakes_a_copy_is_caught: CopyOvertaken,
    copies_with_an_old_stamp_are_caught: CopiesForEver,
    a_late_copy_is_caught: LateCopy,
    dropping_copies_before_the_change_is_settled_is_caught: DroppedUnsettled,
    a_copy_sent_before_a_restart_is_caught: OldLine,
    checking_a_replicas_position_after_the_read_is_caught: ShownAfterwards,
    a_wal_position_behind_the_last_commit_is_caught: WrittenPosition,
    trusting_a_position_across_a_replica_restart_is_caught: ShownByServer,
    a_replica_that_missed_a_promotion_is_caught: AnyTimeline,
    a_fence_after_the_acknowledgement_is_caught: LateFence,
    a_new_owner_without_fences_is_caught: UnfencedOwner,
    a_fence_that_is_lost_is_caught: ForgottenFence,
    a_down_timeout_lowered_too_early_is_caught: LoweredAtOnce,
    raising_the_lease_without_the_down_timeout_is_caught: LeaseRaisedAlone,
    ignoring_the_configured_down_timeout_is_caught: DownByTheDefault,
    an_age_that_is_clamped_to_the_uptime_is_caught: AgeClamped,
    a_delete_that_does_not_wait_for_its_recall_is_caught: DeleteDoesNotWait,
    a_second_delete_that_does_not_wait_is_caught: SecondDeleteDoesNotWait,
    a_fill_that_is_kept_after_its_recall_is_caught: FillKeptAfterRecall,
    a_grant_that_overtakes_a_recall_is_caught: GrantOvertakesRecall,
    a_key_that_is_untracked_without_a_recall_is_caught: UntrackedWithoutRecall,
    a_tracker_that_is_dropped_with_its_stream_is_caught: TrackerDroppedWithStream,
    a_view_that_is_reported_without_a_reset_is_caught: ViewWithoutReset,
    a_view_that_is_reported_during_its_reset_is_caught: ViewDoesNotWait,
    a_grant_beyond_the_nodes_lease_is_caught: GrantBeyondNodeLease,
    a_restart_that_does_not_wait_for_leases_is_caught: RestartDoesNotWait,
    a_lease_that_is_counted_from_its_receipt_is_caught: LeaseFromReceipt,
    a_key_that_is_tracked_after_its_lookup_is_caught: TrackedAfterLookup,
    lending_before_a_move_is_settled_is_caught: LentBeforeSettled,
}
