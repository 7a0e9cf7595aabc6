//! Generates grafana/dashboards/*.json from grafana/panels/*.toml: `just dashboards`. With `--check` it writes nothing,
//! and fails if a file is out of date.
//!
//! It is a separate package that needs only gcache's metric catalogue, so that a panel change takes seconds to build.
//!
//! - `source` defines the TOML format, and `promql` finds the series in an expression.
//! - `dashboard`, `variables`, `panel` and `color` build Grafana's JSON, and `query` its PromQL.
//! - `audit` checks that JSON for settings that would mislead.
//! - `check` finds panels that Grafana would draw incorrectly or not at all, and `names` finds unknown series and
//!   unused metrics.

mod audit;
#[expect(dead_code, reason = "gcache makes more of its catalogue")]
#[path = "../../../crates/runtime/src/metrics/catalogue/mod.rs"]
mod catalogue;
mod check;
mod color;
mod dashboard;
mod names;
mod panel;
mod promql;
mod query;
mod source;
mod variables;

use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, bail};

use self::source::Dashboard;

/// The `grafana/` directory of the checkout that Cargo runs in, or else of the one that this was built from.
fn root() -> PathBuf {
    let package = std::env::var_os("CARGO_MANIFEST_DIR");
    PathBuf::from(package.unwrap_or_else(|| env!("CARGO_MANIFEST_DIR").into())).join("..")
}

fn main() -> ExitCode {
    match run() {
        Ok(told) => {
            println!("{told}");
            ExitCode::SUCCESS
        }
        Err(error) => {
            eprintln!("{error:#}");
            ExitCode::FAILURE
        }
    }
}

fn run() -> anyhow::Result<String> {
    let arguments: Vec<OsString> = std::env::args_os().skip(1).collect();
    let is_check = match &arguments[..] {
        [] => false,
        [only] if only == "--check" => true,
        _ => bail!("usage: dashboards [--check]"),
    };
    let root = root();
    let dashboards = read(&root.join("panels"))?;
    let rules = rules(&root.join("prometheus"))?;
    let mut faults = check::faults(&dashboards);
    faults.extend(names::faults(&dashboards, &rules));
    let into = root.join("dashboards");
    let mut unlike = Vec::new();
    for (name, described) in &dashboards {
        let path = into.join(format!("{name}.json"));
        let built = dashboard::build(described);
        faults.extend(
            audit::faults(&built)
                .iter()
                .map(|it| format!("{name}, {it}")),
        );
        let made = format!("{built:#}\n");
        if fs::read_to_string(&path).ok().as_ref() == Some(&made) {
            continue;
        }
        unlike.push(path.display().to_string());
        if !is_check {
            fs::write(&path, made).with_context(|| format!("cannot write {}", path.display()))?;
        }
    }
    if is_check && !unlike.is_empty() {
        let unlike = unlike.join(", ");
        faults.push(format!("`just dashboards` would write anew: {unlike}"));
    }
    if !faults.is_empty() {
        bail!("{}", faults.join("\n"));
    }
    let panels: usize = dashboards.iter().map(|(_, it)| it.panels().count()).sum();
    let (all, anew) = (dashboards.len(), unlike.len());
    Ok(format!(
        "{all} dashboards with {panels} panels, {anew} written anew"
    ))
}

/// The files in `folder` with the extension `end`, sorted.
fn files(folder: &Path, end: &str) -> anyhow::Result<Vec<PathBuf>> {
    let entries =
        fs::read_dir(folder).with_context(|| format!("cannot read {}", folder.display()))?;
    let mut paths = Vec::new();
    for entry in entries {
        let path = entry?.path();
        if path.extension().is_some_and(|it| it == end) {
            paths.push(path);
        }
    }
    paths.sort();
    Ok(paths)
}

/// The dashboard definitions, by file name.
fn read(folder: &Path) -> anyhow::Result<Vec<(String, Dashboard)>> {
    let read = |path: PathBuf| {
        let text = fs::read_to_string(&path)?;
        let described = toml::from_str(&text).with_context(|| path.display().to_string())?;
        let name = path.file_stem().unwrap_or_default().to_string_lossy();
        Ok((name.into_owned(), described))
    };
    files(folder, "toml")?.into_iter().map(read).collect()
}

/// The text of all Prometheus rule files.
fn rules(folder: &Path) -> anyhow::Result<String> {
    let texts = files(folder, "yml")?.into_iter().map(fs::read_to_string);
    let texts: Vec<String> = texts.collect::<Result<_, _>>()?;
    Ok(texts.concat())
}
