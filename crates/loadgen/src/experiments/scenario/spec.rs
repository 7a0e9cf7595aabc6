//! The scenario file format, its validation, and the built-in scenarios. Pure.

use serde::{Deserialize, Serialize};

use super::action::Action;
use super::measure::Metric;
use super::{durations, ranges};
use crate::Client;
use gcache_runtime::config::{Prices, from_toml};

const BUILT_IN: &[(&str, &str)] = &[
    ("scaling", include_str!("../scenarios/scaling.toml")),
    ("stampede", include_str!("../scenarios/stampede.toml")),
    ("fault", include_str!("../scenarios/fault.toml")),
    ("zone", include_str!("../scenarios/zone.toml")),
    (
        "zone-balancer",
        include_str!("../scenarios/zone-balancer.toml"),
    ),
    (
        "zone-primary",
        include_str!("../scenarios/zone-primary.toml"),
    ),
    ("cost", include_str!("../scenarios/cost.toml")),
];

/// A scenario file.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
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
    #[serde(default, rename = "phase")]
    pub(crate) phases: Vec<Phase>,
    /// The bursts of concurrent requests, one per `[[wave]]` table.
    #[serde(default, rename = "wave")]
    pub waves: Vec<Wave>,
    /// The cluster sizes to measure after the phases or waves.
    #[serde(default, rename = "stage")]
    pub(crate) stages: Vec<Stage>,
    /// The workloads to run in each stage.
    #[serde(default, rename = "workload")]
    pub(crate) workloads: Vec<Workload>,
    /// How long each stage saturates the nodes with direct lookups; `None` skips this.
    #[serde(default, deserialize_with = "durations::optional_seconds")]
    pub(crate) direct_seconds: Option<u64>,
    /// The deployment that cost estimates assume.
    #[serde(default)]
    pub price: Price,
    /// Whether the report includes computed placement statistics.
    #[serde(default)]
    pub(crate) has_rings: bool,
    #[serde(rename = "hypothesis")]
    pub(crate) hypotheses: Vec<Hypothesis>,
    /// The parts that `--quick` and `--without` removed.
    #[serde(skip)]
    pub omitted: Vec<Omission>,
}

/// The open-loop load that runs during the phases.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Load {
    /// Requests per second.
    pub rate: f64,
    /// The number of distinct keys.
    pub keys: u64,
    /// How slow and failed requests are handled.
    #[serde(default)]
    pub client: Client,
    /// Whether the warm-up runs until the caches evict, instead of requesting each key once.
    #[serde(default)]
    pub(crate) fill_cache: bool,
}

/// A period under load, which may start with an action.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Phase {
    pub(crate) what: String,
    #[serde(rename = "do")]
    pub(crate) action: Option<Action>,
    /// A command and its arguments for the driver's control socket, instead of `do`.
    #[serde(default)]
    pub(crate) command: Vec<String>,
    /// The minimum time from the command until `seconds` starts to count.
    #[serde(default, deserialize_with = "durations::seconds")]
    pub(crate) hold_seconds: u32,
    /// How long the load continues after the cluster has stabilized.
    #[serde(deserialize_with = "durations::seconds")]
    pub(crate) seconds: u64,
    /// Whether the load uses keys that no warm phase has requested. Cold phases must come last.
    #[serde(default)]
    pub(crate) is_cold: bool,
    /// Whether `--quick` omits the phase.
    #[serde(default)]
    pub(crate) is_long: bool,
    /// Replaces `[load]`. Consecutive phases with the same load share one warm-up.
    pub(crate) load: Option<PhaseLoad>,
}

impl Phase {
    fn validate_ranges(&self) -> Result<(), String> {
        ranges::check_seconds("seconds", self.seconds)?;
        ranges::check_seconds("hold_seconds", self.hold_seconds.into())?;
        self.load
            .as_ref()
            .map_or(Ok(()), |load| ranges::check_load(load.rate, load.keys))
    }

