//! Latency at the same rate: gcache and its rivals are asked so many times a second, whether or not earlier requests
//! are answered, and a latency counts from when its request was due (`gcache loadgen`, which asks all of them alike).

use std::process::Command;

use anyhow::{Context, ensure};
use serde::Serialize;
use serde_json::Value;

use super::Comparison;
use super::contestants::{CEILING, GCACHE, GROUPCACHE, NGINX};
use super::matrix::CONNECTIONS;
use crate::place::Place;
use crate::rounds::{Contest, Ratio, Scale, Setting, median, note};
use crate::servers::Contestant;
use crate::workload::Data;

/// Rates are multiples of this.
const STEP: f64 = 1000.0;

/// What all did at one rate.
#[derive(Serialize)]
pub(crate) struct Pace {
    pub(crate) requests_per_second: f64,
    pub(crate) connections: usize,
    pub(crate) rivals: Vec<Paced>,
}

/// What one did with so many cores: medians, and the samples they are of.
#[derive(Serialize)]
pub(crate) struct Paced {
    #[serde(flatten)]
    pub(crate) setting: Setting,
    /// Whether this is the setting with which its 99th percentile is lowest.
    pub(crate) counts: bool,
    pub(crate) p50_us: f64,
    pub(crate) p99_us: f64,
    pub(crate) errors: u64,
    /// Its 99th percentile over that of our better setting.
    pub(crate) over_gcache: Ratio,
    samples: Vec<Sample>,
}

/// One slot.
#[derive(Serialize)]
struct Sample {
    p50_us: f64,
    p99_us: f64,
    p99_9_us: f64,
    /// Requests without an answer of status 200.
    errors: u64,
    /// The load generator sent so many more than a millisecond after they were due.
    late: u64,
}

impl Pace {
    /// What one did with the setting that counts.
    pub(crate) fn best(&self, name: &str) -> Option<&Paced> {
        let mut rivals = self.rivals.iter();
        rivals.find(|rival| rival.counts && rival.setting.name == name)
    }
}

/// Half of what the slowest serves, so that nobody is near his end.
pub(super) fn rate(comparison: &Comparison) -> f64 {
    let all = [GCACHE, NGINX, GROUPCACHE];
    let best = all.iter().filter_map(|name| comparison.best(name));
    let served = best.map(|it| it.requests_per_second);
    let half = served.fold(f64::INFINITY, f64::min) / 2.0;
    (half / STEP).floor().max(1.0) * STEP
}

/// Measures all but the ceiling.
pub(super) async fn measure(
    place: &Place,
    scale: &Scale,
    (data, requests_per_second): (Data, f64),
    contestants: &[Contestant],
) -> anyhow::Result<Pace> {
    let caches = contestants.iter().filter(|it| it.setting.name != CEILING);
    let caches: Vec<&Contestant> = caches.collect();
    let samples = scale.in_turns(scale.repeats, caches.len(), async |at| {
        let asked = (data, requests_per_second);
        let sample = ask(place, scale, asked, caches[at])?;
        let Setting { name, workers } = caches[at].setting;
        note(&format!(
            "{requests_per_second}/s: {name} with {workers} workers, p99 {} µs",
            sample.p99_us
        ));
        Ok(sample)
    });
    let settings: Vec<Setting> = caches.iter().map(|it| it.setting).collect();
    Ok(Pace {
        requests_per_second,
        connections: CONNECTIONS,
        rivals: summarize(&settings, samples.await?),
    })
}

fn summarize(settings: &[Setting], samples: Vec<Vec<Sample>>) -> Vec<Paced> {
    // The lower the better.
    let speeds = Contest::new(settings, &samples, |sample| 1.0 / sample.p99_us);
    let ours = speeds.better(GCACHE);
    let paced = |(at, samples): (usize, Vec<Sample>)| Paced {
        setting: settings[at],
        counts: speeds.counts(at),
        p50_us: median(samples.iter().map(|sample| sample.p50_us)),
        p99_us: median(samples.iter().map(|sample| sample.p99_us)),
        errors: samples.iter().map(|sample| sample.errors).sum(),
        over_gcache: speeds.over(ours, at),
        samples,
    };
    samples.into_iter().enumerate().map(paced).collect()
}

fn ask(
    place: &Place,
    scale: &Scale,
    (data, rate): (Data, f64),
    contestant: &Contestant,
) -> anyhow::Result<Sample> {
    let report = place.folder().join("pace.json");
    let url = format!("http://{}", contestant.server.address);
    let output = Command::new(place.gcache())
        .args(["loadgen", "--url", &url, "--group", "rows"])
        .args(["--keys", &data.keys.to_string()])
        .args(["--key-format", &format!("{}{{}}", data.start)])
        .args(["--rate", &rate.to_string(), "--arrivals", "poisson"])
        .args(["--max-connections", &CONNECTIONS.to_string()])
        .args(["--warmup", "500ms"])
        .args(["--duration", &format!("{}s", scale.seconds)])
        .arg("--json")
        .arg(&report)
        .output()
        .context("gcache runs")?;
    let said = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "gcache loadgen: {said}");
    let report: Value = serde_json::from_slice(&std::fs::read(&report)?)?;
    let number = |path: &str| {
        let number = report.pointer(path).and_then(Value::as_u64);
        number.with_context(|| format!("{path} in the report of gcache loadgen"))
    };
    Ok(Sample {
        p50_us: number("/latency_us/p50")? as f64,
        p99_us: number("/latency_us/p99")? as f64,
        p99_9_us: number("/latency_us/p99_9")? as f64,
        errors: number("/requests")? - number("/statuses/200").unwrap_or(0),
        late: number("/late_requests")?,
    })
}
