//! Bugs that the simulation must catch. Each is injected at the boundary of the production code, as a wrong input or a
//! misused output.

use super::{Run, admissions, run, statements, store};

/// The number of histories within which each bug must cause a violation.
const HISTORIES: u64 = 600;

/// Declares the bugs, and a test for each. A section names the histories to search, and a word of the violation.
macro_rules! bugs {
    ($($run:path => $violation:literal { $($(#[$doc:meta])* $bug:ident: $test:ident,)* })*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(super) enum Bug {
            $($($(#[$doc])* $bug,)*)*
        }

        $($(#[test]
        fn $test() {
            assert_caught(Bug::$bug, $run, $violation);
        })*)*
    };
}

bugs! {
    run => "stale" {
        /// Every decoded commit counts as visible.
        NoVisibilityWait: invalidating_before_visibility_is_caught,
        /// The reader confirms whatever it has received.
        EarlyConfirmation: confirming_before_acknowledgment_is_caught,
        /// The reader confirms while it skips a group that is started on its stream.
        ConfirmationPastSkippedGroup: confirming_past_a_skipped_group_is_caught,
        /// A probe returns the previous probe's position.
        OldProbe: a_probe_older_than_its_request_is_caught,
        /// A probe returns the previous probe's snapshot, so that a new commit appears to need no flush.
        OldSnapshot: a_snapshot_older_than_its_request_is_caught,
        /// A barrier uses the flush position instead of the insert position.
        FlushPosition: a_barrier_at_the_flush_position_is_caught,
        /// A node counts a barrier from its arrival.
        TimeOfArrival: timing_a_barrier_from_its_arrival_is_caught,
        /// A node ignores the pending partitions.
        IgnoredPending: ignoring_pending_partitions_is_caught,
        /// A node counts a barrier before it has applied its epoch.
        IgnoredEpoch: counting_a_barrier_before_its_epoch_is_caught,
        /// A barrier counts for any start of a group.
        IgnoredStart: counting_a_barrier_for_another_definition_is_caught,
        /// A reader with a new slot continues the groups.
        GapWithoutReset: a_gap_without_a_reset_is_caught,
        /// A copy of an earlier term's slot continues a group that was started later.
        OldTermCopy: continuing_from_an_old_terms_copy_is_caught,
        /// A reader streams from such a copy for the other groups, and its spare copies it.
        CopyOfOldTermCopy: continuing_from_a_copy_of_an_old_terms_copy_is_caught,
        /// A token is compared by its LSN alone.
        TokenWithoutTimeline: a_token_without_a_timeline_is_caught,
        /// A stream lease is granted regardless of the barriers.
        GrantIgnoresCoverage: a_grant_that_ignores_coverage_is_caught,
        /// A stream lease rests on the coverage of a view for which the stream has not been reset.
        GrantBeforeReset: a_grant_before_the_reset_for_its_view_is_caught,
        /// A position overtakes the recalls that were queued before it.
        AnnouncementBeforeRecalls: announcing_before_the_recalls_is_caught,
        /// A node announces a barrier that has pending partitions.
        PartialBarrierAnnounced: announcing_a_partial_barrier_is_caught,
        /// A node announces a barrier of a view for which the stream has not been reset.
        AnnouncementBeforeReset: announcing_before_the_reset_for_its_view_is_caught,
        /// A read from the primary joins a flight that began before it.
        OlderFlight: joining_an_older_flight_is_caught,
        /// A group starts without waiting for the writers of its tables.
        NoWriterWait: starting_before_writers_finish_is_caught,
        /// A barrier does not wait for the stream after a mapping query.
        NoMappingRounds: a_mapping_without_extra_rounds_is_caught,
        /// A group with two mappings gets one extra round.
        OneMappingRound: too_few_mapping_rounds_are_caught,
        /// Fingerprints always compare as equal.
        NoFingerprint: unnoticed_ddl_is_caught,
        /// An entry from before a gap is served without its mark.
        RetainedUnmarked: an_unmarked_retained_entry_is_caught,
        /// An entry from before a gap is served to a read with `Gcache-After`.
        RetainedForAfter: a_retained_entry_for_a_strict_read_is_caught,
    }
    statements::run => "stale" {
        /// A response lacks the `behind` mark of a version.
        BehindVersionUnmarked: dropping_a_versions_behind_mark_is_caught,
        /// A response lacks the `standby` mark of a version.
        StandbyVersionUnmarked: dropping_a_versions_standby_mark_is_caught,
        /// Only the result is read with `Gcache-After`.
        VersionsWithoutToken: reading_versions_without_the_token_is_caught,
        /// Only the versions are read with `Gcache-After`.
        ResultWithoutToken: reading_a_result_without_the_token_is_caught,
        /// The near cache serves a read with `Gcache-After`, whatever position has been announced.
        NearCacheForToken: a_near_cache_version_for_a_token_is_caught,
        /// A result from before a gap is served to a read with `Gcache-After`.
        RetainedResultForAfter: a_retained_result_for_a_strict_read_is_caught,
        /// The frontend accepts a result of any generation.
        NoVouching: accepting_a_result_of_any_generation_is_caught,
        /// A version crosses a gap unchanged.
        CarriedWithoutGeneration: carrying_a_version_without_its_generation_is_caught,
        /// The digest omits the last of three versions.
        IncompleteDigest: omitting_a_version_from_the_digest_is_caught,
        /// A deleted version can return with the same bits.
        RepeatedVersion: repeating_a_version_is_caught,
        /// A node serves keys of other dependencies than those in its view.
        OtherDerivation: a_version_of_another_derivation_is_caught,
    }
    statements::run => "unreachable" {
        /// A version that is behind is reloaded like any other entry.
        RenewalWhileBehind: renewing_a_version_while_behind_is_caught,
        /// A version from before a gap is reloaded like any other entry.
        RenewalAfterGap: renewing_a_version_after_a_gap_is_caught,
        /// A read with `Gcache-After` replaces a version from before a gap.
        RenewalForToken: renewing_a_version_for_a_token_is_caught,
    }
    admissions::run => "stale" {
        /// A statement is admitted without waiting for the writers of its tables.
        AdmissionBeforeWriters: admitting_before_writers_finish_is_caught,
        /// The reset of a dependency finishes before its withdrawal is committed.
        ResetBeforeWithdrawal: finishing_a_reset_before_its_withdrawal_is_caught,
        /// A schema check passes before its withdrawal is committed.
        CheckBeforeWithdrawal: passing_a_check_before_its_withdrawal_is_caught,
        /// A dependency is no longer extracted while its withdrawal is being committed.
        EarlyRuleRemoval: removing_rules_before_their_withdrawal_is_caught,
        /// Barriers do not require the epoch of a withdrawal.
        WithdrawalWithoutEpoch: a_barrier_without_the_withdrawals_epoch_is_caught,
        /// A node serves the keys of a withdrawn statement.
        WithdrawnKey: serving_a_withdrawn_key_is_caught,
        /// A successor restores a statement without comparing its fingerprint.
        RestoredAfterDdl: restoring_a_changed_statement_is_caught,
        /// A successor covers the group while statements that it has not restored are still admitted.
        CoveredBeforeFirstRevision: covering_unrestored_statements_is_caught,
        /// A revision leaves the start in its term, so that an earlier reader's slot can continue it.
        RevisionKeepsTerm: continuing_a_revision_from_an_older_copy_is_caught,
    }
    store::run => "stale" {
        /// A cursor is the end of the tag log instead of the barrier's position.
        CursorAtEndOfLog: a_cursor_beyond_its_barrier_is_caught,
        /// A sync uses a barrier with pending partitions.
        SyncAtPartialBarrier: a_sync_at_a_partial_barrier_is_caught,
        /// A sync succeeds while the group is behind.
        SyncWhileBehind: a_sync_while_behind_is_caught,
        /// A sync joins a request that was sent before it arrived.
        SyncJoinsRunningRequest: joining_a_running_sync_is_caught,
        /// Merged syncs ask for the tags after the newest of their cursors.
        MergedAtNewestCursor: merging_at_the_newest_cursor_is_caught,
        /// The era survives a takeover, and with it the loss of the log.
        EraOfStartOnly: an_era_across_a_takeover_is_caught,
        /// The era survives a gap too.
        ConstantEra: an_era_across_a_gap_is_caught,
        /// A hook keeps the results of a withdrawn statement.
        WithdrawnResult: keeping_a_withdrawn_result_is_caught,
        /// A hook numbers an entry when it stores it.
        NumberedAfterRead: numbering_an_entry_after_its_read_is_caught,
        /// A frontend serves a fill although its view is older than the sync.
        FillFromOlderView: a_fill_from_an_older_view_is_caught,
        /// A hook reads from gcache without its cursor's position.
        FillWithoutPosition: a_fill_without_the_position_is_caught,
    }
    admissions::learning::run => "forbidden" {
        /// An update of the learned statements is committed under any definition.
        UpdateOfOtherDefinition: learning_under_an_outdated_definition_is_caught,
    }
    admissions::run => "unreachable" {
        /// A `TRUNCATE` resets the whole group.
        TruncateResetsGroup: resetting_other_tables_statements_is_caught,
    }
}

fn assert_caught(bug: Bug, run: Run, word: &str) {
    // These bugs need a rare interleaving, so any change of timing moves their first seed far.
    let is_rare = [Bug::AnnouncementBeforeReset, Bug::WithdrawalWithoutEpoch].contains(&bug);
    let histories = if is_rare { 10 * HISTORIES } else { HISTORIES };
    let mut violations = (0..histories).filter_map(|seed| run(seed, Some(bug)).err());
    let is_caught = violations.any(|violation| violation.contains(word));
    assert!(is_caught, "{bug:?} survived {histories} histories");
}
