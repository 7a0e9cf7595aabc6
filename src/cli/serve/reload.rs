//! Handles SIGHUP: reloads the secret files and the log filter, and reports the settings that need a restart.

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::watch;

use crate::cli::failure::Failure;
use crate::cli::redact;
use crate::cli::setup::Sources;
use gcache_runtime::shutdown::Shutdown;
use gcache_runtime::task::spawn_blocking;
use gcache_runtime::telemetry;

/// The only setting that a running process adopts.
const LOG_SETTING: &str = "process.log";

/// Keeps SIGHUP from terminating the process, even after the result is dropped.
pub(in crate::cli) fn catch() -> Result<Signal, Failure> {
    Ok(signal(SignalKind::hangup()).map_err(anyhow::Error::from)?)
}

/// Starts handling SIGHUP. Returns why the configuration file, as last read, is not in effect.
pub(super) fn start(
    sources: Sources,
    shutdown: &Shutdown,
) -> Result<watch::Receiver<Option<String>>, Failure> {
    let (mut hangups, sources, stop) = (catch()?, Arc::new(sources), shutdown.clone());
    let (problem, receiver) = watch::channel(None);
    shutdown.spawn_critical_loop("configuration reloader", async move {
        while hangups.recv().await.is_some() {
            tracing::info!(signal = "SIGHUP", "reloading");
            stop.request_reload();
            let sources = Arc::clone(&sources);
            let result = spawn_blocking(move || reload(&sources)).await;
            let error = result.unwrap_or_else(|error| Err(error.to_string())).err();
            if let Some(reason) = &error {
                tracing::warn!(reason, "the configuration file is not in effect");
            }
            problem.send_replace(error);
        }
    });
    Ok(receiver)
}

fn reload(sources: &Sources) -> Result<(), String> {
    let mut loaded = sources.load().map_err(|failure| {
        let errors = redact::message(failure.text());
        format!("the next start would fail: {}", errors.replace('\n', " "))
    })?;
    telemetry::set_filter(&loaded.config.process.log).map_err(|error| error.to_string())?;
    let running = settings(&sources.printed);
    let changed: Vec<String> = settings(&loaded.printed)
        .into_iter()
        .filter(|(name, value)| name != LOG_SETTING && running.get(name) != Some(value))
        .map(|(name, _)| name)
        .collect();
    loaded
        .config
        .process
        .log
        .clone_from(&sources.initial.process.log);
    if loaded.config == *sources.initial {
        return Ok(());
    }
    if changed.is_empty() {
        return Err(
            "a restart is needed to change a secret in this file; origin.password_file reloads"
                .into(),
        );
    }
    Err(format!(
        "a restart is needed to change {}",
        changed.join(", ")
    ))
}

/// Parses the output of `--print-config` into values by setting.
fn settings(printed: &str) -> BTreeMap<String, &str> {
    let (mut section, mut values) = ("", BTreeMap::new());
    for line in printed.lines() {
        if let Some(header) = line.strip_prefix('[') {
            section = header.trim_end_matches(']');
        } else if let Some((key, rest)) = line.split_once(" = ") {
            let value = rest.rsplit_once("  # ").map_or(rest, |(value, _)| value);
            values.insert(format!("{section}.{key}"), value);
        }
    }
    values
}