    /// The name of the action in reports and in `after`; empty if the phase has no action.
    pub(crate) fn action_name(&self) -> String {
        self.action
            .as_ref()
            .map_or_else(|| self.command.join(" "), ToString::to_string)
    }
}

/// A phase's own load.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct PhaseLoad {
    /// One of the scenario's groups.
    pub(crate) group: String,
    /// Requests per second.
    pub(crate) rate: f64,
    pub(crate) keys: u64,
}

/// A claim and the thresholds that determine whether it holds.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Hypothesis {
    pub(crate) claim: String,
    pub(crate) of: HypothesisKind,
    pub(crate) measure: Metric,
    /// The actions whose phases count; all actions if empty.
    #[serde(default)]
    pub(crate) after: Vec<String>,
    pub(crate) at_most: Option<f64>,
    /// An exclusive upper bound.
    pub(crate) below: Option<f64>,
    pub(crate) at_least: Option<f64>,
    /// A stricter, inclusive bound. It is reported and does not affect the verdict.
    pub(crate) stretch: Option<f64>,
    /// The conditions under which the claim is measured, for the report.
    #[serde(default)]
    pub(crate) scope: String,
}

impl Hypothesis {
    pub(crate) fn has_upper_bound(&self) -> bool {
        self.at_most.or(self.below).is_some()
    }

    pub(crate) fn is_violated_by(&self, value: f64) -> bool {
        self.at_most.is_some_and(|bound| value > bound)
            || self.below.is_some_and(|bound| value >= bound)
            || self.at_least.is_some_and(|bound| value < bound)
    }

    /// Whether phases with this action count.
    pub(crate) fn covers(&self, action: &str) -> bool {
        if self.after.is_empty() {
            !action.is_empty()
        } else {
            self.after.iter().any(|named| named == action)
        }
    }

    fn validate(&self) -> Result<(), String> {
        let problem = if self.at_most.and(self.below).is_some() {
            "at_most and below cannot be combined"
        } else if matches!(self.measure, Metric::Run(_)) && !self.after.is_empty() {
            "a run-* measure covers the whole run: remove after"
        } else if self.stretch.is_some() && !self.has_upper_bound() && self.at_least.is_none() {
            "stretch requires at_most, below or at_least"
        } else if [self.at_most, self.below, self.at_least, self.stretch]
            .into_iter()
            .flatten()
            .any(f64::is_nan)
        {
            "a bound must be a number"
        } else if !self.has_upper_bound() && self.at_least.is_none() {
            "expected a bound: at_most, below or at_least"
        } else if self.at_least.is_some_and(|min| {
            self.at_most.is_some_and(|max| min > max)
                || self.below.is_some_and(|below| min >= below)
        }) {
            "no value satisfies both bounds"
        } else {
            return Ok(());
        };
        Err(format!("hypothesis {:?}: {problem}", self.claim))
    }
}

/// A phase, wave or stage that a flag removed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Omission {
    /// `NAME: omitted by FLAG`.
    pub text: String,
    /// The action of a phase; `None` for a wave or a stage.
    pub(crate) phase_action: Option<String>,
}

