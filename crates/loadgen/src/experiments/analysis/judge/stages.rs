//! The measures of stages and of placement. Pure.

use super::{Findings, excluded_case};
use crate::experiments::analysis::record::{Direct, Record, Ring, Stage};
use crate::experiments::scenario::measure::Measure;

/// Nodes are saturated if they use at least this share of the CPU time per vCPU that they used in the first stage.
const MIN_SATURATION: f64 = 0.85;

/// The largest share by which noise excuses a violation. An intermittent fault widens its own spread.
const MAX_EXCUSED: f64 = 0.1;

/// Whether a value violates the hypothesis.
pub(super) type Violates<'a> = &'a dyn Fn(f64) -> bool;

/// A stage whose nodes were queried directly.
#[derive(Clone, Copy, Debug)]
struct Throughput<'a> {
    stage: &'a Stage,
    direct: Direct,
}

impl Throughput<'_> {
    fn cores_used_per_vcpu(self) -> f64 {
        self.direct.cores_per_node * self.stage.members as f64 / self.stage.power
    }

    /// Lookups per second per available core, given `cores_per_vcpu` cores per vCPU, relative to the control's.
    ///
    /// Background CPU is subtracted, because under a small cap it takes a large share, which depends on the node size.
    fn per_available_core(self, cores_per_vcpu: f64) -> f64 {
        let idle = self.direct.rest_cores * self.stage.members as f64;
        let available = cores_per_vcpu * self.stage.power - idle;
        if available > 0.0 {
            self.direct.lookups_per_second / available * self.direct.control_us.unwrap_or(1.0)
        } else {
            f64::NAN
        }
    }
}

/// The values of `measure` in the stages and placements of `record`.
pub(super) fn findings(measure: Measure, record: &Record, violates: Violates<'_>) -> Findings {
    let rings = |metric: fn(&Ring) -> f64| {
        let rings = record.rings.iter();
        rings
            .map(|ring| (metric(ring), format!("{} nodes", ring.members)))
            .collect()
    };
    let stages = record.stages.iter();
    let throughputs: Vec<_> = stages
        .filter_map(|stage| {
            Some(Throughput {
                stage,
                direct: stage.direct?,
            })
        })
        .collect();
    let mut findings = match (measure, &throughputs[..]) {
        (Measure::CostGrowth, [first, others @ ..]) => cost_growth(*first, others, violates),
        (Measure::LinearPercent, [first, others @ ..]) => linearity(*first, others, violates),
        (Measure::RingOffPartitions, _) => rings(|ring| ring.off_partitions),
        (Measure::RingSurplusMoves, _) => {
            rings(|ring| ring.moved.saturating_sub(ring.least) as f64)
        }
        (Measure::FailedPercent, _) => record.stages.iter().flat_map(failed_percent).collect(),
        _ => Findings::default(),
    };
    if matches!(measure, Measure::CostGrowth | Measure::LinearPercent) && !throughputs.is_empty() {
        let failed = record.stages.iter().filter(|it| it.direct.is_none());
        let failed = failed.map(|it| format!("{}: its direct lookups failed", it.what));
        findings.missing.extend(failed);
    }
    findings
}

/// The failure rate of each workload. A workload without requests yields NaN, which is later listed as excluded.
fn failed_percent(stage: &Stage) -> impl Iterator<Item = (f64, String)> {
    stage.loads.iter().map(|load| {
        let percent = 100.0 * load.failed as f64 / load.requests as f64;
        (percent, format!("{}, {}", load.workload, stage.what))
    })
}

/// The case of `stage`, whose `value` compares two measurements with these spreads. It is missing if they could put
/// the value on the other side of the bound.
fn comparison(
    measure: Measure,
    (stage, value): (&Stage, f64),
    [first, other]: [f64; 2],
    violates: Violates<'_>,
) -> Findings {
    let (spread, is_violated) = (first.hypot(other), violates(value));
    let doubt = if is_violated {
        spread.min(MAX_EXCUSED)
    } else {
        spread
    };
    let mut findings = Findings::default();
    if violates(value * (1.0 - doubt)) == violates(value * (1.0 + doubt)) {
        findings.cases.push((value, stage.what.clone()));
    } else {
        let percent = 100.0 * spread;
        let reason = format!("cannot decide, because the measurement varied by {percent:.1}%");
        findings
            .missing
            .push(excluded_case(measure, &stage.what, value, &reason));
    }
    findings
}

