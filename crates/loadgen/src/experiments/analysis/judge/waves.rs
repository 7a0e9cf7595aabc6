//! Per-wave measures. An excluded wave is listed with the reason. Pure.

use super::stages::Violates;
use super::{Findings, excluded_case};
use crate::experiments::analysis::record::{Record, Wave};
use crate::experiments::scenario::measure::Measure;

/// The minimum number of callers per key for a wave to count as a stampede.
const MIN_STAMPEDE_CALLERS: u64 = 100;

/// The maximum ratio of a wave's query time to the single-caller wave's. Above it, their latencies are not compared.
const MAX_QUERY_TIME_RATIO: f64 = 2.0;

const DEBUG_BUILD: &str = "latency needs a release build (./justw release)";

/// The values of `measure` in the waves of `record`.
pub(super) fn findings(measure: Measure, record: &Record, violates: Violates<'_>) -> Findings {
    let final_state = record.afterwards.iter();
    match measure {
        Measure::Unfinished => final_state
            .map(|state| (state.unfinished, "sum of all nodes".into()))
            .collect(),
        Measure::MemoryGrowthPercent => final_state
            .filter(|state| state.memory_unmeasured.is_none())
            .map(|state| (state.memory_growth_percent, "sum of all nodes".into()))
            .collect(),
        _ => per_wave(measure, record, violates),
    }
}

fn per_wave(measure: Measure, record: &Record, violates: Violates<'_>) -> Findings {
    let single = single_caller(record);
    let mut findings = Findings::default();
    for wave in &record.waves {
        let Some(value) = value(measure, wave, single) else {
            continue;
        };
        let is_debug = is_latency(measure) && record.is_debug_build();
        match exclusion(measure, wave, single).or(is_debug.then_some(DEBUG_BUILD)) {
            // Without a response there is no latency.
            Some(reason) if is_latency(measure) && wave.served == 0 => {
                findings.excluded.push(format!("{}: {reason}", wave.what));
            }
            Some(reason) => findings
                .excluded
                .push(excluded_case(measure, &wave.what, value, reason)),
            None if measure == Measure::ConnectionWait
                && violates(value)
                && !violates(wave.min_connection_wait_ms / wave.load_ms.max(f64::MIN_POSITIVE)) =>
            {
                let reason =
                    "cannot decide, because the limit is inside the wait's histogram bucket";
                findings
                    .missing
                    .push(excluded_case(measure, &wave.what, value, reason));
            }
            None => findings.cases.push((value, wave.what.clone())),
        }
        if measure == Measure::FailedPercent && wave.is_answered && wave.refused > 0 {
            let percent = 100.0 * wave.refused as f64 / callers(wave);
            let case = format!("rejected requests of {}", wave.what);
            let reason = "429 and 503 responses count as load shedding, not as failures";
            findings
                .excluded
                .push(excluded_case(measure, &case, percent, reason));
        }
    }
    findings
}

/// The wave that serves as the baseline for latency.
fn single_caller(record: &Record) -> Option<&Wave> {
    record
        .waves
        .iter()
        .find(|wave| wave.callers == 1 && wave.is_answered)
}

fn callers(wave: &Wave) -> f64 {
    wave.callers as f64 * wave.times as f64
}

/// A wave's value; `None` if the measure does not apply to the wave.
fn value(measure: Measure, wave: &Wave, single: Option<&Wave>) -> Option<f64> {
    let keys = wave.keys as f64 * wave.times as f64;
    let has_database = wave.max_connections > 0.0;
    let load_ms = wave.load_ms.max(f64::MIN_POSITIVE);
    Some(match measure {
        Measure::SparedQueriesPercent => 100.0 * (1.0 - wave.loaded_keys / callers(wave)),
        Measure::FailedPercent => 100.0 * wave.failed as f64 / callers(wave),
        Measure::SurplusQueries => wave.loaded_keys - keys,
        Measure::LoadsBesideLoss if !wave.action.is_empty() => wave.loaded_keys / keys,
        Measure::TimesDirect if wave.callers > 1 => wave.p99_ms / single?.p50_ms,
        Measure::WaitBeyondLoad if wave.callers > 1 => {
            (wave.p99_ms - wave.warm_p99_ms - wave.load_ms) / load_ms
        }
        Measure::Connections if has_database => wave.connections,
        Measure::ConnectionsPercent if has_database => {
            100.0 * wave.connections / wave.max_connections
        }
        Measure::ConnectionWait if has_database => wave.connection_wait_ms / load_ms,
        _ => return None,
    })
}

/// The reason that a wave's value does not count toward the verdict; `None` if it counts.
fn exclusion(measure: Measure, wave: &Wave, single: Option<&Wave>) -> Option<&'static str> {
    let needs_response = !matches!(
        measure,
        Measure::Connections | Measure::ConnectionsPercent | Measure::LoadsBesideLoss
    );
    let needs_stable_cluster =
        !matches!(measure, Measure::FailedPercent | Measure::LoadsBesideLoss);
    let needs_stampede = matches!(
        measure,
        Measure::SparedQueriesPercent | Measure::TimesDirect | Measure::WaitBeyondLoad
    );
    let is_stampede = wave.callers as u64 >= wave.keys.saturating_mul(MIN_STAMPEDE_CALLERS);
    let is_slow = single.is_some_and(|single| wave.load_ms > MAX_QUERY_TIME_RATIO * single.load_ms);
    let rules = [
        (
            needs_stable_cluster && !wave.action.is_empty(),
            "a fault was injected, and a lost node's counters are unknown",
        ),
        (
            needs_response && !wave.is_answered,
            "the query fails by design",
        ),
        (
            needs_stampede && !is_stampede,
            "fewer than 100 callers per key are not a stampede",
        ),
        (
            is_latency(measure) && wave.served == 0,
            "no caller was served",
        ),
        (
            is_latency(measure) && is_cpu_bound(wave),
            "the wave was CPU-bound, since even its hits took longer than a query",
        ),
        (
            measure == Measure::TimesDirect && is_slow,
            "its query takes over twice as long as the single caller's",
        ),
    ];
    rules
        .into_iter()
        .find_map(|(applies, reason)| applies.then_some(reason))
}

