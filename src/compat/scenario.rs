//! The public scenario types, which cannot gain fields, and their conversion to and from [`Spec`]. Pure.

use serde::Deserialize;

use crate::loadgen::Client;
use crate::loadgen::experiments::scenario::action::Action;
use crate::loadgen::experiments::scenario::measure::{Measure, Metric};
use crate::loadgen::experiments::scenario::operation::Operation;
use crate::loadgen::experiments::scenario::spec::{
    HypothesisSpec, LoadSpec, PhaseSpec, Spec, first_group,
};
use crate::loadgen::experiments::scenario::{HypothesisKind, Price, Stage, Wave, Workload};

/// The built-in scenarios whose load and actions the public types can represent.
const NAMES: [&str; 4] = ["scaling", "stampede", "fault", "cost"];

/// The definition of an experiment.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Scenario {
    /// The name that selects the experiment.
    pub name: String,
    /// The question that the experiment investigates.
    pub question: String,
    /// A groups file whose queries generate a row for any key. The groups exist only during the experiment.
    pub groups: String,
    /// The background load of the phases; `None` if there are no phases.
    pub load: Option<Load>,
    /// The phases, in order.
    #[serde(default, rename = "phase")]
    pub phases: Vec<Phase>,
    /// The waves of concurrent callers, in order.
    #[serde(default, rename = "wave")]
    pub waves: Vec<Wave>,
    /// The cluster sizes to measure after the phases or waves.
    #[serde(default, rename = "stage")]
    pub stages: Vec<Stage>,
    /// The workloads to run in each stage.
    #[serde(default, rename = "workload")]
    pub workloads: Vec<Workload>,
    /// How long each stage saturates the nodes with direct lookups; `None` skips this.
    pub direct_seconds: Option<u64>,
    /// The deployment that cost estimates assume.
    #[serde(default)]
    pub price: Price,
    /// Whether the report includes computed placement statistics.
    #[serde(default)]
    pub has_rings: bool,
    /// The hypotheses to test.
    #[serde(rename = "hypothesis")]
    pub hypotheses: Vec<Hypothesis>,
}

/// A constant-rate, open-loop load.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Load {
    /// Requests per second.
    pub rate: f64,
    /// The size of the key space.
    pub keys: u64,
}

/// A period under load, which may start with an action.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Phase {
    /// The description in reports.
    pub what: String,
    /// The driver's action, if any.
    #[serde(rename = "do")]
    pub action: Option<Action>,
    /// How long the load continues after the cluster has stabilized.
    pub seconds: u64,
    /// Whether the load uses keys that no warm phase has requested. Cold phases must come last.
    #[serde(default)]
    pub is_cold: bool,
    /// Whether `--quick` omits the phase.
    #[serde(default)]
    pub is_long: bool,
}

/// A claim and its pass threshold.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Hypothesis {
    /// The text of the claim.
    pub claim: String,
    /// Whether the claim is a requirement or a stretch target.
    pub of: HypothesisKind,
    /// The measured quantity.
    pub measure: Measure,
    /// Restricts the measurement to the phases of these actions; unrestricted if empty.
    #[serde(default)]
    pub after: Vec<String>,
    /// The inclusive upper limit.
    pub at_most: Option<f64>,
    /// The inclusive lower limit.
    pub at_least: Option<f64>,
}

