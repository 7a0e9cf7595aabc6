//! The command line: one module per command. `command` lists the commands, and `args` has the shared flags.
//!
//! Exit codes: 0 for success, 1 for a runtime failure, 2 for invalid flags or configuration. Only the result goes to
//! stdout.

mod addresses;
mod args;
mod arguments;
mod certs;
mod changes;
mod cluster;
mod cluster_client;
mod command;
mod completions;
mod database_role;
mod demand;
mod demo;
mod doctor;
mod failure;
mod group;
mod healthcheck;
mod hotkeys;
mod identity;
mod key;
mod loadgen;
mod man;
mod memory;
mod metrics;
mod monitoring;
mod password;
mod print;
mod private_file;
mod provision;
mod proxy_report;
mod redact;
mod ring;
mod scrape;
mod security;
mod serve;
mod settings;
mod setup;
mod sizing;
mod top;
mod warnings;

use std::process::ExitCode;

use clap::{ArgMatches, CommandFactory, FromArgMatches};

use self::command::{Args, Command};
use self::failure::Failure;
use self::identity::{bind_to_loopback, resolve_auto_settings};
use self::serve::dev::DEV_CONFIG;
use self::setup::{Configured, configure};
use gcache_runtime::machine;
use gcache_runtime::net::Cores;
use gcache_runtime::task::boxed_local;
use gcache_types::escape;

/// Parses the command line, runs the command, and returns the exit code.
pub(crate) fn main() -> ExitCode {
    arguments::hide();
    let parsed = Args::command()
        .try_get_matches_from(arguments::original())
        .and_then(|matches| {
            let args = Args::from_arg_matches(&matches)?;
            Ok((matches, args))
        });
    let (matches, args) = match parsed.map_err(redact::parser_error) {
        Ok(parsed) => parsed,
        // Parsing failed, so `--json` is detected in the raw arguments.
        Err(error)
            if error.use_stderr() && std::env::args_os().any(|argument| argument == "--json") =>
        {
            return report_failure(Failure::Usage(error.to_string()), true);
        }
        // clap would print a value parser's message unescaped.
        Err(error) if error.use_stderr() && has_unprintable_argument() => {
            return report_failure(Failure::Usage(error.to_string()), false);
        }
        // This includes `--help` and `--version`.
        Err(error) => error.exit(),
    };
    let as_json = wants_json(&matches);
    match dispatch(args.command, as_json) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => report_failure(failure, as_json),
    }
}

fn has_unprintable_argument() -> bool {
    redact::arguments()
        .iter()
        .any(|argument| argument.contains(escape::is_unprintable))
}

/// Whether the command was given `--json`.
fn wants_json(matches: &ArgMatches) -> bool {
    // In `loadgen`, `--json` takes a file name and is not a boolean.
    let flag = matches.try_get_one::<bool>("json").ok().flatten();
    let subcommand = matches.subcommand();
    flag.copied().unwrap_or(false)
        || subcommand.is_some_and(|(_, subcommand)| wants_json(subcommand))
}

/// Whether the command loads settings. `configure` then prints the warnings about environment variables.
fn has_settings(command: &Command) -> bool {
    matches!(
        command,
        Command::Serve(_)
            | Command::Node(_)
            | Command::Frontend(_)
            | Command::Dev(_)
            | Command::DatabaseRole(_)
            | Command::Setup(_)
            | Command::Group(group::GroupCommand::Init(_))
            | Command::Changes(changes::ChangesCommand::Sql(_))
    )
}

