//! `gcache changes sql`: prints the SQL that prepares a database for followed groups, or that reverses it.

use std::path::{Path, PathBuf};

use clap::Args as ClapArgs;

use crate::cli::args::GuardFlags;
use crate::cli::args::common::{Common, flag};
use crate::cli::failure::Failure;
use crate::cli::print::{warn, write};
use crate::cli::setup::{Configured, configure, load_groups};
use gcache_core::topology::model::group::GroupDefinition;
use gcache_postgres::PgError;
use gcache_postgres::catalog::Catalog;
use gcache_postgres::setup::{IdentityPreference, Readiness, Setup, SetupOptions};
use gcache_runtime::config::{OriginUrl, RuntimeConfig};
use gcache_runtime::task::boxed_local;

#[derive(Debug, ClapArgs)]
pub(in crate::cli) struct Sql {
    /// Groups file: a path, - for stdin, or env:NAME for an environment variable; optional with --undo
    #[arg(required_unless_present = "undo")]
    file: Option<PathBuf>,
    /// PostgreSQL URL, preferably with the role that the nodes use
    #[arg(long, value_name = "URL")]
    origin: Option<String>,
    /// Role that the nodes use, if it is not the one in the URL
    #[arg(long, value_name = "NAME")]
    role: Option<String>,
    /// Database role of the application, whose privileges limit what statement groups serve; can be repeated
    #[arg(long, value_name = "NAME", conflicts_with = "undo")]
    app_role: Vec<String>,
    #[command(flatten)]
    guard: GuardFlags,
    /// Publication name, as in changes.publication [default: gcache]
    #[arg(long, value_name = "NAME")]
    publication: Option<String>,
    /// Use REPLICA IDENTITY FULL where the primary key is not enough, even at a high WAL cost or after --index-identity
    #[arg(long)]
    full_identity: bool,
    /// Use a unique index instead of REPLICA IDENTITY FULL: less WAL, but it can cause deadlocks and failed upserts
    #[arg(long, conflicts_with = "full_identity")]
    index_identity: bool,
    /// Print the SQL that reverses earlier scripts, for the tables that FILE follows or else for all
    #[arg(long)]
    undo: bool,
    #[command(flatten)]
    common: Common,
}

impl Sql {
    fn options(
        &self,
        config: &RuntimeConfig,
        groups: &[(String, GroupDefinition)],
    ) -> SetupOptions {
        let with_statements = groups.iter().filter(|(_, it)| it.statements().is_some());
        SetupOptions {
            role: self.role.clone().or_else(|| reader_role(config)),
            identity: if self.index_identity {
                IdentityPreference::Index
            } else if self.full_identity {
                IdentityPreference::Full
            } else {
                IdentityPreference::Safe
            },
            applications: with_statements
                .map(|(name, _)| (name.clone(), self.app_role.clone()))
                .collect(),
            guard: self.guard.choice(),
            ..SetupOptions::new(&config.changes.publication)
        }
    }

    /// Fails if a token would read more than its application. If the application's role is unknown, it only warns.
    async fn check_access(
        &self,
        catalog: &Catalog,
        groups: &[(String, GroupDefinition)],
        options: &SetupOptions,
    ) -> Result<(), Failure> {
        let failed =
            |error: PgError| Failure::Failed(format!("{}: {}", catalog.describe(), error.message));
        let learning: Vec<_> = groups
            .iter()
            .filter_map(|(name, it)| Some((&**name, &**it.learning()?)))
            .collect();
        if options.applications.is_empty() {
            if !self.app_role.is_empty() {
                warn("--app-role has no effect, because there is no statement group");
            }
            return Ok(());
        }
        let roles = catalog
            .roles(options, &self.app_role)
            .await
            .map_err(failed)?;
        let named = roles.named(&self.app_role).map_err(Failure::Usage)?;
        for (name, learning) in learning {
            let mut known = named.clone();
            if known.is_empty() {
                known = roles.recorded(name, true);
            }
            for finding in catalog
                .audit(&roles, (name, learning), &known)
                .await
                .map_err(failed)?
            {
                if finding.is_error && !known.is_empty() {
                    return Err(Failure::Failed(finding.text));
                }
                warn(&finding.text);
            }
        }
        Ok(())
    }
}

