//! `gcache loadgen --experiment`: sets up and runs an experiment, cleans up, and reports the results.

mod metrics;
mod observer;
mod reports;

use std::net::UdpSocket;
use std::panic::AssertUnwindSafe;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use http::{Method, Uri};

use self::observer::Observer;
use self::reports::{check, create, publish};
use super::args::Loadgen;
use super::args::experiment::{Driver as DriverArg, Experiment};
use crate::cli::cluster_client::{Cluster, START_HINT};
use crate::cli::failure::Failure;
use crate::cli::group::findings::validate;
use crate::cli::print::format_timestamp;
use crate::cli::security;
use crate::cli::setup::enable_near_cache;
use crate::dev::manifest::{DEFAULT_URL, Manifest};
use gcache_core::topology::commands::{Command, SetGroups};
use gcache_core::topology::model::group::GroupDefinition;
use gcache_loadgen::experiments::driver::{Driver, Kind};
use gcache_loadgen::experiments::scenario::spec::Scenario;
use gcache_loadgen::experiments::{self, Environment, LoadTarget, Record, Results};
use gcache_loadgen::plan::is_resp_url;
use gcache_runtime::client::{ClientError, OF_COMMANDS, send_text};
use gcache_runtime::clock::unix_ms;
use gcache_runtime::config::{SourceFile, parse_groups, redact};
use gcache_runtime::file::read_text;
use gcache_runtime::net::raise_open_files;
use gcache_runtime::shutdown::{Shutdown, Signals};
use gcache_runtime::task::boxed_local;
use gcache_types::ids::Epoch;

pub(in crate::cli) use self::metrics::LOADGEN;
pub(in crate::cli) use self::reports::reports;

/// The environment variable with the directory of the local ECS emulator.
const LOCAL_VARIABLE: &str = "GCACHE_ECS_LOCAL";

/// How long nodes may take to export the metrics of a new group, whose name may have been used before.
const METRICS_DELAY: Duration = Duration::from_secs(2);

/// Describes the baseline build (feature `naive`) in reports.
const NAIVE: &str = "without singleflight and without standbys";

/// The size limit for a scenario file, which includes a groups file.
const SCENARIO_MAX_BYTES: u64 = 1 << 20;

/// Group definitions with their names.
type Groups = Vec<(Arc<str>, GroupDefinition)>;

/// Runs an experiment and writes its report.
pub(in crate::cli) async fn experiment(mut args: Loadgen) -> Result<(), Failure> {
    let scenario = scenario(&args.experiment)?;
    check_protocol(&scenario, &args.urls)?;
    let driver = driver(&args.experiment)?;
    let directory = report_directory(&mut args.experiment, &scenario.name);
    let frontend = args.experiment.frontend_tls_bundle.take();
    let (cluster, is_debug) = locate(&mut args).await?;
    let frontend = security::for_frontend(frontend, cluster.caller().cluster.as_str())?;
    let credentials = security::for_client(&args.client)?;
    let directory = directory.map(create).transpose()?;
    raise_open_files();
    // From here on, a signal must not skip the cleanup.
    let mut signals = Signals::with_hangup().map_err(anyhow::Error::from)?;
    let observer = Arc::new(Observer::new(cluster, frontend));
    let (metadata, members) =
        collect_metadata(&scenario, &observer, args.experiment.note.take(), is_debug).await?;
    let endpoint = metrics::serve(&observer, &metadata, args.experiment.admin_port).await?;
    let mut skipped = Vec::new();
    let added = match &args.group {
        Some(_) => Vec::new(),
        None => {
            let cluster = observer.cluster();
            add_groups(&cluster, &scenario, &args.experiment, &mut skipped).await?
        }
    };
    let group = match (args.group, added.is_empty()) {
        (None, true) => Some(first_group(&observer.cluster()).await?),
        (explicit, _) => explicit,
    };
    let target = LoadTarget {
        urls: args.urls,
        visitor: credentials,
        group,
        key_format: args.key_format,
    };
    let context = Environment {
        place: &target,
        cluster: &*observer,
        driver: driver.as_ref(),
        live: &endpoint.live,
    };
    let mut runs = Runs::new(directory);
    for number in 0..args.experiment.repeat {
        if number > 0 {
            let settled = tokio::select! {
                result = experiments::calm(&context, members) => result,
                _ = signals.next() => break,
            };
            if let Err(failure) = settled {
                runs.failures.push(failure.into());
                break;
            }
        }
        let record = Record {
            skipped: skipped.clone(),
            ..metadata.clone()
        };
        if !runs.add(&scenario, &context, record, &mut signals).await {
            break;
        }
    }
    // Clean up regardless of the outcome.
    if let Some(driver) = &driver {
        let result = driver.end().await.map_err(Failure::Failed);
        runs.failures.extend(result.err());
    }
    let removed = remove_groups(&observer.cluster(), added).await;
    runs.failures.extend(removed.err());
    endpoint.close().await;
    runs.finish(args.experiment.upload.as_deref()).await
}

