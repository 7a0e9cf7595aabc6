//! Prints and saves experiment reports, and implements the `compare`, `render` and `merge` commands.

use std::path::{Path, PathBuf};

use crate::cli::failure::Failure;
use crate::cli::loadgen::args::experiment::Reports;
use crate::cli::print::write;
use gcache_loadgen::experiments::report::{
    compare_results, headline, render_markdown, save_results,
};
use gcache_loadgen::experiments::{Results, merge_results};
use gcache_runtime::file::read_text;
use gcache_runtime::telemetry::complain;

/// The size limit for a `report.json`. The reports of the built-in experiments are below 1 MiB.
const REPORT_MAX_BYTES: u64 = 32 << 20;

/// Runs a command on existing reports.
pub(in crate::cli) fn reports(command: Reports) -> Result<(), Failure> {
    match command {
        Reports::Compare { runs } => {
            let read_labeled = |run: &PathBuf| Ok((run.display().to_string(), read(run)?));
            let runs: Result<Vec<_>, Failure> = runs.iter().map(read_labeled).collect();
            write(compare_results(&runs?).as_bytes(), false)
        }
        Reports::Render { run } => {
            let results = read(&run)?;
            save_results(&results, &run)?;
            write(render_markdown(&results).as_bytes(), false)
        }
        Reports::Merge { out, runs } => check(&publish(&read_runs(&runs, &out)?, Some(&out))?),
    }
}

/// Merges `runs` (non-empty), prints the report and saves it in `directory`. If there are several runs, also saves
/// each in `directory/run-N`.
pub(super) fn publish(runs: &[Results], directory: Option<&Path>) -> Result<Results, Failure> {
    if let Some(directory) = directory.filter(|_| runs.len() > 1) {
        for (number, run) in (1..).zip(runs) {
            save_results(run, &create(directory.join(format!("run-{number}")))?)?;
        }
    }
    let results = merge_results(runs);
    write(render_markdown(&results).as_bytes(), false)?;
    if let Some(directory) = directory {
        save_results(&results, &create(directory.to_owned())?)?;
        complain(&format!(
            "\n{}\nreport written to {}/report.html",
            headline(&results),
            directory.display()
        ));
    }
    Ok(results)
}

/// Fails if a hypothesis was refuted.
pub(super) fn check(results: &Results) -> Result<(), Failure> {
    if results.is_refuted() {
        return Err(Failure::Failed(
            "at least one hypothesis was refuted".into(),
        ));
    }
    Ok(())
}

/// Creates a report directory if it is missing.
pub(super) fn create(directory: PathBuf) -> Result<PathBuf, Failure> {
    let failed = |error| Failure::Failed(format!("--out: {}: {error}", directory.display()));
    std::fs::create_dir_all(&directory).map_err(failed)?;
    Ok(directory)
}

fn read(run: &Path) -> Result<Results, Failure> {
    let path = run.join("report.json");
    let failed = |reason: String| Failure::Usage(format!("{}: {reason}", path.display()));
    let text = read_text(&path, REPORT_MAX_BYTES).map_err(|error| failed(error.to_string()))?;
    serde_json::from_str(&text).map_err(|error| failed(error.to_string()))
}

/// Reads single runs of one scenario, to be merged into `out`.
fn read_runs(directories: &[PathBuf], out: &Path) -> Result<Vec<Results>, Failure> {
    let identity = |run: &Results| {
        let verdicts = run.verdicts.iter();
        let claims: Vec<_> = verdicts
            .map(|verdict| (verdict.hypothesis.clone(), verdict.threshold.clone()))
            .collect();
        (run.experiment.clone(), claims, run.details.len())
    };
    let mut runs: Vec<Results> = Vec::new();
    for directory in directories {
        let run = read(directory)?;
        let problem = if run.environment.iter().any(|(name, _)| name == "runs") {
            "is already merged: pass its run-N directories"
        } else if runs
            .first()
            .is_some_and(|first| identity(first) != identity(&run))
        {
            "has other hypotheses than the first run: pass runs of one scenario"
        } else if directory.canonicalize().ok() == out.canonicalize().ok() {
            "would be overwritten: pass another --out"
        } else {
            runs.push(run);
            continue;
        };
        return Err(Failure::Usage(format!("{} {problem}", directory.display())));
    }
    Ok(runs)
}