fn cost_growth(
    first: Throughput<'_>,
    others: &[Throughput<'_>],
    violates: Violates<'_>,
) -> Findings {
    let mut findings = Findings::default();
    for other in others {
        let growth = other.direct.relative_cost() / first.direct.relative_cost();
        let spreads = [first, *other].map(|it| it.direct.cost_spread);
        findings.add(comparison(
            Measure::CostGrowth,
            (other.stage, growth),
            spreads,
            violates,
        ));
    }
    findings
}

/// Each stage's throughput per available core, as a percentage of the first stage's. The first stage is assumed to be
/// saturated.
fn linearity(first: Throughput<'_>, others: &[Throughput<'_>], violates: Violates<'_>) -> Findings {
    let cores = first.cores_used_per_vcpu();
    let mut findings = Findings::default();
    for other in others {
        let percent = 100.0 * other.per_available_core(cores) / first.per_available_core(cores);
        let name = &other.stage.what;
        if other.cores_used_per_vcpu() >= MIN_SATURATION * cores {
            let spreads = [first, *other].map(|it| it.direct.rate_spread);
            findings.add(comparison(
                Measure::LinearPercent,
                (other.stage, percent),
                spreads,
                violates,
            ));
        } else {
            let reason = "the load generator did not saturate the nodes";
            findings
                .excluded
                .push(excluded_case(Measure::LinearPercent, name, percent, reason));
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Three nodes that idle at 0.02 cores each, and need 2 µs per lookup.
    fn stage(power: f64, cores_per_node: f64) -> Stage {
        Stage {
            what: format!("{power} vCPUs"),
            members: 3,
            power,
            direct: Some(Direct {
                lookups_per_second: 3.0 * (cores_per_node - 0.02) / 2e-6,
                cpu_us: 2.0,
                cores_per_node,
                rest_cores: 0.02,
                ..Direct::default()
            }),
            ..Stage::default()
        }
    }

    fn against_small_nodes(other: Stage) -> Findings {
        let record = Record {
            stages: vec![stage(3.0, 0.05), other],
            ..Record::default()
        };
        findings(Measure::LinearPercent, &record, &|percent| percent < 80.0)
    }

    #[test]
    fn idle_cpu_does_not_make_larger_nodes_look_superlinear() {
        let (percent, _) = against_small_nodes(stage(12.0, 0.2)).cases[0];
        assert_eq!(percent.round(), 100.0);
    }

    /// The findings for twelve vCPUs whose lookups and whose control's are slower by these factors.
    fn slowed(measure: Measure, [nodes, control]: [f64; 2], spread: f64) -> Findings {
        let mut stages = vec![stage(3.0, 0.05), stage(12.0, 0.2)];
        stages[0].direct.as_mut().unwrap().control_us = Some(0.5);
        let direct = stages[1].direct.as_mut().unwrap();
        direct.lookups_per_second /= nodes;
        direct.cpu_us *= nodes;
        (direct.control_us, direct.cost_spread) = (Some(0.5 * control), spread);
        let record = Record {
            stages,
            ..Record::default()
        };
        findings(measure, &record, &|growth| growth > 1.1)
    }

    #[test]
    fn only_a_slowdown_beyond_the_controls_counts() {
        let value = |measure, factors| slowed(measure, factors, 0.0).cases[0].0;
        assert_eq!(value(Measure::CostGrowth, [2.0, 2.0]), 1.0);
        assert_eq!(value(Measure::CostGrowth, [2.0, 1.0]), 2.0);
        assert_eq!(value(Measure::LinearPercent, [2.0, 2.0]).round(), 100.0);
        assert_eq!(value(Measure::LinearPercent, [2.0, 1.0]).round(), 50.0);
    }

    #[test]
    fn a_value_within_its_spread_of_the_bound_decides_nothing() {
        for (growth, is_decided) in [(1.0, true), (1.08, false), (1.12, false), (1.2, true)] {
            let findings = slowed(Measure::CostGrowth, [growth, 1.0], 0.05);
            let counts = (findings.cases.len(), findings.missing.len());
            assert_eq!(counts, if is_decided { (1, 0) } else { (0, 1) }, "{growth}");
        }
        let cases = |growth| slowed(Measure::CostGrowth, [growth, 1.0], 0.4).cases.len();
        assert_eq!((cases(0.9), cases(1.5)), (0, 1), "noise excuses little");
    }

    #[test]
    fn a_stage_whose_lookups_failed_is_missing() {
        let failed = Stage {
            direct: None,
            ..stage(12.0, 0.2)
        };
        let record = Record {
            stages: vec![stage(3.0, 0.05), stage(6.0, 0.1), failed],
            ..Record::default()
        };
        for measure in [Measure::CostGrowth, Measure::LinearPercent] {
            let missing = findings(measure, &record, &|_| false).missing;
            assert_eq!(missing, ["12 vCPUs: its direct lookups failed"]);
        }
    }

    #[test]
    fn an_unsaturated_stage_is_listed_as_excluded() {
        let findings = against_small_nodes(stage(12.0, 0.11));
        assert!(findings.cases.is_empty());
        assert_eq!(
            findings.excluded,
            ["12 vCPUs (50%): the load generator did not saturate the nodes"]
        );
    }
}
