//! Every bug that can be injected into a driver is detected by the check for the invariant that it violates.

use gcache_raft::driver::injected_bug::InjectedBug;

use crate::run::{self, Flaw, Kind};
use crate::violation::Promise;

/// The number of seeds within which a bug must be detected.
const SEEDS: u64 = 400;

/// Asserts that one of the seeds detects the bug. Another test shows that they pass without it.
fn is_caught(mistake: InjectedBug, kind: Kind, promises: &[Promise]) {
    let flaw = Some(Flaw::Driver(mistake));
    let mut first = 0;
    loop {
        let batch = run::run_many_as(kind, first, SEEDS - first, flaw);
        let Some(seed) = batch.broken else {
            panic!("{SEEDS} seeds do not detect {mistake:?} by {promises:?}");
        };
        let violation = run::run_as(kind, seed, flaw)
            .violation
            .expect("the seed violated an invariant before");
        if promises.contains(&violation.promise) {
            return;
        }
        // A turn that ends the driver is not checked further, so another seed must show the expected violation.
        assert!(
            violation.promise == Promise::DriversLive,
            "{mistake:?} violates {violation}, with seed {seed}"
        );
        first = seed + 1;
    }
}

/// Generates one test per injected bug.
macro_rules! caught {
    ($($name:ident: in $kind:ident runs $mistake:ident breaks $($promise:ident)|+,)*) => {
        $(
            #[test]
            fn $name() {
                is_caught(InjectedBug::$mistake, Kind::$kind, &[$(Promise::$promise),+]);
            }
        )*

        #[test]
        fn every_injected_bug_has_a_test() {
            assert_eq!([$(InjectedBug::$mistake),*], InjectedBug::ALL);
        }
    };
}

caught! {
    the_checker_catches_a_send_before_the_write: in Plain runs SendBeforePersist breaks SyncedBeforeSent,
    the_checker_catches_a_skipped_sync: in Plain runs SkippedSync breaks AcknowledgedIsKept | SyncedBeforeSent,
    the_checker_catches_a_vote_that_is_not_written: in Plain runs VoteNotPersisted breaks SyncedBeforeSent,
    the_checker_catches_a_snapshot_at_the_commit_index: in Plain runs SnapshotAtCommit breaks SnapshotsAreApplied,
    the_checker_catches_a_suffix_that_is_not_truncated: in Plain runs SuffixNotTruncated breaks DriversLive | SameEntries,
    the_checker_catches_a_reused_id: in Plain runs IdReused breaks SameState | IdsAreNeverReused,
    the_checker_catches_an_entry_that_is_applied_twice: in Plain runs AppliedTwice breaks SameState | EpochsCount,
    the_checker_catches_a_read_without_a_quorum: in Plain runs ReadWithoutQuorum breaks ReadsAreLinearizable,
    the_checker_catches_a_reused_context: in Plain runs ContextReused breaks ReadsAreLinearizable,
    the_checker_catches_two_changes_of_the_quorum_at_once: in Plain runs ConfChangeWhilePending breaks QuorumIsKept,
    the_checker_catches_a_leader_that_removes_itself: in Plain runs LeaderRemovesItself breaks QuorumIsKept | DriversLive | Progress,
    the_checker_catches_a_lost_snapshot_report: in Plain runs LostSnapshotReport breaks Progress,
    the_checker_catches_an_ignored_disk_error: in Plain runs DiskErrorIgnored breaks SyncedBeforeSent | AcknowledgedIsKept,
    the_checker_catches_a_joint_configuration_that_is_never_left: in Plain runs JointNeverLeft breaks Progress,
    the_checker_catches_accepting_another_clusters_message: in Wild runs OtherClusterHeard breaks StrangersAreRefused,
    the_checker_catches_accepting_a_misaddressed_message: in Wild runs OtherAddresseeHeard breaks StrangersAreRefused,
    the_checker_catches_accepting_a_removed_members_message: in Plain runs RemovedHeard breaks StrangersAreRefused,
    the_checker_catches_accepting_an_old_incarnations_message: in Plain runs OldStartHeard breaks StrangersAreRefused,
    the_checker_catches_accepting_a_malformed_message: in Wild runs MalformedHeard breaks StrangersAreRefused | DriversLive,
    the_checker_catches_a_campaign_without_a_pre_vote: in Plain runs NoPreVote breaks TermsNeedAQuorum,
    the_checker_catches_a_leader_without_a_quorum_check: in Plain runs NoQuorumCheck breaks LeadersAreHeard,
    the_checker_catches_a_clock_in_the_state: in Plain runs ClockApplied breaks SameState,
    the_checker_catches_applying_an_unsupported_command: in Wild runs UnknownCommandApplied breaks SameState | DriversLive,
    the_checker_catches_a_command_that_is_skipped: in Wild runs UnknownCommandSkipped breaks SameState,
    the_checker_catches_a_skipped_state_comparison: in Wild runs StatesNotCompared breaks DivergenceIsReported,
}
