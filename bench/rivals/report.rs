//! What is measured how often, and how it is told: Markdown for people, JSON for programs.

use std::path::Path;
use std::process::Command;

use anyhow::Context;
use serde::Serialize;

use crate::goals::{self, Goal};
use crate::markdown::table;
use crate::process::find;
use crate::results::Results;
use crate::rounds::{Scale, note};
use crate::servers::cores;
use crate::{hot, http, lookups, memory, misses, stampede};

/// All results of one run.
#[derive(Serialize)]
pub(crate) struct Report {
    pub(crate) date: String,
    pub(crate) machine: String,
    pub(crate) versions: Vec<(&'static str, String)>,
    pub(crate) scale: Scale,
    /// What was not measured.
    pub(crate) left_out: Vec<String>,
    pub(crate) failures: Vec<String>,
    #[serde(flatten)]
    pub(crate) results: Results,
    pub(crate) goals: Vec<Goal>,
}

impl Report {
    /// An empty one of this machine.
    pub(crate) fn new(scale: Scale) -> Self {
        Self {
            date: said("date", &["-u", "+%F %H:%M UTC"]),
            machine: format!("{} cores, {}", cores(), said("uname", &["-srm"])),
            versions: vec![
                ("gcache", env!("CARGO_PKG_VERSION").to_owned()),
                ("nginx", said("nginx", &["-v"])),
                ("memcached", said("memcached", &["-V"])),
                ("redis", said("redis-server", &["--version"])),
                ("go", said("go", &["version"])),
                (
                    "groupcache",
                    said("dpkg-query", &["-W", "golang-github-golang-groupcache-dev"]),
                ),
            ],
            scale,
            left_out: Vec::new(),
            failures: Vec::new(),
            results: Results::default(),
            goals: Vec::new(),
        }
    }

    /// What a part came to; none if it failed, which is told.
    pub(crate) fn taken<T>(&mut self, part: &str, measured: anyhow::Result<T>) -> Option<T> {
        let failure = match measured {
            Ok(found) => return Some(found),
            Err(error) => format!("{part}: {error:#}"),
        };
        note(&format!("failed: {failure}"));
        self.failures.push(failure);
        None
    }

    /// Holds what was measured against the goals.
    pub(crate) fn judge(&mut self) {
        self.goals = goals::all(&self.results);
    }

    /// Writes `rivals.json` and `rivals.md`.
    pub(crate) fn write(&self, folder: &Path) -> anyhow::Result<()> {
        std::fs::create_dir_all(folder).context("the folder of the results")?;
        let json = serde_json::to_string_pretty(self)? + "\n";
        std::fs::write(folder.join("rivals.json"), json)?;
        std::fs::write(folder.join("rivals.md"), self.markdown())?;
        Ok(())
    }

    /// As people read it: the goals first, every number of the HTTP comparison last.
    pub(crate) fn markdown(&self) -> String {
        let results = &self.results;
        let parts = [
            self.head(),
            self.told_goals(),
            results
                .http
                .as_deref()
                .map(http_overview)
                .unwrap_or_default(),
            results.pace.iter().map(pace_table).collect(),
            results.many.iter().map(many_table).collect(),
            results
                .lookups
                .as_deref()
                .map(lookups_table)
                .unwrap_or_default(),
            results
                .misses
                .as_deref()
                .map(misses_table)
                .unwrap_or_default(),
            results
                .memory
                .as_deref()
                .map(memory_table)
                .unwrap_or_default(),
            results
                .stampede
                .as_deref()
                .map(stampede_table)
                .unwrap_or_default(),
            results.hot.iter().map(hot_table).collect(),
            results.http.iter().flatten().map(http_table).collect(),
        ];
        parts.concat()
    }

    fn head(&self) -> String {
        let Scale {
            repeats, seconds, ..
        } = self.scale;
        let mut text = format!(
            "# Rivals\n\n{}, {}. Medians of {repeats} interleaved rounds of {seconds} s.\n\n",
            self.date, self.machine
        );
        for (name, said) in &self.versions {
            text += &format!("- {name}: {said}\n");
        }
        if !self.left_out.is_empty() {
            text += &format!("\nNot measured: {}.\n", self.left_out.join("; "));
        }
        if !self.failures.is_empty() {
            text += &format!("\nFailed: {}.\n", self.failures.join("; "));
        }
        text + "\n"
    }

