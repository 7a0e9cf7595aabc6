//! `gcache cluster recover`: bootstraps a new cluster from the state of one that has permanently lost its quorum.
//!
//! On ECS, the command runs as a separate task. Because task IDs are never reused, the same task must also run the
//! bootstrap node.

mod text;

use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::Command;

use clap::Args as ClapArgs;
use serde_json::{Value, json};

use self::text::text;
use super::snapshot::{read, summarize};
use crate::cli::args::help::OUTPUT;
use crate::cli::failure::Failure;
use crate::cli::identity::endpoint;
use crate::cli::print::{print_json, write};
use gcache_core::topology::state::State;
use gcache_raft::recovery::{
    BootstrapNode, DiscoveredLog, LogInventory, Plan, Recovered, RecoveryError,
};
use gcache_runtime::config::read_cluster_name;
use gcache_runtime::identity;

/// The `--id` value that selects this ECS task's ID.
const FROM_TASK: &str = "from-task-metadata";

/// The arguments of `cluster recover`.
#[derive(Debug, ClapArgs)]
pub(in crate::cli) struct Recover {
    /// Data directory; no node may be running on it
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
    /// File from `gcache cluster snapshot` to restore instead of the most advanced Raft log
    #[arg(long, value_name = "FILE")]
    from: Option<PathBuf>,
    /// Bootstrap node: an existing member or a new name. from-task-metadata selects this ECS task and implies --run
    /// and --force [default: the member with the most advanced Raft log]
    #[arg(long, value_name = "NAME")]
    id: Option<String>,
    /// Name of the new cluster, for restoring into another environment [default: the previous name]
    #[arg(long, value_name = "NAME")]
    cluster_name: Option<String>,
    /// Run the bootstrap node after recovery, with the flags that follow --
    #[arg(long)]
    run: bool,
    /// Recover even if no data appears to be lost, because the nodes that own the Raft logs will never restart
    #[arg(long)]
    force: bool,
    /// Show the result without changing anything
    #[arg(long)]
    dry_run: bool,
    /// Print JSON instead of text
    #[arg(long, help_heading = OUTPUT)]
    json: bool,
    /// Flags for `gcache node`, used with --run
    #[arg(last = true, value_name = "NODE FLAGS")]
    node: Vec<String>,
}

/// Bootstraps the new cluster, or previews that in a dry run. With `--run` it returns only if it fails.
pub(in crate::cli) async fn recover(args: &Recover) -> Result<(), Failure> {
    let is_task = args.id.as_deref() == Some(FROM_TASK);
    if let Some(text) = &args.cluster_name {
        let parsed = read_cluster_name(text);
        parsed.map_err(|expected| {
            Failure::Usage(format!("--cluster-name is {text:?}; expected {expected}"))
        })?;
    }
    let bootstrap_node = match args.id.as_deref() {
        Some(FROM_TASK) => Some(task().await?),
        id => id.map(BootstrapNode::from),
    };
    let should_run = args.run || is_task;
    if !should_run && !args.node.is_empty() {
        let reason =
            "flags after -- are passed to the node that --run starts: add --run, or remove them";
        return Err(Failure::Usage(reason.into()));
    }
    let mut report = bootstrap(args, bootstrap_node.as_ref(), is_task)?;
    report["runs"] = json!(should_run);
    if args.json {
        print_json(&report)?
    } else {
        write(text(&report).as_bytes(), false)?
    }
    match &report["founder"] {
        Value::String(bootstrap_node) if should_run && !args.dry_run => {
            Err(run(args, bootstrap_node, is_task))
        }
        _ => Ok(()),
    }
}

/// Describes this ECS task as the bootstrap node.
async fn task() -> Result<BootstrapNode, Failure> {
    let endpoint = endpoint("--id")?;
    let task = identity::task(&endpoint).await?;
    Ok(BootstrapNode {
        name: task.name,
        address: Some(identity::address(&endpoint).await?),
        zone: task.zone,
    })
}

