//! Measures that span a whole run, from its first `command` phase to its end. Pure.

use serde::{Deserialize, Serialize};

/// A measure of everything that follows the first command. Other measures cover one phase at a time.
///
/// The baseline is the 25 s before the first command. A window consists of consecutive seconds with a total of at least
/// 20,000 requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum RunMeasure {
    /// Requests that failed or took more than 10 s, in percent of all requests.
    #[serde(rename = "run-failed-percent")]
    FailedPercent,
    /// The end of the last second with a failed request; 0 if none failed.
    #[serde(rename = "run-last-failure-seconds")]
    LastFailureSeconds,
    /// The worst window's drop in hit ratio from the baseline. The last 20 s are the reference instead if their hit
    /// ratio is lower, because a smaller cluster holds fewer keys.
    #[serde(rename = "run-hit-drop-points")]
    HitDropPoints,
    /// The worst window's hit ratio, in percent of the baseline.
    #[serde(rename = "run-hit-floor-percent")]
    HitFloorPercent,
    /// The worst window's origin query rate, relative to the higher of the baseline's rate and that of the last 20 s.
    #[serde(rename = "run-origin-queries-ratio")]
    OriginQueriesRatio,
    /// Like `OriginQueriesRatio`, but counts loaded keys, because a burst of misses produces larger batches rather than
    /// more queries.
    #[serde(rename = "run-origin-keys-ratio")]
    OriginKeysRatio,
    /// Partitions that changed owner beyond the members' net gains, after the worst command.
    #[serde(rename = "run-surplus-moves")]
    SurplusMoves,
    /// The longest time from a command to convergence; infinite if the cluster is not converged at the end.
    #[serde(rename = "run-convergence-seconds")]
    ConvergenceSeconds,
    /// The p99.9 latency until 5 s after the last convergence, relative to the baseline.
    #[serde(rename = "run-p999-ratio")]
    P999Ratio,
    /// The worst window's p99 latency from 5 s after the first command, relative to the baseline.
    #[serde(rename = "run-late-p99-ratio")]
    LateP99Ratio,
}

impl RunMeasure {
    /// The unit of the measure's values.
    pub(crate) fn unit(self) -> &'static str {
        match self {
            Self::FailedPercent | Self::HitFloorPercent => "%",
            Self::LastFailureSeconds | Self::ConvergenceSeconds => "s",
            Self::HitDropPoints => "points",
            Self::SurplusMoves => "partitions",
            Self::OriginQueriesRatio
            | Self::OriginKeysRatio
            | Self::P999Ratio
            | Self::LateP99Ratio => "×",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::spec::Scenario;

    #[test]
    fn a_file_that_run_measures_would_misjudge_is_rejected() {
        let valid = "name='x'\nquestion='?'\ngroups=''\nload={rate=1,keys=1}\n\
            phase=[{what='baseline',seconds=1},{what='join',command=['join'],seconds=2}]\n\
            hypothesis=[{claim='c',of='literal',measure='run-failed-percent',at_most=0}]";
        Scenario::read(valid).unwrap();
        for (old, new, expected) in [
            ("seconds=1", "seconds=1,hold_seconds=1", "requires command"),
            ("seconds=1", "seconds=1,do='roll'", "cannot use do"),
            ("seconds=2", "seconds=2,is_cold=true", "needs one load"),
            ("at_most", "after=['join'],at_most", "remove after"),
            ("run-failed-percent", "run", "`run-p999-ratio`"),
        ] {
            let reason = Scenario::read(&valid.replace(old, new)).unwrap_err();
            assert!(reason.contains(expected), "{new}: {reason}");
        }
    }
}