pub(super) async fn sql(args: &Sql) -> Result<(), Failure> {
    let origin = flag("--origin", "origin.url", &args.origin);
    let publication = flag("--publication", "changes.publication", &args.publication);
    let flags = args.common.flags().chain(origin).chain(publication);
    let Some(Configured { mut config, .. }) = configure(&args.common, flags.collect(), None)?
    else {
        return Ok(());
    };
    crate::cli::password::complete_unless_piped(&mut config.origin).await?;
    let groups = args
        .file
        .as_deref()
        .map(|file| followed_groups(file, args.undo))
        .transpose()?;
    let specs: Vec<&GroupDefinition> = groups
        .iter()
        .flatten()
        .map(|(_, definition)| definition)
        .collect();
    let catalog = open_catalog(&config)?;
    let options = args.options(&config, groups.as_deref().unwrap_or_default());
    let failed =
        |error: PgError| Failure::Failed(format!("{}: {}", catalog.describe(), error.message));
    if args.undo {
        let specs = groups.is_some().then_some(&specs[..]);
        let script = catalog.follow_undo(specs, &options).await.map_err(failed)?;
        print(
            &script.sql,
            "Nothing to undo: the publication has no record of a script for these tables.",
        )?;
        script.warnings.iter().for_each(|warning| warn(warning));
        return Ok(());
    }
    let setup = catalog
        .follow_setup(&specs, &options)
        .await
        .map_err(failed)?;
    let groups = groups.as_deref().unwrap_or_default();
    check_supported(groups, &setup)?;
    boxed_local(args.check_access(&catalog, groups, &options)).await?;
    let nothing_to_run = if setup.server_errors.is_empty() {
        "Nothing to do: the role, tables and publication are ready."
    } else {
        "There is no SQL to run, but the server's settings or privileges do not allow follow yet; see the warnings."
    };
    print(&setup.script, nothing_to_run)?;
    for warning in setup
        .server_errors
        .iter()
        .chain(&setup.warnings)
        .chain(&setup.wal_warnings)
    {
        warn(warning);
    }
    Ok(())
}

fn followed_groups(file: &Path, is_undo: bool) -> Result<Vec<(String, GroupDefinition)>, Failure> {
    let mut groups = load_groups(file)?;
    groups.retain(|(_, definition)| definition.is_followed());
    if groups.is_empty() {
        let remedy = if is_undo {
            "omit the file to undo the setup of all tables"
        } else {
            "add follow = true to a table group"
        };
        return Err(Failure::Usage(format!(
            "{}: no group has follow; {remedy}",
            file.display()
        )));
    }
    Ok(groups)
}

/// Returns the user in `changes.url`, if the URL specifies one.
fn reader_role(config: &RuntimeConfig) -> Option<String> {
    Catalog::url_user(config.changes.url.as_ref()?)
}

fn open_catalog(config: &RuntimeConfig) -> Result<Catalog, Failure> {
    let Some(OriginUrl::Postgres(origin)) = &config.origin.url else {
        let reason = "follow needs a PostgreSQL database: pass --origin postgres://HOST/DATABASE";
        return Err(Failure::Usage(reason.into()));
    };
    Catalog::open(origin, config).map_err(|error| Failure::Usage(format!("origin.url: {error}")))
}

/// Fails if any group is unsupported, because a partial script could be mistaken for a complete one.
fn check_supported(groups: &[(String, GroupDefinition)], setup: &Setup) -> Result<(), Failure> {
    let mut lines = Vec::new();
    for ((name, _), readiness) in groups.iter().zip(&setup.groups) {
        if let Readiness::Unsupported(reasons) = readiness {
            lines.extend(
                reasons
                    .lines()
                    .map(|reason| format!("group {name}: {reason}")),
            );
        }
    }
    if lines.is_empty() {
        Ok(())
    } else {
        Err(Failure::Failed(lines.join("\n")))
    }
}

/// Prints the script, or a comment if it is empty.
fn print(script: &str, empty_message: &str) -> Result<(), Failure> {
    if script.is_empty() {
        write(format!("-- {empty_message}").as_bytes(), true)
    } else {
        write(script.as_bytes(), false)
    }
}
