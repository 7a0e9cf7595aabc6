//! Resolves the target, group and rate of consecutive phases.

use super::load_target::LoadTarget;
use crate::experiments::scenario::measure::{Measure, Metric};
use crate::experiments::scenario::spec::{Load, Phase, Scenario};

/// Consecutive phases with the same load.
pub(super) struct LoadSegment<'a> {
    pub(super) target: LoadTarget,
    pub(super) group: &'a str,
    pub(super) load: Load,
    /// Whether to wait for the requests that are outstanding when the last phase ends.
    pub(super) should_drain: bool,
}

impl<'a> LoadSegment<'a> {
    /// Resolves the load of `phases`. The error is the reason for skipping them.
    pub(super) fn new(
        scenario: &'a Scenario,
        load: &Load,
        phases: &'a [Phase],
        target: &LoadTarget,
    ) -> Result<Self, &'static str> {
        let phase_load = phases[0].load.as_ref();
        if phase_load.is_some() && target.group.is_some() {
            return Err("requires the scenario's own groups");
        }
        let target = if phases[0].is_cold {
            target
                .with_cold_keys()
                .ok_or("an existing group has no keys that are known to be uncached")?
        } else {
            target.clone()
        };
        let recovery = Metric::Basic(Measure::RecoverySeconds);
        Ok(Self {
            target,
            group: phase_load
                .map_or_else(|| scenario.first_group(), |phase_load| &phase_load.group),
            load: Load {
                rate: phase_load.map_or(load.rate, |phase_load| phase_load.rate),
                keys: phase_load.map_or(load.keys, |phase_load| phase_load.keys),
                ..load.clone()
            },
            should_drain: scenario
                .hypotheses
                .iter()
                .any(|hypothesis| hypothesis.measure == recovery),
        })
    }
}
