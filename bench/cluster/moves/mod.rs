//! `just bench-moves`: starts a cluster for each file in `scenarios/`, and has `gcache loadgen --scenario` run it.
//!
//! The experiment runner sends the load, times convergence, judges the hypotheses and writes the report. This module
//! is its driver: it owns the processes and injects the faults. `bench/README.md` describes the method.

mod catalog;
mod commands;
mod contention;
mod origin;
mod summary;
mod testbed;

use std::io::ErrorKind;
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use gcache::shutdown::{Shutdown, Signals};

use self::catalog::{ALL, DEFAULT_MEMORY_MIB, DEFAULT_RATE, Setup};
use self::commands::Controller;
use self::summary::{Report, Row};
use self::testbed::{BOND, Testbed};
use crate::testkit::process::{GCACHE, Process, Start};
use crate::watch::Watch;

/// The default output directory.
const RESULTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/bench/results/moves");

/// The page of the manual that has the table of results.
const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/docs/reference/performance.md");

/// The variants: default settings, and partitions that move without their entries.
const WARM: &str = "warm";
const COLD: &str = "cold";

/// The longest run of one scenario, including its warm-up.
const RUN_TIMEOUT: Duration = Duration::from_secs(800);

/// The interval at which the control socket and the runner's process are polled.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Scenarios and their options. Example: ./justw bench-moves 3to4 4to3
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Scenarios to run [default: all]
    #[arg(value_name = "NAME", value_parser = ALL.map(|setup| setup.name))]
    names: Vec<String>,
    /// Requests per second; the CPU scenarios send half as many
    #[arg(long, default_value_t = DEFAULT_RATE, value_parser = clap::value_parser!(u32).range(1..))]
    rate: u32,
    /// Cache size of each node, in MiB; the load uses twice as many keys as fit
    #[arg(long, value_name = "MIB", default_value_t = DEFAULT_MEMORY_MIB, value_parser = clap::value_parser!(u32).range(1..=1024))]
    memory: u32,
    /// Output directory. With the default, the table in docs/reference/performance.md is updated too
    #[arg(long, value_name = "DIR", default_value = RESULTS)]
    out: PathBuf,
    /// Parent directory for data directories and logs, which are kept if a scenario fails
    #[arg(long, value_name = "DIR")]
    folder: Option<PathBuf>,
    /// Run only this variant: warm (default settings) or cold (transfer.enabled=false)
    #[arg(long, value_parser = [WARM, COLD])]
    only: Option<String>,
    /// Regenerate charts and tables from existing results, without measuring
    #[arg(long)]
    tell: bool,
    /// Passed by `cargo bench`
    #[arg(long, hide = true)]
    bench: bool,
}

/// A scenario in one variant.
#[derive(Clone, Copy)]
struct Run {
    setup: &'static Setup,
    variant: &'static str,
}

/// Runs the scenarios, and prints the table of all results in the output directory.
///
/// # Errors
/// A scenario does not complete. A refuted hypothesis is a result, not an error.
pub(crate) fn measure(args: &Args) -> anyhow::Result<()> {
    gcache::net::raise_open_files();
    std::fs::create_dir_all(&args.out).context("failed to create the output directory")?;
    if !args.tell {
        run_all(args)?;
    }
    summarize(args)
}

/// All runs, the warm ones first.
fn runs() -> impl Iterator<Item = Run> {
    let all: &'static [Setup] = &ALL;
    let warm = all.iter().map(|setup| Run {
        setup,
        variant: WARM,
    });
    let cold = all.iter().filter(|setup| setup.has_cold_variant);
    warm.chain(cold.map(|setup| Run {
        setup,
        variant: COLD,
    }))
}

fn run_all(args: &Args) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()?;
    let shutdown = Shutdown::new();
    let interrupt = shutdown.clone();
    let mut signals = runtime.block_on(async { Signals::catch() })?;
    runtime.spawn(async move {
        let _name = signals.next().await;
        interrupt.begin();
    });
    let runs: Vec<Run> = runs()
        .filter(|run| args.names.is_empty() || args.names.iter().any(|name| name == run.setup.name))
        .filter(|run| args.only.as_ref().is_none_or(|only| only == run.variant))
        .collect();
    ensure!(
        !runs.is_empty(),
        "none of these scenarios has a cold variant: omit --only"
    );
    let parent = args.folder.clone().unwrap_or_else(std::env::temp_dir);
    for (index, run) in runs.iter().enumerate() {
        let folder = tempfile::Builder::new()
            .prefix("gcache-scenario.")
            .tempdir_in(&parent);
        let folder = folder.context("failed to create a temporary directory")?;
        note(&format!(
            "run {} of {}: {} (2 to 6 minutes)",
            index + 1,
            runs.len(),
            run.directory()
        ));
        let watch = Watch::new(&shutdown, RUN_TIMEOUT);
        // Namespaces and CPU affinity belong to a thread, so each run needs a new one.
        let ended = std::thread::scope(|scope| {
            scope
                .spawn(|| run.execute(args, folder.path(), &watch))
                .join()
        });
        let ended = ended.unwrap_or_else(|_| bail!("the scenario panicked; see the message above"));
        if ended.is_err() && !shutdown.has_begun() {
            return ended.context(format!(
                "{} failed; its logs are in {}",
                run.directory(),
                folder.keep().display()
            ));
        }
        ended?;
    }
    Ok(())
}

impl Run {
    /// The name of the report's directory.
    fn directory(self) -> String {
        format!("{}.{}", self.setup.name, self.variant)
    }