/// Replaces this process with the bootstrap node. Returns only if `exec` fails.
fn run(args: &Recover, bootstrap_node: &str, is_task: bool) -> Failure {
    let mut command = match std::env::current_exe() {
        Ok(executable) => Command::new(executable),
        Err(error) => return Failure::Failed(format!("failed to locate this executable: {error}")),
    };
    command
        .args(["node", "--id", bootstrap_node, "--data-dir"])
        .arg(&args.data_dir);
    let is_host = |flag: &String| flag == "--host" || flag.starts_with("--host=");
    if is_task && !args.node.iter().any(is_host) {
        command.args(["--host", FROM_TASK]);
    }
    if let Some(name) = &args.cluster_name {
        command.args(["--cluster-name", name]);
    }
    let error = command.args(&args.node).exec();
    Failure::Failed(format!("failed to run gcache node: {error}"))
}

/// Bootstraps the new cluster, or resumes an earlier recovery. An ECS task implies `--force`, because the tasks that
/// own the existing Raft logs never restart.
fn bootstrap(
    args: &Recover,
    bootstrap_node: Option<&BootstrapNode>,
    is_task: bool,
) -> Result<Value, Failure> {
    let saved = args.from.as_deref().map(read).transpose()?;
    let mut inventory = LogInventory::take(&args.data_dir, saved.is_none()).map_err(to_failure)?;
    let id = bootstrap_node.map(|node| &*node.name);
    if let Some((interrupted_node, _)) = inventory.unfinished() {
        if saved.is_some() {
            let reason = "an earlier recovery of this directory was interrupted: finish it without --from, then recover again";
            return Err(Failure::Failed(reason.into()));
        }
        if !is_task || args.dry_run || id == Some(interrupted_node) {
            return finish(args, id, inventory);
        }
        inventory.finish(None).map_err(to_failure)?;
        inventory = LogInventory::take(&args.data_dir, true).map_err(to_failure)?;
    }
    let completed = inventory
        .done()
        .filter(|(name, _)| id.is_none_or(|id| id == *name));
    // If the task's container was restarted, the task is already a member of the new cluster.
    let existing_member = || {
        id.filter(|_| is_task)
            .and_then(|id| Some((id, inventory.member(id)?)))
    };
    if let Some((bootstrap_node, completed)) =
        completed.or_else(existing_member).filter(|_| !args.force)
    {
        let from = "the completed recovery in this directory";
        let mut report = earlier_report(from, bootstrap_node, &completed.state, &inventory);
        add_result(&mut report, &completed);
        return Ok(report);
    }
    let is_forced = args.force || is_task;
    start_recovery(args, saved, bootstrap_node, is_forced, inventory)
}

/// Starts a new recovery. Unless it is forced, fails if no data appears to be lost.
fn start_recovery(
    args: &Recover,
    saved: Option<State>,
    bootstrap_node: Option<&BootstrapNode>,
    is_forced: bool,
    inventory: LogInventory,
) -> Result<Value, Failure> {
    let no_loss_error = inventory.check_loss().err().map(|error| error.to_string());
    if let (Some(reason), false, false) = (&no_loss_error, args.dry_run, is_forced) {
        return Err(Failure::Failed(reason.clone()));
    }
    let mut warnings = saved.as_ref().map_or_else(Vec::new, |saved| {
        newer_log_warnings(saved, inventory.found())
    });
    warnings.extend(no_loss_error);
    let mut plan = inventory.plan(saved, bootstrap_node).map_err(to_failure)?;
    if let Some(name) = &args.cluster_name
        && !plan.rename(name)
    {
        let reason = "the cluster has no name yet: omit --cluster-name, and start its node with the name in cluster.name";
        return Err(Failure::Failed(reason.into()));
    }
    if plan.from.is_paused() {
        let warning = "rebalancing is paused and stays paused: joining nodes own no partitions until gcache ring resume";
        warnings.push(warning.into());
    }
    let source = match (&args.from, &plan.log) {
        (Some(file), _) => format!("the file {}", file.display()),
        (None, log) => format!("the Raft log of {}", log.as_deref().unwrap_or_default()),
    };
    let mut report = json!({
        "is_recovered": false,
        "from": source,
        "continues": summarize(&plan.from),
        "founder": &*plan.recovery.founder.name,
        "cluster": plan.recovery.founder.cluster_name.as_deref(),
        "logs": inventory.found().iter().map(|entry| log(entry, plan.log.as_deref())).collect::<Vec<_>>(),
        "uncommitted": uncommitted(&inventory, &plan),
        "removed": removed(&plan.from),
        "warnings": warnings,
    });
    if !args.dry_run {
        add_result(&mut report, &inventory.recover(plan).map_err(to_failure)?);
    }
    Ok(report)
}