/// Returns the report directory. There is no default with `--upload`, because a task's file system may be read-only.
fn report_directory(args: &mut Experiment, name: &str) -> Option<PathBuf> {
    let explicit = args.out.take();
    explicit.or_else(|| match args.upload {
        Some(_) => None,
        None => Some(format!("experiment-{name}").into()),
    })
}

/// The results of an experiment's repetitions.
struct Runs {
    /// The report directory.
    directory: Option<PathBuf>,
    records: Vec<Results>,
    failures: Vec<Failure>,
}

impl Runs {
    fn new(directory: Option<PathBuf>) -> Self {
        Self {
            directory,
            records: Vec::new(),
            failures: Vec::new(),
        }
    }

    /// Runs the experiment once, starting from the metadata in `record`. Returns false if no further run should start.
    async fn add(
        &mut self,
        scenario: &Scenario,
        context: &Environment<'_, Observer>,
        record: Record,
        signals: &mut Signals,
    ) -> bool {
        let mut record = Results::from(record);
        let running = until_signal(scenario, context, &mut record, signals);
        let result = AssertUnwindSafe(running).catch_unwind().await;
        let result = result.unwrap_or_else(|_| {
            Err(Failure::Failed(
                "the experiment panicked; see the message above".into(),
            ))
        });
        let should_continue = result.is_ok() && !record.is_interrupted;
        self.failures.extend(result.err());
        if !record.verdicts.is_empty() {
            self.records.push(record);
        }
        should_continue
    }

    /// Writes the merged and per-run reports. Fails if a hypothesis was refuted or an error occurred.
    async fn finish(mut self, upload: Option<&str>) -> Result<(), Failure> {
        if !self.records.is_empty() {
            let results = publish(&self.records, self.directory.as_deref())?;
            if let Some(url) = upload {
                self.failures.extend(send(&results, url).await.err());
            }
            self.failures.extend(check(&results).err());
        }
        let failures: Vec<_> = self.failures.into_iter().map(Failure::text).collect();
        if failures.is_empty() {
            Ok(())
        } else {
            Err(Failure::Failed(failures.join("; ")))
        }
    }
}

/// Uploads the results with an HTTP PUT.
async fn send(record: &Results, url: &str) -> Result<(), Failure> {
    let result = send_text(Method::PUT, url, record.json(), OF_COMMANDS).await;
    let upload_error = |error: ClientError| {
        // A presigned URL is a secret until it expires.
        Failure::Failed(format!(
            "--upload: {}",
            error.to_string().replace(url, "URL")
        ))
    };
    let response = result.map_err(upload_error)?;
    if response.status.is_success() {
        Ok(())
    } else {
        Err(Failure::Failed(format!(
            "--upload: {}: {}",
            response.status,
            String::from_utf8_lossy(&response.body)
        )))
    }
}

fn scenario(args: &Experiment) -> Result<Scenario, Failure> {
    let scenario = match (&args.experiment, &args.scenario) {
        (Some(name), _) => Scenario::built_in(name).expect("clap accepts only built-in names"),
        (None, path) => {
            let path = path.as_deref().unwrap_or(Path::new(""));
            let failed = |reason| Failure::Usage(format!("{}: {reason}", path.display()));
            let text =
                read_text(path, SCENARIO_MAX_BYTES).map_err(|error| failed(error.to_string()))?;
            Scenario::read(&text).map_err(failed)?
        }
    };
    let scenario = scenario.without(&args.without);
    Ok(if args.quick {
        scenario.quick()
    } else {
        scenario
    })
}

/// Rejects RESP URLs for a scenario with request waves. Their loads take longer than `resp.deadline`, so the experiment
/// would only measure that timeout.
fn check_protocol(scenario: &Scenario, urls: &[String]) -> Result<(), Failure> {
    if scenario.waves.is_empty() || !urls.iter().any(|url| is_resp_url(url)) {
        return Ok(());
    }
    Err(Failure::Usage(format!(
        "the experiment {:?} has request waves, which require an http:// or https:// --url",
        scenario.name
    )))
}

