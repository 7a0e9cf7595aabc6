//! Samples under an external HTTP load generator: wrk or `gcache loadgen`. A failed request is an error.

use std::net::SocketAddr;
use std::process::Command;

use anyhow::{Context, ensure};
use serde_json::Value;

use super::load::Outcome;
use super::meter::{Meter, Processes};
use super::plan::Load;
use super::results::Sample;
use super::rows;
use crate::place::Place;
use crate::wrk::{self, Seen};

const LOADGEN_WARM_UP_MS: u64 = 500;

/// One contestant's turn.
pub(super) struct Turn<'a> {
    pub(super) place: &'a Place,
    pub(super) load: Load,
    pub(super) servers: Vec<SocketAddr>,
    pub(super) processes: Processes,
    pub(super) seconds: u64,
}

impl Turn<'_> {
    /// Loads all servers at once. Latencies are those of the slowest.
    pub(super) fn wrk(&self, threads: usize) -> anyhow::Result<Outcome> {
        let (load, data) = (self.load, rows::data(self.load.dataset));
        let requests = if load.keys_per_command > 1 {
            data.bodies_file(self.place, load.keys_per_command)
        } else if load.is_one_key {
            data.paths_file(self.place, 1)
        } else if load.dataset.is_zipf {
            data.paths_file(self.place, data.keys)
        } else {
            data.uniform_file(self.place)
        };
        let wrk = wrk::Load {
            requests: &requests?,
            threads,
            connections: load.connections,
        };
        let meter = Meter::start(&self.processes, std::process::id());
        let runs = std::thread::scope(|scope| {
            let spawn = |&server| scope.spawn(move || wrk.run(server, self.seconds));
            let threads: Vec<_> = self.servers.iter().map(spawn).collect();
            let runs = threads
                .into_iter()
                .map(|it| it.join().expect("it does not panic"));
            runs.collect::<anyhow::Result<Vec<_>>>()
        })?;
        let errors: u64 = runs.iter().map(|it| it.errors).sum();
        ensure!(errors == 0, "{errors} requests failed");
        let keys_read =
            runs.iter().map(|it| it.requests).sum::<u64>() * load.keys_per_command as u64;
        let rate: f64 = runs.iter().map(Seen::per_second).sum();
        let slowest = runs
            .iter()
            .max_by_key(|it| it.p99_us)
            .context("no server")?;
        let sample = Sample {
            keys_per_second: rate * load.keys_per_command as f64,
            p50_us: slowest.p50_us as f64,
            ..meter.finish(keys_read, slowest.p99_us as f64)?
        };
        Ok(Outcome { sample, keys_read })
    }

    /// Sends Poisson arrivals to the first server. Latency counts from the scheduled send time.
    pub(super) fn loadgen(&self, rate: u64) -> anyhow::Result<Outcome> {
        let data = rows::data(self.load.dataset);
        let report = self.place.folder().join("loadgen.json");
        let meter = Meter::start(&self.processes, std::process::id());
        let output = Command::new(self.place.gcache())
            .args(["loadgen", "--url", &format!("http://{}", self.servers[0])])
            .args(["--group", "rows", "--keys", &data.keys.to_string()])
            .args(["--key-format", &format!("{}{{}}", data.start)])
            .args(["--rate", &rate.to_string(), "--arrivals", "poisson"])
            .args(["--max-connections", &self.load.connections.to_string()])
            .args(["--warmup", &format!("{LOADGEN_WARM_UP_MS}ms")])
            .args(["--duration", &format!("{}s", self.seconds), "--json"])
            .arg(&report)
            .output()
            .context("cannot run gcache loadgen")?;
        let stderr = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "gcache loadgen: {stderr}");
        let report: Value = serde_json::from_slice(&std::fs::read(&report)?)?;
        let number = |path: &str| {
            let number = report.pointer(path).and_then(Value::as_u64);
            number.with_context(|| format!("the report of gcache loadgen lacks {path}"))
        };
        let requests = number("/requests")?;
        let errors = requests - number("/statuses/200").unwrap_or(0);
        ensure!(errors == 0, "{errors} requests failed");
        // The CPU time includes the warm-up, which the report omits.
        let keys_read = requests + rate * LOADGEN_WARM_UP_MS / 1000;
        let sample = Sample {
            keys_per_second: requests as f64 / self.seconds as f64,
            p50_us: number("/latency_us/p50")? as f64,
            ..meter.finish(keys_read, number("/latency_us/p99")? as f64)?
        };
        Ok(Outcome { sample, keys_read })
    }
}