impl Scenario {
    /// The names that [`Self::ours`] accepts.
    #[must_use]
    pub fn names() -> Vec<&'static str> {
        NAMES.to_vec()
    }

    /// Returns a built-in scenario, without the phases and hypotheses that only `gcache loadgen` supports.
    #[must_use]
    pub fn ours(name: &str) -> Option<Self> {
        let spec = Spec::built_in(name).filter(|_| NAMES.contains(&name))?;
        Some(Self::from_spec_lossy(spec))
    }

    /// Parses a scenario file.
    ///
    /// # Errors
    /// The file is invalid, or has a load, phase or hypothesis that only `gcache loadgen` supports.
    pub fn read(text: &str) -> Result<Self, String> {
        let spec = Spec::read(text)?;
        let scenario = Self::from_spec_lossy(spec.clone());
        let widened = Spec::from(scenario.clone());
        let is_complete = widened.load == spec.load
            && widened.phases == spec.phases
            && widened.hypotheses.len() == spec.hypotheses.len();
        if is_complete {
            Ok(scenario)
        } else {
            Err(
                "the library cannot express this scenario: run it with gcache loadgen --scenario"
                    .into(),
            )
        }
    }

    /// The default group: the first one in `groups`.
    #[must_use]
    pub fn first_group(&self) -> &str {
        first_group(&self.groups)
    }

    /// Removes the phases, waves and stages that perform one of `actions`.
    #[must_use]
    pub fn without(self, actions: &[Action]) -> Self {
        let operations: Vec<_> = actions.iter().copied().map(Operation::from).collect();
        Self::from_spec_lossy(Spec::from(self).without(&operations))
    }

    /// Removes the long parts and shortens the others.
    #[must_use]
    pub fn quick(self) -> Self {
        Self::from_spec_lossy(Spec::from(self).quick())
    }

    fn from_spec_lossy(spec: Spec) -> Self {
        Self {
            name: spec.name,
            question: spec.question,
            groups: spec.groups,
            load: spec.load.map(|load| Load {
                rate: load.rate,
                keys: load.keys,
            }),
            phases: spec.phases.iter().filter_map(Phase::from_spec).collect(),
            waves: spec.waves,
            stages: spec.stages,
            workloads: spec.workloads,
            direct_seconds: spec.direct_seconds,
            price: spec.price,
            has_rings: spec.has_rings,
            hypotheses: spec
                .hypotheses
                .into_iter()
                .filter_map(Hypothesis::from_spec)
                .collect(),
        }
    }
}

impl Phase {
    fn from_spec(spec: &PhaseSpec) -> Option<Self> {
        let phase = Self {
            what: spec.what.clone(),
            action: spec.operation.and_then(Operation::equivalent),
            seconds: spec.seconds,
            is_cold: spec.is_cold,
            is_long: spec.is_long,
        };
        (PhaseSpec::from(phase.clone()) == *spec).then_some(phase)
    }
}

impl Hypothesis {
    fn from_spec(spec: HypothesisSpec) -> Option<Self> {
        let Metric::Basic(measure) = spec.measure else {
            return None;
        };
        Some(Self {
            claim: spec.claim,
            of: spec.of,
            measure,
            after: spec.after,
            at_most: spec.at_most.or(spec.below.map(f64::next_down)),
            at_least: spec.at_least,
        })
    }
}

impl From<Scenario> for Spec {
    fn from(scenario: Scenario) -> Self {
        Self {
            name: scenario.name,
            question: scenario.question,
            groups: scenario.groups,
            load: scenario.load.map(|load| LoadSpec {
                rate: load.rate,
                keys: load.keys,
                client: Client::NoRetries,
                fill_cache: false,
            }),
            phases: scenario.phases.into_iter().map(Into::into).collect(),
            waves: scenario.waves,
            stages: scenario.stages,
            workloads: scenario.workloads,
            direct_seconds: scenario.direct_seconds,
            price: scenario.price,
            has_rings: scenario.has_rings,
            hypotheses: scenario.hypotheses.into_iter().map(Into::into).collect(),
            omitted: Vec::new(),
        }
    }
}

impl From<Phase> for PhaseSpec {
    fn from(phase: Phase) -> Self {
        Self {
            what: phase.what,
            operation: phase.action.map(Operation::from),
            seconds: phase.seconds,
            is_cold: phase.is_cold,
            is_long: phase.is_long,
            ..Self::default()
        }
    }
}

impl From<Hypothesis> for HypothesisSpec {
    fn from(hypothesis: Hypothesis) -> Self {
        Self {
            claim: hypothesis.claim,
            of: hypothesis.of,
            measure: Metric::Basic(hypothesis.measure),
            after: hypothesis.after,
            at_most: hypothesis.at_most,
            below: None,
            at_least: hypothesis.at_least,
            stretch: None,
            scope: String::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::loadgen::experiments::scenario::spec::tests::MINIMAL;

    #[test]
    fn the_public_types_refuse_a_file_that_they_would_weaken() {
        for name in Scenario::names() {
            assert_eq!(Scenario::ours(name).unwrap().name, name);
        }
        assert_eq!(
            Scenario::read(MINIMAL).unwrap().phases[0].action,
            Some(Action::CutZone)
        );
        for (old, new) in [
            ("cut-zone", "cut-primary-zone"),
            ("keys=1", "keys=1\nclient='failover'"),
            ("failed-percent", "recovery-seconds"),
        ] {
            let reason = Scenario::read(&MINIMAL.replace(old, new)).unwrap_err();
            assert!(reason.contains("gcache loadgen --scenario"), "{reason}");
        }
    }
}
