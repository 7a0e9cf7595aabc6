//! Samples, and the ratios that follow from them. Pure.

use serde::Serialize;

use super::plan::{Case, Measure, Role};
use crate::rounds::{Ratio, median};

/// The share of the machine that unrelated processes may use during a sample.
pub(crate) const MAX_OTHER_CPU_PERCENT: f64 = 15.0;

/// One system in one round. CPU times are per key read.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct Sample {
    pub(crate) keys_per_second: f64,
    /// Of a round trip, which carries all commands that a connection has in flight.
    pub(crate) p99_us: f64,
    pub(crate) p50_us: f64,
    /// By kind of server process. For misses, these include PostgreSQL.
    pub(crate) processes_cpu_us: Vec<(&'static str, f64)>,
    pub(crate) client_cpu_us: f64,
    /// The share of the keys that the frontend served from its near cache.
    pub(crate) local_share: Option<f64>,
    /// The mean number of calls in a message from the frontend to a node.
    pub(crate) batch_calls: Option<f64>,
    /// CPU time of unrelated processes, as a share of all cores.
    pub(crate) other_cpu_percent: f64,
}

impl Sample {
    pub(crate) fn servers_cpu_us(&self) -> f64 {
        self.processes_cpu_us.iter().map(|(_, cpu_us)| cpu_us).sum()
    }

    /// Combines turns of equal duration into the sample of their round.
    pub(crate) fn of_turns(turns: &[Self]) -> Self {
        let mean = |number: &dyn Fn(&Self) -> f64| {
            turns.iter().map(number).sum::<f64>() / turns.len() as f64
        };
        let keys_per_second = mean(&|it| it.keys_per_second);
        let per_key = |number: &dyn Fn(&Self) -> f64| {
            mean(&|it| number(it) * it.keys_per_second) / keys_per_second
        };
        let optional = |number: &dyn Fn(&Self) -> Option<f64>| {
            Some(median(turns.iter().filter_map(number))).filter(|median| !median.is_nan())
        };
        let processes = turns[0].processes_cpu_us.iter().enumerate();
        let processes = processes
            .map(|(index, (name, _))| (*name, per_key(&|it| it.processes_cpu_us[index].1)));
        Self {
            keys_per_second,
            p99_us: mean(&|it| it.p99_us),
            p50_us: mean(&|it| it.p50_us),
            processes_cpu_us: processes.collect(),
            client_cpu_us: per_key(&|it| it.client_cpu_us),
            local_share: optional(&|it| it.local_share),
            batch_calls: optional(&|it| it.batch_calls),
            other_cpu_percent: mean(&|it| it.other_cpu_percent),
        }
    }

    pub(crate) fn is_disturbed(&self) -> bool {
        self.other_cpu_percent > MAX_OTHER_CPU_PERCENT
    }

    fn measure(&self, measure: Measure) -> f64 {
        match measure {
            Measure::ServerCpu => 1e6 / self.servers_cpu_us(),
            Measure::Throughput => self.keys_per_second,
        }
    }
}

/// The samples of one system, by round.
#[derive(Debug, Serialize)]
pub(crate) struct Series {
    pub(crate) role: Role,
    pub(crate) samples: Vec<Sample>,
}

impl Series {
    pub(crate) fn median(&self, number: impl Fn(&Sample) -> f64) -> f64 {
        median(self.samples.iter().map(number))
    }

    /// The median of the rounds that have the number, if any has.
    pub(crate) fn optional(&self, number: impl Fn(&Sample) -> Option<f64>) -> Option<f64> {
        Some(median(self.samples.iter().filter_map(number))).filter(|median| !median.is_nan())
    }
}

#[derive(Debug, Serialize)]
pub(crate) struct Comparison {
    #[serde(flatten)]
    pub(crate) case: Case,
    pub(crate) series: Vec<Series>,
}

/// The measure of a gcache deployment, divided by that of a peer.
pub(crate) struct Outcome {
    pub(crate) subject: Role,
    pub(crate) peer: Role,
    pub(crate) ratio: Ratio,
}

impl Comparison {
    /// `samples` is by role and then by round.
    pub(crate) fn new(case: Case, samples: Vec<Vec<Sample>>) -> Self {
        let series = case.roles().zip(samples);
        let series = series.map(|(role, samples)| Series { role, samples });
        Self {
            series: series.collect(),
            case,
        }
    }

    /// The samples of one of the case's roles.
    pub(crate) fn series(&self, role: Role) -> &Series {
        let found = self.series.iter().find(|it| it.role == role);
        found.expect("every role of the case is measured")
    }

    fn outcome(&self, subject: Role, peer: Role) -> Outcome {
        let measure = self.case.measure;
        let [ours, theirs] = [subject, peer].map(|role| &self.series(role).samples);
        let rounds = ours.iter().zip(theirs);
        let ratio = Ratio::of(rounds.map(|(a, b)| a.measure(measure) / b.measure(measure)));
        Outcome {
            subject,
            peer,
            ratio,
        }
    }

    /// Each subject against each peer.
    pub(crate) fn outcomes(&self) -> impl Iterator<Item = Outcome> {
        self.case.peers.iter().flat_map(move |&peer| {
            let subjects = self.case.subjects.iter();
            subjects.map(move |&subject| self.outcome(subject, peer))
        })
    }
}

/// The latency of a `DELETE` over all rounds.
#[derive(Debug, Serialize)]
pub(crate) struct Invalidation {
    /// Frontends that have the key in their near cache.
    pub(crate) holders: usize,
    pub(crate) count: u64,
    pub(crate) p50_us: u64,
    pub(crate) p99_us: u64,
}

/// Resident bytes per entry, beyond its key and value.
#[derive(Debug, Serialize)]
pub(crate) struct Memory {
    pub(crate) gcache: f64,
    pub(crate) redis: f64,
    pub(crate) memcached: f64,
}

/// One run.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Results {
    pub(crate) date: String,
    pub(crate) machine: String,
    pub(crate) versions: Vec<(&'static str, String)>,
    pub(crate) seconds: f64,
    pub(crate) comparisons: Vec<Comparison>,
    pub(crate) invalidations: Vec<Invalidation>,
    pub(crate) memory: Option<Memory>,
    /// The cases that failed, with the cause.
    pub(crate) failures: Vec<String>,
}

impl Results {
    pub(crate) fn samples(&self) -> impl Iterator<Item = &Sample> {
        let series = self.comparisons.iter().flat_map(|it| &it.series);
        series.flat_map(|it| &it.samples)
    }
}