/// Finishes a recovery that was interrupted after it had created the new cluster.
fn finish(args: &Recover, id: Option<&str>, inventory: LogInventory) -> Result<Value, Failure> {
    let unfinished = inventory.unfinished();
    let (bootstrap_node, state) = unfinished.expect("the caller found an unfinished recovery");
    let from = "the interrupted recovery in this directory";
    let mut report = earlier_report(from, bootstrap_node, state, &inventory);
    if !args.dry_run
        && let Some(recovered) = inventory.finish(id).map_err(to_failure)?
    {
        add_result(&mut report, &recovered);
    }
    Ok(report)
}

/// Builds the report for a recovery that an earlier command started.
fn earlier_report(
    from: &str,
    bootstrap_node: &str,
    state: &State,
    inventory: &LogInventory,
) -> Value {
    let entries = inventory.found().iter();
    json!({
        "is_recovered": false,
        "from": from,
        "continues": summarize(state),
        "founder": bootstrap_node,
        "logs": entries.map(|entry| log(entry, None)).collect::<Vec<_>>(),
        "uncommitted": 0,
        "removed": [],
        "warnings": [],
    })
}

fn add_result(report: &mut Value, recovered: &Recovered) {
    let Recovered {
        state,
        founder: founder_id,
        aside: archive,
    } = recovered;
    let supersedes = state.supersedes().iter();
    report["is_recovered"] = json!(true);
    report["cluster"] = json!(state.cluster_name().map(|name| &**name));
    report["cluster_id"] = json!(state.cluster().to_string());
    report["supersedes"] = supersedes.map(|cluster| cluster.to_string()).collect();
    report["epoch"] = json!(state.epoch().0);
    report["founder_id"] = json!(founder_id.0);
    report["set_aside"] = json!(archive.as_ref().map(|path| path.display().to_string()));
}

/// Formats a Raft log as a table row. `restored` is the directory of the log that is being restored.
fn log(entry: &DiscoveredLog, restored: Option<&str>) -> Value {
    match &entry.log {
        Ok(log) => json!({
            "log": entry.directory,
            "rating": entry.rating,
            "is_taken": restored == Some(&*entry.directory),
            "cluster_id": log.ident().cluster.to_string(),
            "term": log.end().term,
            "last": log.end().index,
            "committed": log.commit(),
            "epoch": log.state().epoch().0,
            "unusable": null,
        }),
        Err(reason) => json!({ "log": entry.directory, "is_taken": false, "unusable": reason }),
    }
}

/// Counts the restored Raft log entries beyond the log's commit index.
fn uncommitted(inventory: &LogInventory, plan: &Plan) -> u64 {
    let entries = inventory.found().iter();
    let mut restored = entries.filter(|entry| Some(&entry.directory) == plan.log.as_ref());
    let log = restored.next().and_then(|entry| entry.log.as_ref().ok());
    log.map_or(0, |log| log.end().index.saturating_sub(log.commit()))
}

fn removed(state: &State) -> Vec<Value> {
    let members = state.members();
    members
        .map(|member| json!({ "id": member.id.0, "name": &*member.name }))
        .collect()
}

/// Returns a warning for each Raft log that is newer than the restored snapshot file.
fn newer_log_warnings(saved: &State, entries: &[DiscoveredLog]) -> Vec<String> {
    let logs = entries
        .iter()
        .filter_map(|entry| Some((entry, entry.log.as_ref().ok()?)));
    logs.filter(|(_, log)| {
        let state = log.state();
        state.cluster() == saved.cluster() && state.epoch() > saved.epoch()
    })
    .map(|(entry, log)| {
        format!(
            "the file is at epoch {}, but the Raft log of {} is at epoch {}: the changes in between are lost",
            saved.epoch(),
            entry.directory,
            log.state().epoch()
        )
    })
    .collect()
}

/// Distinguishes usage errors from runtime failures.
fn to_failure(error: RecoveryError) -> Failure {
    match error {
        RecoveryError::NoDirectory { .. }
        | RecoveryError::NoFounder { .. }
        | RecoveryError::Begun { .. } => Failure::Usage(error.to_string()),
        _ => Failure::Failed(error.to_string()),
    }
}