impl Scenario {
    /// The names of the built-in scenarios.
    pub fn names() -> Vec<&'static str> {
        BUILT_IN.iter().map(|(name, _)| *name).collect()
    }

    /// Returns the built-in scenario with this name, if there is one.
    pub fn built_in(name: &str) -> Option<Self> {
        let (_, text) = BUILT_IN.iter().find(|(other, _)| *other == name)?;
        Some(Self::read(text).expect("a test parses every built-in scenario"))
    }

    /// Parses and validates a scenario file.
    pub fn read(text: &str) -> Result<Self, String> {
        let scenario: Self = from_toml(text)?;
        let (phases, waves) = (scenario.phases.len(), scenario.waves.len());
        if phases > 0 && waves > 0 || phases + waves + scenario.stages.len() == 0 {
            return Err("expected at least one [[phase]], [[wave]] or [[stage]]; phases and waves cannot be combined".into());
        }
        let has_action = |wave: &Wave| wave.action.is_some();
        if !scenario.waves.is_sorted_by_key(has_action) {
            return Err(
                "waves with an action must come last, because replaced nodes lose their counters"
                    .into(),
            );
        }
        if !scenario.phases.is_sorted_by_key(|phase| phase.is_cold) {
            return Err("phases with is_cold must come last".into());
        }
        if scenario.load.is_none() && !scenario.phases.is_empty() {
            return Err("phases require a [load] section".into());
        }
        scenario.validate_ranges()?;
        scenario.validate_actions()?;
        scenario.validate_failovers()?;
        scenario.validate_commands()?;
        scenario
            .hypotheses
            .iter()
            .try_for_each(Hypothesis::validate)?;
        Ok(scenario)
    }

    fn validate_ranges(&self) -> Result<(), String> {
        let named = |kind: &str, name: &str, result: Result<(), String>| {
            result.map_err(|reason| format!("{kind} {name:?}: {reason}"))
        };
        if let Some(load) = &self.load {
            ranges::check_load(load.rate, load.keys)
                .map_err(|reason| format!("[load]: {reason}"))?;
        }
        for phase in &self.phases {
            named("phase", &phase.what, phase.validate_ranges())?;
        }
        for wave in &self.waves {
            named("wave", &wave.what, ranges::check_wave(wave))?;
        }
        for workload in &self.workloads {
            named("workload", &workload.what, ranges::check_workload(workload))?;
        }
        for stage in &self.stages {
            named("stage", &stage.what, ranges::check_stage(stage))?;
        }
        ranges::check_seconds("direct_seconds", self.direct_seconds.unwrap_or(0))?;
        ranges::check_price(&self.price).map_err(|reason| format!("[price]: {reason}"))
    }

    fn validate_actions(&self) -> Result<(), String> {
        let of_waves = self.waves.iter().flat_map(|wave| &wave.action);
        let of_stages = self.stages.iter().flat_map(|stage| &stage.actions);
        match of_waves.chain(of_stages).find(|it| it.is_for_phases()) {
            Some(action) => Err(format!("only a [[phase]] can do {action}")),
            None => Ok(()),
        }
    }

    fn validate_failovers(&self) -> Result<(), String> {
        let mut previous = None;
        for phase in &self.phases {
            let follows_fault = matches!(previous, Some(Action::PrimaryZone(_)));
            if phase.action == Some(Action::AwaitFailover) && !follows_fault {
                return Err(format!(
                    "phase {:?}: await-failover must directly follow a fault in the primary's zone",
                    phase.what
                ));
            }
            previous = phase.action;
        }
        Ok(())
    }

    fn validate_commands(&self) -> Result<(), String> {
        let has_commands = self.phases.iter().any(|phase| !phase.command.is_empty());
        for phase in &self.phases {
            let problem = if phase.command.is_empty() && phase.hold_seconds > 0 {
                "hold_seconds requires command"
            } else if has_commands && phase.action.is_some() {
                "a scenario with commands cannot use do"
            } else if has_commands && (phase.is_cold || phase.load.is_some()) {
                "a scenario with commands needs one load: remove is_cold and load"
            } else {
                continue;
            };
            return Err(format!("phase {:?}: {problem}", phase.what));
        }
        Ok(())
    }

    /// The default group.
    pub fn first_group(&self) -> &str {
        first_group(&self.groups)
    }

    /// Removes everything that performs one of `actions`.
    pub fn without(mut self, actions: &[Action]) -> Self {
        let is_named = |action: &Action| actions.contains(action);
        self.omit(
            "--without",
            |phase| phase.action.as_ref().is_some_and(is_named),
            |wave| wave.action.as_ref().is_some_and(is_named),
            |stage| stage.actions.iter().any(is_named),
        );
        self
    }

    /// Removes the long parts and shortens the others.
    pub fn quick(mut self) -> Self {
        for phase in &mut self.phases {
            phase.seconds = phase.seconds.div_ceil(2);
        }
        for wave in &mut self.waves {
            wave.times = wave.quick_times.unwrap_or(wave.times);
        }
        self.omit(
            "--quick",
            |phase| phase.is_long,
            |wave| wave.times == 0,
            |stage| stage.is_long,
        );
        self
    }

    /// Moves the matching phases, waves and stages to `omitted`.
    fn omit(
        &mut self,
        flag: &str,
        phase: impl Fn(&Phase) -> bool,
        wave: impl Fn(&Wave) -> bool,
        stage: impl Fn(&Stage) -> bool,
    ) {
        let omission = |name: &str, phase_action| Omission {
            text: format!("{name}: omitted by {flag}"),
            phase_action,
        };
        let phases = self.phases.extract_if(.., |part| phase(part));
        self.omitted
            .extend(phases.map(|part| omission(&part.what, Some(part.action_name()))));
        let waves = self.waves.extract_if(.., |part| wave(part));
        self.omitted
            .extend(waves.map(|part| omission(&part.what, None)));
        let stages = self.stages.extract_if(.., |part| stage(part));
        self.omitted
            .extend(stages.map(|part| omission(&part.what, None)));
    }
}