/// Whether a measure compares a wave's latency with the duration of a query.
fn is_latency(measure: Measure) -> bool {
    matches!(
        measure,
        Measure::TimesDirect | Measure::WaitBeyondLoad | Measure::ConnectionWait
    )
}

/// Whether a wave's hits took longer than a query. Its latency then measures the machine and not the cache.
fn is_cpu_bound(wave: &Wave) -> bool {
    wave.served > 0 && wave.warm_p99_ms > wave.load_ms
}

/// Why a record has no value for this measure.
pub(super) fn unmeasured_reason(measure: Measure, record: &Record) -> &str {
    let has_waves = !record.waves.is_empty();
    let has_database = record.waves.iter().any(|wave| wave.max_connections > 0.0);
    let memory = record
        .afterwards
        .as_ref()
        .and_then(|state| state.memory_unmeasured.as_deref());
    match (measure, memory) {
        (Measure::MemoryGrowthPercent, Some(reason)) => reason,
        (Measure::Connections | Measure::ConnectionsPercent | Measure::ConnectionWait, _)
            if has_waves && !has_database =>
        {
            "the origin is not a database"
        }
        _ if is_latency(measure) && record.is_debug_build() => DEBUG_BUILD,
        (Measure::TimesDirect, _) if has_waves && single_caller(record).is_none() => {
            "it needs a wave with a single caller as a baseline"
        }
        _ if is_latency(measure) && record.waves.iter().any(is_cpu_bound) => {
            "the waves were CPU-bound"
        }
        _ => "no part of this run measures it",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn wave(what: &str, callers: usize) -> Wave {
        Wave {
            what: what.into(),
            callers,
            keys: 1,
            times: 1,
            is_answered: true,
            served: callers as u64,
            loaded_keys: 1.0,
            load_ms: 100.0,
            p50_ms: 100.0,
            p99_ms: 130.0,
            max_connections: 9.0,
            ..Wave::default()
        }
    }

    fn record(waves: impl IntoIterator<Item = Wave>) -> Record {
        Record {
            waves: [wave("single", 1)].into_iter().chain(waves).collect(),
            ..Record::default()
        }
    }

    #[test]
    fn every_wave_either_counts_or_is_listed_as_excluded() {
        let record = record([
            wave("plain", 1000),
            wave("small", 10),
            Wave {
                is_answered: false,
                served: 0,
                ..wave("failing", 1000)
            },
            Wave {
                load_ms: 1000.0,
                ..wave("slow", 1000)
            },
            Wave {
                warm_p99_ms: 500.0,
                ..wave("busy", 1000)
            },
            Wave {
                action: "kill-follower".into(),
                ..wave("killed", 1000)
            },
        ]);
        for (measure, expected_cases) in [
            (Measure::SparedQueriesPercent, 3),
            (Measure::SurplusQueries, 5),
            (Measure::FailedPercent, 6),
            (Measure::TimesDirect, 1),
            (Measure::WaitBeyondLoad, 2),
            (Measure::Connections, 6),
            (Measure::ConnectionWait, 4),
        ] {
            let actual = findings(measure, &record, &|_| false);
            assert_eq!(actual.cases.len(), expected_cases, "{measure:?}");
            for wave in &record.waves[1..] {
                let counts = actual.cases.iter().any(|(_, name)| *name == wave.what);
                let is_listed = actual
                    .excluded
                    .iter()
                    .any(|entry| entry.starts_with(&wave.what));
                assert_ne!(counts, is_listed, "{measure:?}: {}", wave.what);
            }
        }
    }

    #[test]
    fn a_wait_counts_only_if_its_whole_bucket_is_on_one_side_of_the_limit() {
        let buckets = [
            ("short", 25.0, 50.0),
            ("either", 50.0, 250.0),
            ("long", 250.0, 500.0),
        ];
        let record = record(
            buckets.map(|(what, min_connection_wait_ms, connection_wait_ms)| Wave {
                connection_wait_ms,
                min_connection_wait_ms,
                ..wave(what, 1000)
            }),
        );
        let actual = findings(Measure::ConnectionWait, &record, &|it| it > 1.0);
        let names: Vec<_> = actual.cases.iter().map(|(_, name)| name.as_str()).collect();
        assert_eq!(names, ["single", "short", "long"]);
        assert_eq!(actual.missing.len(), 1);
        assert!(actual.missing[0].starts_with("either"));
    }

    #[test]
    fn an_excluded_wave_is_listed_with_its_value() {
        let record = record([Wave {
            warm_p99_ms: 500.0,
            p99_ms: 849.0,
            refused: 250,
            ..wave("busy", 1000)
        }]);
        let excluded = findings(Measure::TimesDirect, &record, &|_| false).excluded;
        assert!(
            excluded[0].starts_with("busy (8.49×): the wave was CPU-bound"),
            "{excluded:?}"
        );
        let excluded = findings(Measure::FailedPercent, &record, &|_| false).excluded;
        assert!(
            excluded[0].starts_with("rejected requests of busy (25%): "),
            "{excluded:?}"
        );
    }
}
