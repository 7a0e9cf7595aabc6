//! The quantities that a hypothesis can bound. Pure.

use serde::de::value::{Error, StrDeserializer};
use serde::{Deserialize, Deserializer, Serialize, de};

/// The quantity that a hypothesis tests. Each is the worst value in an experiment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Measure {
    /// The percentage of a stampede's callers that caused no origin load.
    SparedQueriesPercent,
    /// Keys loaded from the origin in excess of the distinct keys requested.
    SurplusQueries,
    /// A stampede's p99 latency, relative to a single caller's latency.
    TimesDirect,
    /// The p99 latency minus the load time and the p99 of hits, relative to the load time.
    WaitBeyondLoad,
    /// Open origin connections, summed over all nodes.
    Connections,
    /// Open origin connections, as a percentage of the limit.
    ConnectionsPercent,
    /// The longest wait for a connection, relative to the load time.
    ConnectionWait,
    /// Loads and callers still pending after the last wave.
    Unfinished,
    /// Memory growth since the first wave, in percent.
    MemoryGrowthPercent,
    /// The percentage of requests that failed.
    FailedPercent,
    /// The time from the first failed request to the last.
    FailedSeconds,
    /// The time until every partition had a live owner and none was moving.
    SettledSeconds,
    /// The time until the member count was restored.
    WholeSeconds,
    /// The longest period without a Raft leader.
    WithoutLeaderSeconds,
    /// Terms with more than one leader.
    DoubleTerms,
    /// The worst window's drop in hit ratio, in percentage points, from the lower of the ratios before and after.
    HitDropPoints,
    /// The worst window's drop in hit ratio, as a percentage of the ratio before the action.
    HitDropPercent,
    /// A member's deviation from its share of partitions, in percent.
    PartitionsOffPercent,
    /// A member's deviation from its share of keys, in percent.
    KeysOffPercent,
    /// Node CPU time per direct lookup, excluding background work, relative to the first stage.
    CostGrowth,
    /// Direct lookup throughput per CPU, as a percentage of the first stage's. Stages in which the load generator did
    /// not saturate the nodes are excluded.
    LinearPercent,
    /// Changes that members of an isolated minority reported as committed.
    MinorityChanges,
    /// The time from process start until a node owned its share of partitions.
    JoinSeconds,
    /// Origin loads per distinct requested key, by the surviving nodes, in a wave that loses a node.
    LoadsBesideLoss,
    /// A member's deviation from its share in the computed placement, in partitions.
    RingOffPartitions,
    /// Partition moves in excess of the minimum when a member joins the computed placement.
    RingSurplusMoves,
    /// Requests whose first attempt failed, whether or not a later attempt succeeded.
    FirstAttemptFailedPercent,
    /// Time from the action to the start of the last failed request.
    RecoverySeconds,
    /// Responses marked as read from a replica.
    ReplicaReads,
}

/// The value of a hypothesis's `measure` key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(untagged)]
pub(crate) enum Metric {
    Basic(Measure),
    Run(RunMeasure),
}

impl Metric {
    /// The name in scenario files.
    pub(crate) fn name(self) -> String {
        let name = serde_json::to_value(self).expect("a measure serializes as its name");
        name.as_str().unwrap_or_default().to_owned()
    }

    /// The unit of its values; `×` for a ratio.
    pub(crate) fn unit(self) -> &'static str {
        match self {
            Self::Basic(measure) => measure.unit(),
            Self::Run(measure) => measure.unit(),
        }
    }
}

impl Measure {
    fn unit(self) -> &'static str {
        match self {
            Self::SparedQueriesPercent
            | Self::ConnectionsPercent
            | Self::MemoryGrowthPercent
            | Self::FailedPercent
            | Self::FirstAttemptFailedPercent
            | Self::HitDropPercent
            | Self::PartitionsOffPercent
            | Self::KeysOffPercent
            | Self::LinearPercent => "%",
            Self::FailedSeconds
            | Self::SettledSeconds
            | Self::WholeSeconds
            | Self::WithoutLeaderSeconds
            | Self::RecoverySeconds
            | Self::JoinSeconds => "s",
            Self::TimesDirect
            | Self::WaitBeyondLoad
            | Self::ConnectionWait
            | Self::CostGrowth
            | Self::LoadsBesideLoss => "×",
            Self::SurplusQueries => "queries",
            Self::Connections => "connections",
            Self::Unfinished => "requests",
            Self::ReplicaReads => "reads",
            Self::DoubleTerms => "terms",
            Self::HitDropPoints => "points",
            Self::MinorityChanges => "changes",
            Self::RingOffPartitions | Self::RingSurplusMoves => "partitions",
        }
    }
}

// A derived untagged enum would not list the valid names in its error.
impl<'de> Deserialize<'de> for Metric {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let name = String::deserialize(deserializer)?;
        let input = StrDeserializer::<Error>::new(&name);
        let attempts = [
            Measure::deserialize(input).map(Self::Basic),
            RunMeasure::deserialize(input).map(Self::Run),
        ];
        let mut expected = Vec::new();
        for attempt in attempts {
            match attempt {
                Ok(metric) => return Ok(metric),
                Err(error) => {
                    let error = error.to_string();
                    expected.extend(error.rsplit("expected one of ").next().map(str::to_owned));
                }
            }
        }
        Err(de::Error::custom(format!(
            "unknown measure {name:?}; expected one of {}",
            expected.join(", ")
        )))
    }
}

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