/// The name of the first group in a groups file; empty if there is none.
pub(crate) fn first_group(groups: &str) -> &str {
    let named = groups.split("[groups.").nth(1);
    named
        .and_then(|rest| rest.split(']').next())
        .unwrap_or_default()
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use gcache_runtime::config::{SourceFile, parse_groups};

    pub(crate) const MINIMAL: &str = "name='x'\nquestion='?'\ngroups=''\n[load]\nrate=1.0\nkeys=1\n\
        [[phase]]\nwhat='partition'\ndo='cut-zone'\nseconds=1\n\
        [[hypothesis]]\nclaim='c'\nof='literal'\nmeasure='failed-percent'\nbelow=1\n";

    #[test]
    fn every_built_in_scenario_and_its_groups_are_valid() {
        for &(name, text) in BUILT_IN {
            let scenario = Scenario::read(text).unwrap_or_else(|error| panic!("{name}: {error}"));
            assert_eq!(scenario.name, name);
            let entries = BUILT_IN.iter().filter(|(other, _)| *other == name);
            assert_eq!(entries.count(), 1, "{name}");
            let groups = parse_groups(SourceFile {
                name,
                text: &scenario.groups,
            });
            let groups = groups.unwrap_or_else(|error| panic!("{name}: {error}"));
            let is_known = |group: &String| groups.iter().any(|(other, _)| other == group);
            let named = scenario.waves.iter().filter_map(|wave| wave.group.as_ref());
            let loads = scenario
                .phases
                .iter()
                .filter_map(|phase| phase.load.as_ref());
            let named = named.chain(loads.map(|load| &load.group));
            let mut named = named.chain(scenario.workloads.iter().map(|workload| &workload.group));
            assert!(named.all(is_known), "{name}");
            for hypothesis in &scenario.hypotheses {
                let bounds = [hypothesis.at_most, hypothesis.below, hypothesis.at_least];
                assert_eq!(bounds.iter().flatten().count(), 1, "{}", hypothesis.claim);
            }
            let quick = scenario.clone().quick();
            let remaining = quick.phases.len() + quick.waves.len() + quick.stages.len();
            assert!(remaining > 2, "{name}");
        }
    }

    #[test]
    fn an_invalid_file_is_rejected_with_the_remedy() {
        for (old, new, expected) in [
            ("cut-zone", "explode", "expected nodes N, frontends N"),
            ("cut-zone", "explode", "isolate-primary-zone"),
            ("do=", "doo=", "doo"),
            ("cut-zone", "await-failover", "must directly follow"),
            ("keys=1", "keys=1\nclient='retry'", "`failover`"),
            ("failed-percent", "speed", "`failed-percent`"),
            ("failed-percent", "speed", "`recovery-seconds`"),
            ("below=1", "below=1\nat_most=1", "cannot be combined"),
            ("below=1", "below=nan", "must be a number"),
            ("below=1", "stretch=1", "stretch requires"),
        ] {
            let reason = Scenario::read(&MINIMAL.replace(old, new)).unwrap_err();
            assert!(reason.contains(expected), "{new}: {reason}");
        }
    }
}

