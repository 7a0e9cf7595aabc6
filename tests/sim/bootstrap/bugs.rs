//! Bugs that the simulation must catch. Each is injected at the boundary of the production code, as a wrong input or a
//! misused output.

use super::run;

/// The number of histories within which each bug must be caught.
const HISTORIES: u64 = 5_000;

/// Declares the bugs, and a test for each with the violation that it must cause.
macro_rules! bugs {
    ($($(#[$doc:meta])* $bug:ident: $test:ident => $violation:literal,)*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(super) enum Bug {
            $($(#[$doc])* $bug,)*
        }

        $(#[test]
        fn $test() {
            assert_caught(Bug::$bug, $violation);
        })*
    };
}

bugs! {
    /// A node whose join request is in flight reports that it has no state.
    JoiningIsEmpty: hiding_a_join_in_flight_is_caught => "two clusters",
    /// A node reports that it has no state before it has opened its data directory.
    StartingIsEmpty: responding_before_reading_the_disk_is_caught => "two clusters",
    /// A data directory that names a cluster counts as empty if it has no Raft log.
    IgnoredLatch: ignoring_a_directory_without_a_log_is_caught => "two clusters",
    /// A seed that does not respond counts as an empty node that agrees.
    SilenceIsConsent: counting_a_silent_seed_is_caught => "two clusters",
    /// A node forgets its vote when it restarts.
    VolatileVote: a_vote_that_is_not_durable_is_caught => "two clusters",
    /// Every vote counts for the node that reads it.
    IgnoredVotes: ignoring_the_votes_is_caught => "two clusters",
    /// Other nodes join before a majority of the initial members has.
    EarlyJoin: joining_before_a_majority_is_caught => "two clusters",
    /// The settings of all seeds compare as equal.
    IgnoredSettings: ignoring_different_settings_is_caught => "disagree",
    /// A node never changes its first vote.
    FixedVote: never_moving_a_vote_is_caught => "no progress",
}

fn assert_caught(bug: Bug, expected: &str) {
    let mut violations = (0..HISTORIES).filter_map(|seed| run(seed, Some(bug)).err());
    let is_caught = violations.any(|violation| violation.contains(expected));
    assert!(is_caught, "{bug:?} survived {HISTORIES} histories");
}
