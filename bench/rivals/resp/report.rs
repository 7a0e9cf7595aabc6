//! The results of the RESP comparison, as Markdown and JSON.

use std::path::Path;

use anyhow::Context;
use serde::Serialize;

use super::load::Sample;
use super::servers::System;
use super::{Comparison, DATA};
use crate::report::{said, table};
use crate::rounds::{Contest, Ratio, Scale, median};
use crate::servers::cores;

const NODE_PACKAGES: &str = "[process.version, ...['redis', 'pg'].map(name => name + ' ' + require(name + '/package.json').version)].join(', ')";

#[derive(Serialize)]
pub(crate) struct Report {
    date: String,
    machine: String,
    versions: Vec<(&'static str, String)>,
    scale: Scale,
    comparisons: Vec<Comparison>,
}

impl Report {
    pub(super) fn new(
        scale: Scale,
        postgres_version: String,
        comparisons: Vec<Comparison>,
    ) -> Self {
        let profile = if cfg!(debug_assertions) {
            "debug"
        } else {
            "release"
        };
        Self {
            date: said("date", &["-u", "+%F %H:%M UTC"]),
            machine: format!("{} cores, {}", cores(), said("uname", &["-srm"])),
            versions: vec![
                (
                    "gcache",
                    format!("{}, {profile} build", env!("CARGO_PKG_VERSION")),
                ),
                ("Valkey", said("valkey-server", &["--version"])),
                ("twemproxy", said("nutcracker", &["--version"])),
                ("PostgreSQL", postgres_version),
                ("Node.js", said("node", &["--print", NODE_PACKAGES])),
            ],
            scale,
            comparisons,
        }
    }

    /// Whether the time limit has left every case all its rounds.
    pub(crate) fn is_complete(&self) -> bool {
        let mut comparisons = self.comparisons.iter();
        comparisons.all(|comparison| comparison.rounds() >= self.scale.repeats)
    }

    /// Writes `resp.json` and `resp.md`.
    pub(crate) fn write(&self, folder: &Path) -> anyhow::Result<()> {
        std::fs::create_dir_all(folder)
            .with_context(|| format!("cannot create {}", folder.display()))?;
        std::fs::write(
            folder.join("resp.json"),
            serde_json::to_string(self)? + "\n",
        )?;
        std::fs::write(folder.join("resp.md"), self.markdown())?;
        Ok(())
    }

    pub(crate) fn markdown(&self) -> String {
        let Scale {
            repeats, seconds, ..
        } = self.scale;
        let mut text = format!(
            "# Redis protocol benchmark\n\n{}, {}. `./justw bench-rivals --only resp --repeats {repeats} --seconds {seconds}`.\n\n\
             Uniform reads of {} cached values of {} B over loopback, with one worker thread per process. PostgreSQL runs a\n\
             prepared primary-key SELECT and is never pipelined. Figures are medians of interleaved rounds, with their range.\n\n",
            self.date, self.machine, DATA.keys, DATA.value_bytes
        );
        for (name, version) in &self.versions {
            text += &format!("- {name}: {version}\n");
        }
        let goals = self.comparisons.iter().flat_map(Comparison::goals);
        text += "\n## Goals\n\nKeys per CPU second, gcache divided by the other system.\n\n";
        text += &table(
            &[
                "Load",
                "CPU time of",
                "Compared with",
                "Goal",
                "Measured",
                "Result",
            ],
            goals,
        );
        text + &self
            .comparisons
            .iter()
            .map(Comparison::markdown)
            .collect::<String>()
    }
}

impl Comparison {
    fn rounds(&self) -> usize {
        self.samples[0].len()
    }

    fn counted_processes(&self) -> &'static str {
        if self.case.includes_client {
            "client and servers"
        } else {
            "servers"
        }
    }

    fn keys_per_cpu_second(&self, sample: &Sample) -> f64 {
        let client = if self.case.includes_client {
            sample.client_cpu_us
        } else {
            0.0
        };
        1e6 / (sample.servers_cpu_us() + client)
    }

    fn gcache_over(&self, system: System) -> Ratio {
        let index = self.case.systems.iter().position(|own| *own == system);
        let contest = Contest::new(&[], &self.samples, |sample| {
            self.keys_per_cpu_second(sample)
        });
        contest.over(0, index.expect("a goal names a system of its case"))
    }

    fn goals(&self) -> impl Iterator<Item = Vec<String>> {
        self.case.goals.iter().map(|&(system, goal)| {
            let ratio = self.gcache_over(system);
            let result = if ratio.median >= goal {
                "met"
            } else {
                "**missed**"
            };
            vec![
                self.case.name.to_owned(),
                self.counted_processes().to_owned(),
                system.to_string(),
                format!("{goal} ×"),
                ratio.to_string(),
                result.to_owned(),
            ]
        })
    }

    fn markdown(&self) -> String {
        let load = self.case.load;
        let is_sequential = load.connections * load.depth == 1;
        let per_cpu_second = format!("Keys per CPU second of {}", self.counted_processes());
        let mut columns = vec![
            "System",
            &per_cpu_second,
            "gcache over it",
            "Servers, µs per key",
            "Client, µs per key",
            "Keys/s",
        ];
        columns.extend(is_sequential.then_some("Mean latency, µs"));
        let rows = self
            .case
            .systems
            .iter()
            .zip(&self.samples)
            .map(|(&system, samples)| {
                let ratio =
                    (system != System::Gcache).then(|| self.gcache_over(system).to_string());
                let rate = median(samples.iter().map(|sample| sample.keys_per_second));
                let mut row = vec![
                    system.to_string(),
                    with_range(
                        samples
                            .iter()
                            .map(|sample| self.keys_per_cpu_second(sample)),
                    ),
                    ratio.unwrap_or_default(),
                    server_times(samples),
                    format!(
                        "{:.2}",
                        median(samples.iter().map(|sample| sample.client_cpu_us))
                    ),
                    format!("{rate:.0}"),
                ];
                row.extend(is_sequential.then(|| format!("{:.0}", 1e6 / rate)));
                row
            });
        let other = self
            .samples
            .iter()
            .flatten()
            .map(|sample| sample.other_cpu_percent);
        format!(
            "\n## {}\n\n{}\nRounds: {}. Unrelated processes used up to {:.0}% of the machine.\n",
            self.case.name,
            table(&columns, rows),
            self.rounds(),
            other.fold(0.0, f64::max)
        )
    }
}

fn with_range(values: impl Iterator<Item = f64> + Clone) -> String {
    let lowest = values.clone().fold(f64::INFINITY, f64::min);
    let highest = values.clone().fold(0.0, f64::max);
    format!("{:.0} ({lowest:.0} to {highest:.0})", median(values))
}

/// The servers' CPU time per key, and that of each process if there are several.
fn server_times(samples: &[Sample]) -> String {
    let total = median(samples.iter().map(Sample::servers_cpu_us));
    let processes = &samples[0].processes_cpu_us;
    if processes.len() == 1 {
        return format!("{total:.2}");
    }
    let parts = processes.iter().enumerate().map(|(index, (name, _))| {
        let own = median(
            samples
                .iter()
                .map(|sample| sample.processes_cpu_us[index].1),
        );
        format!("{name} {own:.2}")
    });
    format!("{total:.2} ({})", parts.collect::<Vec<_>>().join(", "))
}