/// A cluster size to measure.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Stage {
    /// The description in reports.
    pub what: String,
    /// The actions that bring the cluster to this size.
    #[serde(default, rename = "do")]
    pub actions: Vec<Action>,
    /// The cluster's CPU capacity, in a unit common to all stages.
    #[serde(default = "one")]
    pub power: f64,
    /// Whether `--quick` omits the stage.
    #[serde(default)]
    pub is_long: bool,
}

fn one() -> f64 {
    1.0
}

/// A request pattern that is measured in each stage.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Workload {
    /// The description in reports.
    pub what: String,
    /// One of the scenario's groups.
    pub group: String,
    /// Requests per second.
    pub rate: f64,
    /// The size of the key space.
    pub keys: u64,
    /// The Zipf exponent of key popularity.
    pub skew: f64,
    /// The duration of the warm-up, and also of the measurement that follows it.
    #[serde(deserialize_with = "durations::seconds")]
    pub seconds: u64,
}

/// The deployment that cost estimates assume.
#[derive(Clone, Copy, Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Price {
    /// Requests per second.
    pub rate: f64,
    /// Cores per node.
    pub cores: f64,
    /// Memory per node, in GiB.
    pub gib: f64,
}

impl Default for Price {
    fn default() -> Self {
        Self {
            rate: 10_000.0,
            cores: 1.0,
            gib: 2.0,
        }
    }
}

impl Price {
    /// The hourly cost in US dollars of `nodes` nodes and the database, at `loads` origin loads per request.
    #[must_use]
    pub(crate) fn hourly(&self, nodes: usize, loads: f64) -> f64 {
        let prices = Prices::ours();
        prices.nodes(nodes, self.cores, self.gib) + prices.loads(loads * self.rate)
    }
}

/// A burst of concurrent requests, distributed round-robin over a set of keys.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Wave {
    /// The description in reports.
    pub what: String,
    /// The number of concurrent callers.
    pub callers: usize,
    /// The number of distinct keys.
    pub keys: u64,
    /// The cache state of the keys before the wave.
    #[serde(default)]
    pub state: Keys,
    /// One of the scenario's groups. Defaults to the first.
    pub group: Option<String>,
    /// A fault to inject while the callers wait.
    #[serde(rename = "do")]
    pub action: Option<Action>,
    /// The delay from the start of the wave to the fault.
    #[serde(default, deserialize_with = "durations::millis")]
    pub after_ms: u64,
    /// Whether the origin query is expected to fail.
    #[serde(default)]
    pub fails: bool,
    /// The number of rounds, each with new keys.
    #[serde(default = "once")]
    pub times: u64,
    /// The number of rounds with `--quick`; 0 omits the wave.
    pub quick_times: Option<u64>,
}

fn once() -> u64 {
    1
}

/// The cache state of a wave's keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Keys {
    /// Never requested before.
    #[default]
    Cold,
    /// Cached, and then deleted.
    Deleted,
    /// Cached, but due for a refresh.
    Expired,
}

/// Whether a hypothesis is a requirement or a stretch target.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum HypothesisKind {
    /// A requirement, as originally stated.
    Literal,
    /// A stricter stretch target.
    Stricter,
}
