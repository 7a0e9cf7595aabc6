//! `gcache setup`: prepares a database and gcache's files for a group that learns, or reverses that.

mod files;
mod instructions;
mod plan;

use std::io::{BufRead, Read};
use std::path::PathBuf;

use clap::Args as ClapArgs;

use self::files::Files;
use self::plan::Plan;
use super::args::common::{Common, flag};
use super::failure::Failure;
use super::group::init::{open_catalog, table_names};
use super::print::write;
use super::setup::{Configured, configure};
use crate::config::{OriginUrl, RuntimeConfig};
use crate::escape;
use crate::origin::Administrator;
use crate::origin::catalog::Catalog;
use crate::origin::follow::SetupOptions;
use crate::task::boxed_local;
use crate::telemetry::complain;
use crate::topology::model::rules::is_group_name;

/// The limit of the reply to the confirmation.
const MAX_REPLY_BYTES: u64 = 64;

#[derive(Debug, ClapArgs)]
#[expect(clippy::struct_excessive_bools, reason = "independent flags")]
pub(super) struct Setup {
    /// Tables to cache, as TABLE or SCHEMA.TABLE; the first setup has all by default
    #[arg(value_name = "TABLE", conflicts_with = "undo")]
    tables: Vec<String>,
    /// PostgreSQL URL of a superuser, or of a managed service's administrator
    #[arg(long, value_name = "URL")]
    origin: Option<String>,
    /// Statement group to create or extend
    #[arg(long, value_name = "NAME", default_value = "app")]
    group: String,
    /// Database role to create for gcache [default: gcache]
    #[arg(long, value_name = "NAME")]
    role: Option<String>,
    /// Also cache statements on tables and columns whose names suggest secrets
    #[arg(long, conflicts_with = "undo")]
    include_secrets: bool,
    /// Directory of gcache.toml, groups.toml and the token file
    #[arg(long, value_name = "DIR", default_value = ".")]
    dir: PathBuf,
    /// Run the SQL without asking
    #[arg(long)]
    yes: bool,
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
    catalog: Catalog,
    files: Files,
}

impl Context<'_> {
    fn failed(&self, cause: &str) -> Failure {
        Failure::Failed(format!("{}: {cause}", self.catalog.describe()))
    }

    fn options(&self, role: &str, is_new_role: bool) -> SetupOptions {
        SetupOptions {
            role: Some(role.to_owned()),
            is_new_role,
            ..SetupOptions::new(&self.config.changes.publication)
        }
    }

    /// Prints the SQL, and fails unless the user agrees to `question`.
    fn confirm(&self, sql: &str, warnings: &[String], question: &str) -> Result<(), Failure> {
        write(sql.as_bytes(), true)?;
        warnings.iter().for_each(|it| warn(it));
        if self.args.yes {
            return Ok(());
        }
        write(format!("{question} [y/N] ").as_bytes(), false)?;
        let mut reply = String::new();
        let read = std::io::stdin()
            .lock()
            .take(MAX_REPLY_BYTES)
            .read_line(&mut reply);
        if read.is_ok() && matches!(&*reply.trim().to_ascii_lowercase(), "y" | "yes") {
            return Ok(());
        }
        write(b"", reply.is_empty())?;
        Err(Failure::Failed(
            "nothing was changed; to proceed, answer y or pass --yes".to_owned(),
        ))
    }
}

/// A script of `gcache changes sql` without its first paragraph, which says how to run it by hand.
fn without_header(script: &str) -> &str {
    let parts = script.split_once("\n\n");
    parts
        .filter(|(header, _)| header.lines().all(|it| it.starts_with("--")))
        .map_or(script, |(_, rest)| rest)
}

fn warn(warning: &str) {
    complain(&format!("gcache: warning: {}", escape::line(warning)));
}

pub(super) async fn setup(args: &Setup) -> Result<(), Failure> {
    let flags = args
        .common
        .flags()
        .chain(flag("--origin", "origin.url", &args.origin));
    let Some(Configured { config, .. }) = configure(&args.common, flags.collect(), None)? else {
        return Ok(());
    };
    let Some(OriginUrl::Postgres(url)) = &config.origin.url else {
        return Err(Failure::Usage(
            "pass an administrator's URL: --origin postgres://USER:PASSWORD@HOST/DATABASE".into(),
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
        catalog: open_catalog(&config)?,
        files: Files::read(args)?,
    };
    let mut administrator = Administrator::connect(url, &config.origin)
        .await
        .map_err(Failure::Failed)?;
    let result = if args.undo {
        boxed_local(undo(&context, &mut administrator)).await
    } else {
        match boxed_local(Plan::new(&context, &mut administrator, &tables)).await {
            Ok(plan) => boxed_local(plan.run(&context, &administrator, url)).await,
            Err(failure) => Err(failure),
        }
    };
    administrator.close().await;
    result
}

async fn undo(context: &Context<'_>, administrator: &mut Administrator) -> Result<(), Failure> {
    let (files, failed) = (&context.files, |cause: String| context.failed(&cause));
    let reader = files.reader(administrator)?.ok_or_else(|| {
        Failure::Failed(format!(
            "{} does not exist; run this where you ran the setup, or see `gcache changes sql --undo`",
            files.config_path.display()
        ))
    })?;
    if let Some((other, _)) = files
        .groups
        .iter()
        .find(|(name, _)| *name != context.args.group)
    {
        return Err(Failure::Failed(format!(
            "{} has the group {other}, which needs the role; remove that group, or name it with --group",
            files.groups_path.display()
        )));
    }
    let has_role = administrator.has_role(&reader.name).await.map_err(failed)?;
    let script = context
        .catalog
        .follow_undo(None, &context.options(&reader.name, !has_role))
        .await;
    let mut script = script.map_err(|error| failed(error.message))?;
    if script.is_followed {
        return Err(context.failed("gcache still follows this database; stop it first"));
    }
    for other in script.roles.iter().filter(|it| **it != reader.name) {
        if administrator.has_role(other).await.map_err(failed)? {
            script.sql.clear();
            script.warnings = vec![format!(
                "the tables stay published, because the role {other} may follow them; `gcache changes sql --undo` prints \
                 the rest"
            )];
        }
    }
    if has_role {
        script.sql += &administrator
            .removal_of(&reader.name)
            .await
            .map_err(failed)?;
    }
    context.confirm(
        without_header(&script.sql),
        &script.warnings,
        &format!("Run this SQL, and delete {}?", files.describe()),
    )?;
    administrator
        .run(&script.sql)
        .await
        .map_err(|cause| failed(format!("{cause}\nrun this command again to finish")))?;
    files.delete()?;
    write(
        b"gcache is removed from the database. Remove the hook, and gcache's data directory.",
        true,
    )
}
