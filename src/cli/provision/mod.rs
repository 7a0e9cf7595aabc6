//! `gcache setup`: prepares a database and gcache's files for a group that learns, or reverses that.

mod files;
mod instructions;
mod plan;
mod roles;
mod summary;
mod tables;
mod undo;

use std::io::{BufRead, Read};
use std::path::PathBuf;
use std::time::Duration;

use clap::Args as ClapArgs;
use tokio::time::Instant;

use self::files::{Files, Login};
use self::summary::Summary;
use super::args::GuardFlags;
use super::args::common::{Common, flag};
use super::failure::Failure;
use super::group::init::{open_catalog, table_names};
use super::print::{warn, write};
use super::setup::{Configured, configure};
use gcache_core::topology::model::rules::is_group_name;
use gcache_postgres::catalog::Catalog;
use gcache_postgres::setup::{RoleAccess, SetupOptions};
use gcache_postgres::{Administrator, Progress};
use gcache_runtime::config::{OriginUrl, PostgresUrl, RuntimeConfig};
use gcache_runtime::task::boxed_local;
use gcache_runtime::telemetry::complain;

/// The limit of the reply to a question.
const MAX_REPLY_BYTES: u64 = 256;

/// The minimum time between two lines of progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Debug, ClapArgs)]
#[expect(clippy::struct_excessive_bools, reason = "independent flags")]
pub(super) struct Setup {
    /// Tables to cache, as TABLE or SCHEMA.TABLE; by default, the first setup has those that the application reads
    #[arg(value_name = "TABLE", conflicts_with = "undo")]
    tables: Vec<String>,
    /// Direct PostgreSQL URL of a superuser, or of a managed service's administrator
    #[arg(long, value_name = "URL")]
    origin: Option<String>,
    /// Statement group to create or extend
    #[arg(long, value_name = "NAME", default_value = "app")]
    group: String,
    /// Database role to create for gcache [default: gcache]
    #[arg(long, value_name = "NAME")]
    role: Option<String>,
    /// PostgreSQL URL of an existing role to use for gcache; its password comes from ~/.pgpass or a prompt
    #[arg(long, value_name = "URL", conflicts_with = "role")]
    role_url: Option<String>,
    /// Database role of the application, if several can read tables; can be repeated
    #[arg(long, value_name = "NAME")]
    app_role: Vec<String>,
    #[command(flatten)]
    guard: GuardFlags,
    /// Also cache statements on tables and columns whose names suggest secrets
    #[arg(long, conflicts_with = "undo")]
    include_secrets: bool,
    /// Directory of gcache.toml, groups.toml and the token file
    #[arg(long, value_name = "DIR", default_value = ".")]
    dir: PathBuf,
    /// Run the SQL without asking
    #[arg(long)]
    yes: bool,
    /// Print the SQL and the whole summary, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Restore the database, drop the role, and delete the files
    #[arg(long)]
    undo: bool,
    /// For `gcache-setup`: keeps the groups file in the parent of --dir, and omits how to start gcache
    #[arg(long, hide = true)]
    service: bool,
    #[command(flatten)]
    common: Common,
}

/// What both directions work with.
struct Context<'a> {
    args: &'a Setup,
    config: &'a RuntimeConfig,
    /// The administrator's.
    url: &'a PostgresUrl,
    /// The tables that the user has named.
    names: Vec<String>,
    catalog: Catalog,
    files: Files,
}

impl Context<'_> {
    fn failed(&self, cause: &str) -> Failure {
        Failure::Failed(format!("{}: {cause}", self.catalog.describe()))
    }

    fn options(&self, login: &Login, is_new_role: bool) -> SetupOptions {
        SetupOptions {
            role: Some(login.reader.name.clone()),
            access: Some(RoleAccess {
                is_existing: login.is_existing,
                is_repeated: self.files.learning().is_some(),
                ..RoleAccess::default()
            }),
            is_new_role,
            ..SetupOptions::new(&self.config.changes.publication)
        }
    }

    /// Prints the summary, and fails unless the user agrees to `question`. A dry run prints `sql`, and returns false.
    fn confirm(&self, summary: &Summary, sql: &str, question: &str) -> Result<bool, Failure> {
        let args = self.args;
        write(
            if args.dry_run { sql } else { &summary.text }.as_bytes(),
            false,
        )?;
        if args.dry_run {
            complain(summary.text.trim_end());
        }
        summary.warnings.iter().for_each(|it| warn(it));
        if args.dry_run
            || args.yes
            || matches!(
                &*ask(&format!("{question} [y/N] "))?.to_ascii_lowercase(),
                "y" | "yes"
            )
        {
            return Ok(!args.dry_run);
        }
        Err(Failure::Failed(
            "nothing was changed; to proceed, answer y or pass --yes".to_owned(),
        ))
    }
}

/// Returns the user's reply, which is empty if there is none.
fn ask(question: &str) -> Result<String, Failure> {
    write(question.as_bytes(), false)?;
    let mut reply = String::new();
    let _counts_as_empty = std::io::stdin()
        .lock()
        .take(MAX_REPLY_BYTES)
        .read_line(&mut reply);
    write(b"", reply.is_empty())?;
    Ok(reply.trim().to_owned())
}

fn report_progress() -> impl FnMut(Progress<'_>) {
    let mut printed = Instant::now();
    move |progress: Progress<'_>| match progress {
        Progress::Blocked(cause) => warn(&format!("{cause}; trying again")),
        Progress::Steps { done, total }
            if done == total || printed.elapsed() >= PROGRESS_INTERVAL =>
        {
            printed = Instant::now();
            complain(&format!("gcache: finished step {done} of {total}"));
        }
        Progress::Steps { .. } => {}
    }
}

/// A script of `gcache changes sql` without its first paragraph, which says how to run it by hand.
fn without_header(script: &str) -> &str {
    let parts = script.split_once("\n\n");
    parts
        .filter(|(header, _)| header.lines().all(|it| it.starts_with("--")))
        .map_or(script, |(_, rest)| rest)
}

pub(super) async fn setup(args: &Setup) -> Result<(), Failure> {
    let flags = args
        .common
        .flags()
        .chain(flag("--origin", "origin.url", &args.origin));
    let Some(Configured { mut config, .. }) = configure(&args.common, flags.collect(), None)?
    else {
        return Ok(());
    };
    crate::cli::password::complete(&mut config.origin).await?;
    let Some(OriginUrl::Postgres(url)) = &config.origin.url else {
        return Err(Failure::Usage(
            "pass an administrator's URL: --origin postgres://USER@HOST/DATABASE".into(),
        ));
    };
    if !is_group_name(&args.group) {
        let expected =
            "expected 1 to 64 characters (a-z, 0-9, \"_\" and \"-\"), starting with a letter";
        return Err(Failure::Usage(format!(
            "--group is {:?}; {expected}",
            args.group
        )));
    }
    let tables = table_names(&args.tables);
    if tables.is_empty() && !args.tables.is_empty() {
        return Err(Failure::Usage(
            "the list of tables is empty: name tables, or omit the list for all of them".into(),
        ));
    }
    let context = Context {
        args,
        config: &config,
        url,
        names: tables,
        catalog: open_catalog(&config)?,
        files: Files::read(args)?,
    };
    let mut administrator = boxed_local(Administrator::connect(url, &config.origin))
        .await
        .map_err(Failure::Failed)?;
    let result = if args.undo {
        boxed_local(undo::run(&context, &mut administrator)).await
    } else {
        boxed_local(plan::run(&context, &mut administrator)).await
    };
    administrator.close().await;
    result
}