fn driver(args: &Experiment) -> Result<Option<Driver>, Failure> {
    let Some(requested) = args.driver else {
        return Ok(None);
    };
    let kind = match requested {
        DriverArg::Manual => Kind::Manual,
        DriverArg::Local => match std::env::var_os(LOCAL_VARIABLE) {
            Some(directory) => Kind::LocalEcs(PathBuf::from(directory).join("control.sock")),
            None => Kind::Processes,
        },
        DriverArg::Ecs if !args.yes => {
            let message = "--driver ecs stops tasks in the cluster: pass --yes to confirm";
            return Err(Failure::Usage(message.into()));
        }
        DriverArg::Ecs => {
            let name = args.cluster_name.clone();
            let name =
                name.or_else(|| crate::cli::setup::variable(gcache_runtime::config::NAME_VARIABLE));
            // The naming scheme of the stacks in ecs/.
            Kind::Ecs(format!("gcache-{}", name.unwrap_or_else(|| "dev".into())))
        }
    };
    Ok(Some(Driver::new(kind)))
}

/// Returns a record with the run's metadata, and the number of members that are up.
async fn collect_metadata(
    scenario: &Scenario,
    observer: &Observer,
    note: Option<String>,
    is_debug_cluster: bool,
) -> Result<(Record, usize), Failure> {
    let snapshot = experiments::sample::Cluster::look(observer).await;
    let snapshot = snapshot.map_err(Failure::Failed)?;
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let members = snapshot.up().count();
    let environment = [
        ("gcache", crate::version::WITH_COMMIT.to_owned()),
        ("nodes", members.to_string()),
        ("cores here", cores.to_string()),
    ];
    // Reports are shared, so they must contain neither a URL's signature nor a database password.
    let sanitize = |argument: String| match argument.split_once("?X-Amz-") {
        Some((url, _)) => format!("{url}?…"),
        None => match argument
            .split_once('=')
            .filter(|_| argument.starts_with("--"))
        {
            Some((flag, value)) => format!("{flag}={}", redact(value)),
            None => redact(&argument),
        },
    };
    let arguments =
        std::env::args_os().map(|argument| sanitize(argument.to_string_lossy().into_owned()));
    let naive = cfg!(feature = "naive").then(|| ("built", NAIVE.to_owned()));
    let note = note.map(|note| ("note", note));
    let environment = environment.into_iter().chain(naive).chain(note);
    let environment = environment.map(|(name, value)| (name.to_owned(), value));
    let mut record = Record {
        experiment: scenario.name.clone(),
        question: scenario.question.clone(),
        began: format_timestamp(unix_ms()).unwrap_or_default(),
        command: arguments.collect::<Vec<_>>().join(" "),
        environment: environment.collect(),
        ..Record::default()
    };
    if is_debug_cluster || cfg!(debug_assertions) {
        record.mark_debug_build();
    }
    Ok((record, members))
}

/// Runs the experiment. A first signal stops it gracefully, and a second aborts it.
async fn until_signal(
    scenario: &Scenario,
    context: &Environment<'_, Observer>,
    record: &mut Results,
    signals: &mut Signals,
) -> Result<(), Failure> {
    let shutdown = Shutdown::new();
    let mut running = boxed_local(experiments::run(
        scenario,
        context,
        Some(context.cluster),
        record,
        &shutdown,
    ));
    tokio::select! {
        result = running.as_mut() => return Ok(result?),
        _ = signals.next() => shutdown.begin(),
    }
    tokio::select! {
        result = running => Ok(result?),
        signal = signals.next() => {
            Err(Failure::Failed(format!("aborted by a second {signal}: changes to the cluster may not have been reverted")))
        }
    }
}