    fn node_settings(self, memory_mib: u32) -> Vec<String> {
        let mut settings = vec![format!("node.memory={memory_mib}MiB")];
        if self.setup.leave_on_term {
            settings.push("node.leave_on_term=true".into());
        }
        if self.variant == COLD {
            settings.push("transfer.enabled=false".into());
        }
        settings
    }

    /// Starts the cluster and the runner in `folder`, and serves commands until the runner exits. Only a complete
    /// report replaces the one in the output directory.
    fn execute(self, args: &Args, folder: &Path, watch: &Watch) -> anyhow::Result<()> {
        let scenario = self.setup.scenario(args.rate, args.memory)?;
        std::fs::write(folder.join("scenario.toml"), scenario.text)?;
        let settings = self.node_settings(args.memory);
        let description = format!("{}; {}", self.variant, settings.join(", "));
        let testbed = Testbed::start(self.setup, &settings, scenario.keys, folder, watch)?;
        let listener = UnixListener::bind(folder.join("control.sock"));
        let listener =
            listener.context("failed to create the control socket: try a shorter --folder")?;
        listener.set_nonblocking(true)?;
        let mut runner = start_runner(&testbed, &description);
        let mut controller = Controller::new(testbed);
        while runner.status().is_none() {
            match listener.accept() {
                Ok((stream, _)) => controller.serve(stream)?,
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    watch.pause(POLL_INTERVAL)?
                }
                Err(error) => return Err(error.into()),
            }
        }
        controller.finish()?;
        // The exit status does not tell a refuted hypothesis from a failure.
        let report = folder.join("report");
        read(&report)
            .with_context(|| format!("the runner did not complete:\n{}", runner.stderr()))?;
        crate::print(&runner.stdout());
        let out = args.out.join(self.directory());
        std::fs::create_dir_all(&out)?;
        for file in std::fs::read_dir(&report)? {
            let file = file?;
            std::fs::copy(file.path(), out.join(file.file_name()))?;
        }
        store_as_one_line(&out)
    }
}

/// Starts the experiment runner in the cluster's folder, where it finds the scenario and the control socket.
fn start_runner(testbed: &Testbed<'_>, description: &str) -> Process {
    let processes = &testbed.processes;
    let seeds = processes.seeds();
    let urls: Vec<String> = processes
        .all_http()
        .iter()
        .map(|address| format!("http://{address}"))
        .collect();
    let mut args = vec![
        "loadgen",
        "--scenario",
        "scenario.toml",
        "--driver",
        "local",
        "--out",
        "report",
    ];
    args.extend(["--seeds", &seeds, "--note", description]);
    args.extend(urls.iter().flat_map(|url| ["--url", url.as_str()]));
    let start = Start::new("runner", processes.folder());
    start
        .env(&[("GCACHE_ECS_LOCAL", ".")])
        .bond(BOND)
        .gcache(&args)
}

/// Joins the lines of `report.json`, which gcache pretty-prints. Unlike parsing, this keeps the key order and the
/// notation of the numbers. A JSON string contains no raw newline.
fn store_as_one_line(directory: &Path) -> anyhow::Result<()> {
    let path = directory.join("report.json");
    let text = std::fs::read_to_string(&path)?;
    let line: String = text.lines().map(str::trim).collect();
    Ok(std::fs::write(path, line + "\n")?)
}

/// Reads the report of a complete run.
fn read(directory: &Path) -> anyhow::Result<Report> {
    let path = directory.join("report.json");
    let failed = || format!("failed to read a complete report from {}", path.display());
    serde_json::from_str(&std::fs::read_to_string(&path).with_context(failed)?).with_context(failed)
}

/// Prints the table of all results and writes `moves.md`. With the default output directory, it also updates the manual,
/// and both pages omit the scenarios that are not published.
fn summarize(args: &Args) -> anyhow::Result<()> {
    let mut rows = Vec::new();
    for run in runs().filter(|run| args.out.join(run.directory()).exists()) {
        let path = args.out.join(run.directory());
        if args.tell {
            let output = Command::new(*GCACHE)
                .args(["loadgen", "render"])
                .arg(&path)
                .output()?;
            ensure!(
                output.status.success(),
                "{}",
                String::from_utf8_lossy(&output.stderr)
            );
            store_as_one_line(&path)?;
        }
        let suffix = if run.variant == COLD { " (cold)" } else { "" };
        let label = format!("{}{suffix}", run.setup.name);
        rows.push((
            run,
            Row {
                label,
                directory: run.directory(),
                report: read(&path)?,
            },
        ));
    }
    ensure!(
        !rows.is_empty(),
        "{} has no results: run without --tell",
        args.out.display()
    );
    let table = |results: &str, is_listed: &dyn Fn(&Run) -> bool| {
        let listed = rows.iter().filter(|(run, _)| is_listed(run));
        summary::table(listed.map(|(_, row)| row), results)
    };
    crate::print(&table("", &|_| true));
    let is_default = args.out == Path::new(RESULTS);
    let index = table("", &|run| run.setup.is_published() || !is_default);
    let index = format!(
        "# Scaling and node failures\n\nGenerated by `./justw bench-moves`; `bench/README.md` describes the method.\n\n{index}"
    );
    std::fs::write(args.out.join("moves.md"), index)?;
    if is_default {
        let table = table("../../bench/results/moves/", &|run| {
            run.setup.is_published() && run.variant == WARM
        });
        let page = summary::insert(&std::fs::read_to_string(PAGE)?, &table).context(PAGE)?;
        std::fs::write(PAGE, page)?;
    }
    note(&format!("written to {}", args.out.display()));
    Ok(())
}

#[expect(clippy::print_stderr, reason = "progress for the user")]
fn note(text: &str) {
    eprintln!("{text}");
}