    fn told_goals(&self) -> String {
        let rows = self.goals.iter().map(|goal| {
            let met = if goal.is_met { "met" } else { "**missed**" };
            vec![goal.goal.clone(), goal.measured.clone(), met.to_owned()]
        });
        format!("## Goals\n\n{}\n", table(&["goal", "measured", ""], rows))
    }
}

/// The better setting of each rival, a row for each comparison.
fn http_overview(comparisons: &[http::Comparison]) -> String {
    let rivals = [http::NGINX, http::GROUPCACHE, http::CEILING];
    let rows = comparisons.iter().map(|at| {
        let mut row = vec![at.cell.to_string()];
        for rival in [http::GCACHE].iter().chain(&rivals) {
            let best = at.best(rival).map(|it| {
                let (rate, cpu_us) = (it.requests_per_second, it.servers_cpu_us());
                format!("{rate:.0}, {cpu_us:.1} µs")
            });
            row.push(best.unwrap_or_default());
        }
        for rival in rivals {
            let ratio = at.best(rival).map(|it| it.gcache_over_it.to_string());
            row.push(ratio.unwrap_or_default());
        }
        row
    });
    let columns = [
        "",
        http::GCACHE,
        http::NGINX,
        http::GROUPCACHE,
        http::CEILING,
        "gcache over nginx → memcached",
        "over groupcache",
        "over the ceiling",
    ];
    format!(
        "## HTTP GET hits\n\nRequests per second, and processor time of the servers per request, each with the number of \
         cores that serves it best there. Below is all of it.\n\n{}\n",
        table(&columns, rows)
    )
}

fn pace_table(pace: &http::Pace) -> String {
    let rows = pace.rivals.iter().map(|rival| {
        let counts = if rival.counts { "" } else { ", does not count" };
        vec![
            format!("{}, {}{counts}", rival.setting.name, rival.setting.workers),
            format!("{:.0}", rival.p50_us),
            format!("{:.0}", rival.p99_us),
            rival.over_gcache.to_string(),
            rival.errors.to_string(),
        ]
    });
    let columns = [
        "rival, cores of each process",
        "p50 µs",
        "p99 µs",
        "its p99 over that of the better gcache",
        "errors",
    ];
    format!(
        "## HTTP GET hits at the same rate: {} a second over up to {} connections\n\n{}\n",
        pace.requests_per_second,
        pace.connections,
        table(&columns, rows)
    )
}

fn many_table(many: &http::Many) -> String {
    let rows = many.ways.iter().map(|way| {
        let name = format!("{}, {}", way.setting.name, way.setting.workers);
        vec![name, format!("{:.0}", way.keys_per_second)]
    });
    format!(
        "## Many keys in a request to gcache, {} connections\n\n{}\n",
        many.connections,
        table(&["way, cores of frontend and node", "keys/s"], rows)
    )
}

fn hot_table(hot: &hot::Hot) -> String {
    let rows = hot.loads.iter().map(|load| {
        let rate = format!("{:.0}", load.requests_per_second);
        vec![load.name.to_owned(), rate]
    });
    format!(
        "## One key that everybody asks for, two frontends and three nodes of one core each\n\n{}\n",
        table(&["load", "requests/s"], rows)
    )
}

fn http_table(comparison: &http::Comparison) -> String {
    let rows = comparison.rivals.iter().map(|rival| {
        let cpu = rival.cpu_us_per_request.iter();
        let cpu: Vec<_> = cpu.map(|(name, us)| format!("{name} {us:.1}")).collect();
        let counts = if rival.counts { "" } else { ", does not count" };
        vec![
            format!("{}, {}{counts}", rival.setting.name, rival.setting.workers),
            format!("{:.0}", rival.requests_per_second),
            format!("{:.0}", rival.p50_us),
            format!("{:.0}", rival.p99_us),
            rival.gcache_over_it.to_string(),
            rival.errors.to_string(),
            format!("{:.1}", rival.servers_cpu_us()),
            cpu.join(", "),
            format!("{:.2}", rival.strangers_cpu),
        ]
    });
    let columns = [
        "rival, cores of each process",
        "requests/s",
        "p50 µs",
        "p99 µs",
        "better gcache over it",
        "errors",
        "servers' CPU µs per request",
        "by process",
        "cores used by strangers",
    ];
    let rounds = comparison.rivals.iter().map(|rival| rival.samples.len());
    format!(
        "### {}\n\nMedians of {} rounds; wrk with {} threads.\n\n{}\n",
        comparison.cell,
        rounds.min().unwrap_or_default(),
        comparison.wrk_threads,
        table(&columns, rows)
    )
}

fn lookups_table(comparisons: &[lookups::Comparison]) -> String {
    let first = comparisons.first().map(|at| at.settings.as_slice());
    let mut columns = vec!["in flight".to_owned()];
    for unit in ["per core", "per second"] {
        for lookups::Measured { setting, .. } in first.unwrap_or_default() {
            columns.push(format!("{}, {}: {unit}", setting.name, setting.workers));
        }
        columns.push("better gcache over better Redis".to_owned());
    }
    let columns: Vec<&str> = columns.iter().map(String::as_str).collect();
    let rows = comparisons.iter().map(|at| {
        let per_core = at.settings.iter().map(|it| it.per_server_core_second);
        let per_second = at.settings.iter().map(|it| it.per_second);
        let mut row = vec![format!("{} × 16", at.connections)];
        row.extend(per_core.map(|rate| format!("{rate:.0}")));
        row.push(at.gcache_over_redis_per_core.to_string());
        row.extend(per_second.map(|rate| format!("{rate:.0}")));
        row.push(at.gcache_over_redis.to_string());
        row
    });
    format!(
        "## Look-ups at a node and at Redis, with 1 core and 2\n\n\"Per core\" is per second of the server's processor \
         time.\n\n{}\n",
        table(&columns, rows)
    )
}

fn misses_table(all: &[misses::Measured]) -> String {
    let rows = all.iter().map(|it| {
        vec![
            it.name.to_owned(),
            format!("{:.0}", it.loads_per_second),
            format!("{:.1}", it.keys_per_statement),
            format!("{:.2}", it.over_single),
        ]
    });
    let columns = [
        "",
        "loads/s",
        "keys per statement",
        "over one statement per key",
    ];
    format!(
        "## Cold misses over PostgreSQL, Zipf 0.99 over a million accounts, 8 connections\n\n{}\n",
        table(&columns, rows)
    )
}

fn memory_table(all: &[memory::Measured]) -> String {
    let rows = all.iter().map(|it| {
        vec![
            it.name.to_owned(),
            format!("{:.1}", it.resident),
            format!("{:.1}", it.counted),
        ]
    });
    format!(
        "## Bytes per entry beyond key and value, a million entries of 16 B and 100 B\n\n{}\n",
        table(&["", "resident", "by its own count"], rows)
    )
}

fn stampede_table(all: &[stampede::Measured]) -> String {
    let three =
        |of: stampede::Latencies| format!("{:.0} / {:.0} / {:.0}", of.p50_ms, of.p99_ms, of.max_ms);
    let rows = all.iter().map(|it| {
        vec![
            it.name.to_owned(),
            it.loads.to_string(),
            three(it.cold),
            three(it.warm),
            format!("{:.1}", it.excess_ms),
        ]
    });
    let columns = [
        "",
        "loads",
        "cold: p50 / p99 / max ms",
        "warm",
        "p99 beyond load and warm, ms",
    ];
    format!(
        "## 10,000 callers of one cold key whose load takes {} ms\n\n{}\n",
        stampede::LOAD.as_millis(),
        table(&columns, rows)
    )
}

/// What a program says about itself, on one line.
pub(crate) fn said(program: &str, args: &[&str]) -> String {
    let output = find(program)
        .ok()
        .and_then(|path| Command::new(path).args(args).output().ok());
    let Some(output) = output else {
        return "not installed".to_owned();
    };
    // nginx tells its version on stderr.
    let text = [output.stdout, output.stderr].concat();
    String::from_utf8_lossy(&text)
        .trim()
        .replace(['\n', '\t'], " ")
}