/// Adds a scenario's groups, waits until frontends have them, and returns their names. Adds none if the origin cannot
/// generate their rows.
async fn add_groups(
    cluster: &Cluster,
    scenario: &Scenario,
    args: &Experiment,
    skipped: &mut Vec<String>,
) -> Result<Vec<Arc<str>>, Failure> {
    let mut groups = parse_groups(SourceFile {
        name: &scenario.name,
        text: &scenario.groups,
    })?;
    if args.near_cache {
        enable_near_cache(&mut groups);
    }
    let groups = groups.into_iter().map(|(name, spec)| (name.into(), spec));
    let groups: Groups = groups.collect();
    let names: Vec<Arc<str>> = groups.iter().map(|(name, _)| name.clone()).collect();
    let state = cluster.state().await?;
    for (name, spec) in &groups {
        let existing = state.cache_groups().find(|group| group.name == *name);
        if existing.is_some_and(|group| group.definition != *spec) {
            return Err(Failure::Failed(format!(
                "the experiment would replace the existing group {name:?}: pass --group and --key-format"
            )));
        }
    }
    let findings = validate(cluster, groups.clone()).await;
    if findings.errors > 0 {
        let reason = "the origin cannot generate rows: using an existing group, which may lack the requested keys";
        skipped.push(reason.into());
        if args.near_cache {
            skipped.push("--near-cache: an existing group keeps its own near_cache".into());
        }
        return Ok(Vec::new());
    }
    if let Err(failure) = set_groups(cluster, groups, Vec::new()).await {
        // The change may have been committed despite the error.
        let _removed = remove_groups(cluster, names).await;
        return Err(failure);
    }
    // If a group of this name existed before, its old counters reappear within a second.
    tokio::time::sleep(METRICS_DELAY).await;
    Ok(names)
}

async fn remove_groups(cluster: &Cluster, names: Vec<Arc<str>>) -> Result<(), Failure> {
    if names.is_empty() {
        return Ok(());
    }
    let name_list = names.join(", ");
    let removed = set_groups(cluster, Vec::new(), names).await;
    removed.map_err(|failure| {
        Failure::Failed(format!(
            "failed to remove the experiment's groups {name_list}: {}",
            failure.text()
        ))
    })
}

async fn set_groups(
    cluster: &Cluster,
    upserts: Groups,
    removed: Vec<Arc<str>>,
) -> Result<(), Failure> {
    let state = cluster.state().await?;
    let command = Command::SetGroups(SetGroups {
        expected: state.revision(),
        upserts,
        removed,
        at_unix_ms: unix_ms(),
        note: "an experiment".into(),
    });
    let supported = state.check_members_support(&command);
    supported.map_err(Failure::Failed)?;
    let epoch = Epoch(cluster.commit(&command).await?.epoch);
    cluster.settle(epoch).await?;
    cluster.wait_for_frontends(&state, epoch).await;
    Ok(())
}

/// Returns the name of the cluster's first group.
async fn first_group(cluster: &Cluster) -> Result<String, Failure> {
    let state = cluster.state().await?;
    let first = state
        .cache_groups()
        .next()
        .map(|group| group.name.to_string());
    first.ok_or_else(|| {
        Failure::Failed("the cluster has no groups: create one with gcache group apply".into())
    })
}

/// Returns the cluster, and whether it is known to run a debug build. Fills in `args.urls` if none was given.
///
/// Without seeds, uses the `gcache dev` that serves the first URL, or else that URL's host as the seed.
async fn locate(args: &mut Loadgen) -> Result<(Cluster, bool), Failure> {
    let operator = args.experiment.operator_args();
    let has_seeds = operator.explicit_seeds().is_some();
    let dev = match args.urls.first() {
        _ if has_seeds => None,
        Some(url) if is_resp_url(url) => {
            let reason = "an experiment with a redis:// or rediss:// --url requires --seeds";
            return Err(Failure::Usage(reason.into()));
        }
        Some(url) => Manifest::fetch(url).await,
        None => Manifest::find().await,
    };
    if args.urls.is_empty() {
        // Any local user can publish a manifest, and a server on another host may relay the token's proof.
        let address = dev.as_ref().map(|dev| dev.http);
        let address = address.filter(|it| UdpSocket::bind((it.ip(), 0)).is_ok());
        let dev_url = address.map(|it| format!("http://{it}"));
        args.urls
            .push(dev_url.unwrap_or_else(|| DEFAULT_URL.into()));
    }
    if has_seeds {
        return Ok((Cluster::from_args(&operator).await?, false));
    }
    if let Some(dev) = &dev {
        return Ok((Cluster::for_dev(&operator, dev).await?, dev.is_debug));
    }
    let url = &args.urls[0];
    let parsed = url.parse::<Uri>().ok();
    let host = parsed.as_ref().and_then(Uri::host).ok_or_else(|| {
        Failure::Usage(format!(
            "--url is {url:?}; expected a URL such as {DEFAULT_URL}"
        ))
    })?;
    let cluster = Cluster::from_seeds(&operator, "the host of --url", host, None).await?;
    match cluster.newest().await {
        Ok(_) => Ok((cluster, false)),
        Err(failure) => Err(Failure::Failed(format!(
            "no gcache dev responds at {url}: {START_HINT} ({})",
            failure.text()
        ))),
    }
}
