//! `gcache loadgen`: runs a load test and prints its report.

pub(super) mod args;
pub(super) mod experiment;

use std::path::Path;

use self::args::Loadgen;
use self::experiment::experiment;
use super::failure::Failure;
use super::print::write;
use super::security;
use super::setup::{load_groups, open_origin};
use crate::dev::manifest::DEFAULT_URL;
use gcache_core::topology::model::group::CacheGroup;
use gcache_core::topology::model::rules::MAX_VALUE_BYTES;
use gcache_loadgen::plan::{Options, Plan};
use gcache_loadgen::{Client, GroundTruth, Outcome, Run, Timeline, Workload};
use gcache_runtime::config::{self, Layers};
use gcache_runtime::net::raise_open_files;
use gcache_runtime::shutdown::{Shutdown, Signals};
use gcache_runtime::task::boxed_local;
use gcache_types::ids::GroupId;

pub(super) async fn loadgen(mut args: Loadgen) -> Result<(), Failure> {
    if args.experiment.is_requested() {
        return boxed_local(experiment(args)).await;
    }
    if args.urls.is_empty() {
        args.urls.push(DEFAULT_URL.into());
    }
    let truth = ground_truth(&args).await?;
    if let Some(path) = &args.json {
        check_output_path("--json", path)?;
    }
    if let Some(path) = &args.timeline {
        check_output_path("--timeline", path)?;
    }
    let (json, timeline) = (args.json.clone(), args.timeline.clone());
    let credentials = security::for_client(&args.client)?;
    let client = if args.failover {
        Client::Failover
    } else {
        Client::NoRetries
    };
    let workload = Workload {
        command: args.command,
        pipeline: args.pipeline,
        delete_ratio: args.delete_ratio.unwrap_or(0.0),
    };
    let plan = plan(args, truth.is_some())?;
    workload.check(&plan, client).map_err(Failure::Usage)?;
    if let Some(GroundTruth { origin, group }) = &truth {
        let checked = origin.check(group).await;
        checked.map_err(|error| Failure::Failed(format!("--verify-with: {error}")))?;
    }
    let timeline = timeline.map(|path| open_timeline(&path)).transpose()?;
    raise_open_files();
    let run = Run {
        plan,
        visitor: credentials,
        client,
        workload,
        truth,
        timeline,
        shutdown: Shutdown::new(),
    };
    let outcome = until_signal(run).await?;
    write(outcome.to_string().as_bytes(), false)?;
    if let Some(path) = &json {
        gcache_loadgen::save_json(&outcome, path)?;
    }
    outcome
        .report
        .failure()
        .map_or(Ok(()), |reason| Err(Failure::Failed(reason)))
}

/// Runs the load test. A first signal stops it gracefully, and a second aborts it.
async fn until_signal(run: Run) -> Result<Outcome, Failure> {
    let mut signals = Signals::catch().map_err(anyhow::Error::from)?;
    let shutdown = run.shutdown.clone();
    let mut running = boxed_local(run.execute());
    tokio::select! {
        report = running.as_mut() => return Ok(report?),
        _ = signals.next() => shutdown.begin(),
    }
    tokio::select! {
        report = running => Ok(report?),
        signal = signals.next() => {
            Err(Failure::Failed(format!("aborted by a second {signal}")))
        }
    }
}

fn plan(args: Loadgen, verifies: bool) -> Result<Plan, Failure> {
    Plan::new(Options {
        urls: args.urls,
        group: args.group.unwrap_or_default(),
        keys: args.keys.unwrap_or_default(),
        key_format: args.key_format,
        distribution: args.distribution,
        rate_per_second: args.rate,
        arrivals: args.arrivals,
        max_connections: args.max_connections,
        connections: args.connections,
        duration: args.duration,
        warmup: args.warmup,
        timeout: args.timeout,
        seed: args.seed,
        verifies,
    })
    .map_err(|error| Failure::Usage(error.to_string()))
}

/// Opens the origin that responses are verified against. Returns `None` without `--verify-with`.
async fn ground_truth(args: &Loadgen) -> Result<Option<GroundTruth>, Failure> {
    let (Some(url), Some(path)) = (&args.verify_with, &args.groups) else {
        return Ok(None);
    };
    let groups = load_groups(path)?;
    let group = args.group.as_deref().unwrap_or_default();
    let names: Vec<_> = groups.iter().map(|(name, _)| name.as_str()).collect();
    let message = format!(
        "--group: {} has no group {group:?}; it defines {}",
        path.display(),
        names.join(", ")
    );
    let matching = groups.into_iter().find(|(name, _)| name == group);
    let (name, definition) = matching.ok_or(Failure::Usage(message))?;
    if definition.statements().is_some() {
        return Err(Failure::Usage(
            "--verify-with does not support statement groups; use gcache group verify".into(),
        ));
    }
    let mut config = origin_config()?;
    config.origin.url = Some(url.clone());
    super::password::complete(&mut config.origin).await?;
    let url = config.origin.url.as_ref().unwrap_or(url);
    let origin = open_origin("--verify-with", url, &config, "gcache/loadgen")?;
    Ok(Some(GroundTruth {
        origin,
        // The ID is a placeholder: the origin needs the group's definition, not its ID in the cluster.
        group: CacheGroup::new(GroupId(1), name.into(), definition),
    }))
}

/// Loads the origin settings from the environment and the defaults, as a node does.
fn origin_config() -> Result<config::RuntimeConfig, Failure> {
    let mut loaded = config::load_layers(&Layers {
        file: None,
        environment: std::env::vars_os().collect(),
        sets: Vec::new(),
        flags: Vec::new(),
    })?;
    // The cluster may send larger values than the default allows.
    loaded.config.pipeline.max_message.0 = MAX_VALUE_BYTES;
    Ok(loaded.config)
}

fn open_timeline(path: &Path) -> Result<Timeline, Failure> {
    let failed = |error| Failure::Failed(format!("--timeline: {}: {error}", path.display()));
    Timeline::create(path).map_err(failed)
}

/// Fails unless `path` can be a file in an existing directory, so that a typo is reported before a long run.
fn check_output_path(flag: &str, path: &Path) -> Result<(), Failure> {
    let directory = path
        .parent()
        .filter(|directory| *directory != Path::new(""));
    let directory = directory.unwrap_or(Path::new("."));
    if directory.is_dir() && path.file_name().is_some() && !path.is_dir() {
        return Ok(());
    }
    Err(Failure::Usage(format!(
        "{flag}: {} is not a valid file path: specify a file in an existing directory",
        path.display()
    )))
}