/// Reads the configuration of long-running commands, and runs the command.
fn dispatch(command: Command, as_json: bool) -> Result<(), Failure> {
    // With --json, scripts parse stderr as one JSON error.
    if !has_settings(&command) && !as_json {
        warnings::print_misspelled_variables();
    }
    match command {
        Command::Serve(args) => match configure(&args.common, args.flags(), None)? {
            Some(configured) => serve(Role::Node, configured, |configured, cores| {
                serve::combined::serve(configured, args.groups, cores)
            }),
            None => Ok(()),
        },
        Command::Node(args) => match configure(&args.common, args.flags(), None)? {
            Some(configured) => serve(Role::Node, configured, |configured, cores| {
                serve::node::node(configured, args.bootstrap, cores)
            }),
            None => Ok(()),
        },
        Command::Frontend(args) => match configure(&args.common, args.flags(), None)? {
            Some(configured) => serve(Role::Frontend, configured, serve::frontend::frontend),
            None => Ok(()),
        },
        Command::Dev(args) => match configure(&args.common, args.flags(), Some(DEV_CONFIG))? {
            Some(mut configured) => {
                bind_to_loopback(&mut configured.config);
                serve(
                    Role::Dev { nodes: args.nodes },
                    configured,
                    |configured, cores| serve::dev::dev(args.nodes, args.groups, configured, cores),
                )
            }
            None => Ok(()),
        },
        Command::Proxy(mut args) => match args.command.take() {
            Some(serve::proxy::ProxyCommand::Report(args)) => run(1, proxy_report::report(args)),
            None => run(1, serve::proxy::proxy(*args)),
        },
        Command::Loadgen(mut args) => match args.reports.take() {
            Some(command) => loadgen::experiment::reports(command),
            None => run(0, loadgen::loadgen(*args)),
        },
        Command::Demo => run(1, demo::demo()),
        Command::Get(args) => run(1, key::get(args)),
        Command::Del(args) => run(1, key::del(args)),
        Command::Cluster(command) => run(1, cluster::cluster(command)),
        Command::Ring(command) => run(1, ring::ring(command)),
        Command::Group(command) => run(1, group::group(command)),
        Command::Changes(command) => run(1, changes::changes(command)),
        Command::Settings(command) => run(1, settings::settings(command)),
        Command::Doctor(args) => run(1, doctor::doctor(args)),
        Command::Top(args) => run(1, top::top(args)),
        Command::Hotkeys(args) => run(1, hotkeys::hotkeys(args)),
        Command::Sizing(args) => run(1, sizing::sizing(args)),
        Command::Metrics(args) => metrics::list(args.json),
        Command::DatabaseRole(args) => run(1, database_role::provision(&args)),
        Command::Setup(args) => run(1, provision::setup(&args)),
        Command::Monitoring(args) => monitoring::unpack(&args),
        Command::Completions(args) => completions::print(&args, Args::command()),
        Command::Man(args) => man::write(&args, Args::command()),
        Command::Certs(command) => certs::certs(&command),
        Command::Healthcheck(args) => run(1, healthcheck::healthcheck(args)),
    }
}

/// The number of connection workers per background thread.
const WORKERS_PER_BACKGROUND_THREAD: usize = 4;

/// The role of a long-running process.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    Node,
    Frontend,
    /// Several nodes and a frontend.
    Dev {
        nodes: u16,
    },
}

/// Resolves the automatic settings, starts the worker threads that serve connections, and runs `command` on a separate
/// runtime.
fn serve<F>(
    role: Role,
    mut configured: Configured,
    command: impl FnOnce(Configured, Cores) -> F,
) -> Result<(), Failure>
where
    F: Future<Output = Result<(), Failure>>,
{
    // Checked before `resolve_auto_settings`, which replaces a worker count of 0 with the ECS task's CPU limit.
    let is_adaptive = configured.config.process.workers == 0 || machine::rotates_workers();
    let configured = run(1, async {
        if role != Role::Frontend {
            password::complete(&mut configured.config.origin).await?;
        }
        let nodes = if let Role::Dev { nodes } = role {
            nodes
        } else {
            drop(serve::reload::catch()?);
            u16::from(role == Role::Node)
        };
        resolve_auto_settings(configured, nodes).await
    })?;
    let workers = match configured.config.process.workers {
        0 => std::thread::available_parallelism().map_or(1, usize::from),
        count => count,
    };
    let cores = if is_adaptive {
        Cores::start_adaptive(workers)
    } else {
        Cores::start(workers)
    };
    let cores =
        cores.map_err(|error| Failure::Failed(format!("failed to start threads: {error}")))?;
    let background_threads = match role {
        Role::Node | Role::Frontend => workers.div_ceil(WORKERS_PER_BACKGROUND_THREAD),
        Role::Dev { .. } => workers,
    };
    let result = run(background_threads, command(configured, cores.clone()));
    cores.end();
    result
}

/// Runs `command` on a runtime with `workers` threads, or one per core for 0.
fn run<T>(workers: usize, command: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    if workers > 0 {
        builder.worker_threads(workers);
    }
    let runtime = builder
        .enable_all()
        .build()
        .map_err(|error| Failure::Failed(format!("failed to start the runtime: {error}")))?;
    let result = runtime.block_on(boxed_local(command));
    // The grace period is over, so any remaining tasks are abandoned.
    runtime.shutdown_background();
    result
}

fn report_failure(failure: Failure, as_json: bool) -> ExitCode {
    let (text, code) = match failure {
        Failure::Usage(text) => (text, 2),
        Failure::Failed(text) => (text, 1),
    };
    let text = redact::message(text);
    gcache_runtime::telemetry::complain(&if as_json {
        escape::serialized(&serde_json::json!({ "error": text, "exit_code": code }).to_string())
    } else {
        format!("gcache: {text}")
    });
    ExitCode::from(code)
}
