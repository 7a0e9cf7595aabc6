//! `gcache group init`: generates groups from a database's catalog. `gcache dev --tables` uses the same groups.

mod draft;
pub(in crate::cli) mod examples;
mod follow;
mod foreign_key;
mod group_names;
mod inputs;
mod propose;
pub(in crate::cli) mod select;
pub(in crate::cli) mod statements;
pub(in crate::cli) mod token;
pub(in crate::cli) mod toml_text;

use std::path::PathBuf;
use std::time::Duration;

use clap::Args as ClapArgs;
use tokio::time::timeout;

use self::draft::Draft;
pub(in crate::cli) use self::follow::{FollowMode, shell_word};
pub(in crate::cli) use self::propose::FOLLOWED_TTL;
use self::propose::{Proposal, Proposer};
use crate::cli::args::common::{Common, flag};
use crate::cli::failure::Failure;
use crate::cli::print::write;
use crate::cli::setup::{Configured, configure};
use gcache_core::topology::model::rules::{MAX_TTL, MIN_TTL};
use gcache_postgres::catalog::{Catalog, Kind};
use gcache_postgres::setup::SetupOptions;
use gcache_runtime::config::{OriginUrl, RuntimeConfig, read_duration};
use gcache_runtime::task::boxed_local;
use gcache_runtime::telemetry::complain;

/// The help heading of [`Options`].
pub(in crate::cli) const GENERATED: &str = "Generated groups";

/// The flags in [`Options`] that do not apply to statements.
pub(in crate::cli) const TABLE_OPTIONS: [&str; 4] =
    ["schema", "unique_keys", "foreign_keys", "no_follow"];

/// The time limit for checking whether the database is ready for `follow`.
const FOLLOW_CHECK_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, ClapArgs)]
pub(in crate::cli) struct Init {
    /// Tables or views, as TABLE or SCHEMA.TABLE, separated by spaces or commas; without any, all of them
    #[arg(value_name = "TABLE")]
    tables: Vec<String>,
    /// Tables or views in addition to the TABLE arguments, as in `gcache dev`
    #[arg(long = "tables", value_name = "NAMES", num_args = 1..)]
    more_tables: Vec<String>,
    /// File of semicolon-separated SELECT statements to cache, instead of tables
    #[arg(long, value_name = "FILE", conflicts_with_all = ["tables", "more_tables"], conflicts_with_all = TABLE_OPTIONS)]
    statements: Option<PathBuf>,
    /// File with the token that the statement group requires; created if it does not exist
    #[arg(long, value_name = "FILE", requires = "statements")]
    token_file: Option<PathBuf>,
    /// PostgreSQL URL, preferably with the role that the nodes use
    #[arg(long, value_name = "URL")]
    origin: Option<String>,
    /// Add `follow` even if the database is not ready for it, to pass the file to `gcache changes sql`
    #[arg(long, conflicts_with = "no_follow", help_heading = GENERATED)]
    follow: bool,
    /// Print only the URL with its password, which `gcache-setup` stores for the service
    #[arg(long, hide = true)]
    print_url: bool,
    #[command(flatten)]
    options: Options,
    #[command(flatten)]
    common: Common,
}

/// Flags that shape the generated groups.
#[derive(Debug, Default, PartialEq, Eq, ClapArgs)]
pub(in crate::cli) struct Options {
    /// Comma-separated schemas to which the tables are restricted
    #[arg(long, value_name = "NAMES", value_delimiter = ',', help_heading = GENERATED)]
    schema: Vec<String>,
    /// Add a group for each unique key
    #[arg(long, help_heading = GENERATED)]
    unique_keys: bool,
    /// Add a group for each indexed foreign key, which serves the matching rows as a JSON array
    #[arg(long, help_heading = GENERATED)]
    foreign_keys: bool,
    /// Also serve tables and columns whose names suggest secrets, such as api_keys and password_hash
    #[arg(long, help_heading = GENERATED)]
    include_secrets: bool,
    /// Omit `follow`, which groups get by default if the database is ready for it
    #[arg(long, help_heading = GENERATED)]
    no_follow: bool,
    /// Time to live of cached values, instead of 1h with `follow` and 60s without
    #[arg(long, value_name = "DURATION", help_heading = GENERATED)]
    ttl: Option<String>,
}

fn check_ttl(options: &Options) -> Result<(), Failure> {
    let Some(ttl) = &options.ttl else {
        return Ok(());
    };
    let cause = match read_duration(ttl) {
        Ok(duration) if (MIN_TTL..=MAX_TTL).contains(&duration) => return Ok(()),
        Ok(_) => "expected a duration from 10ms to 30d".to_owned(),
        Err(cause) => cause,
    };
    Err(Failure::Usage(format!("--ttl is {ttl:?}; {cause}")))
}

pub(super) async fn init(args: &Init) -> Result<(), Failure> {
    let origin = flag("--origin", "origin.url", &args.origin);
    let flags = args.common.flags().chain(origin).collect();
    let Some(Configured { mut config, .. }) = configure(&args.common, flags, None)? else {
        return Ok(());
    };
    if args.print_url {
        let url = crate::cli::password::standalone_url(&mut config.origin).await?;
        return write(url.as_bytes(), false);
    }
    crate::cli::password::complete(&mut config.origin).await?;
    let catalog = open_catalog(&config)?;
    if let Some(path) = &args.statements {
        let token_file = args.token_file.as_deref();
        let generated = boxed_local(statements::generate(
            &catalog,
            path,
            token_file,
            &args.options,
            &config,
        ))
        .await?;
        write(generated.file.as_bytes(), false)?;
        print_summary(&generated.summary);
        return Ok(());
    }
    let lists = [&args.tables[..], &args.more_tables[..]].concat();
    let names = table_names(&lists);
    if names.is_empty() && !lists.is_empty() {
        let reason = "the list of tables is empty: name tables, or omit the list for all of them";
        return Err(Failure::Usage(reason.into()));
    }
    let request = Request {
        tables: &names,
        options: &args.options,
        follow: if args.follow {
            FollowMode::Always
        } else {
            FollowMode::WhenReady
        },
        publication: &config.changes.publication,
    };
    let draft = boxed_local(generate(&catalog, &request)).await?;
    write(draft.file(&catalog.describe()).as_bytes(), false)?;
    print_summary(&draft.summary());
    Ok(())
}

/// The table names in arguments that may each be a comma-separated list.
pub(in crate::cli) fn table_names(lists: &[String]) -> Vec<String> {
    lists
        .iter()
        .flat_map(|list| select::split_list(list))
        .collect()
}

/// Prints the summary of generated groups to stderr.
pub(in crate::cli) fn print_summary(lines: &[String]) {
    for line in lines {
        complain(&format!("gcache: {line}"));
    }
}

/// The catalog of the database in `origin.url`.
pub(in crate::cli) fn open_catalog(config: &RuntimeConfig) -> Result<Catalog, Failure> {
    let Some(OriginUrl::Postgres(url)) = &config.origin.url else {
        let reason = "groups are generated from a PostgreSQL database: pass --origin postgres://HOST/DATABASE";
        return Err(Failure::Usage(reason.into()));
    };
    Catalog::open(url, config).map_err(|error| Failure::Usage(format!("origin.url: {error}")))
}

/// The groups to generate.
pub(in crate::cli) struct Request<'a> {
    /// The names of the tables; empty for all tables.
    pub(in crate::cli) tables: &'a [String],
    pub(in crate::cli) options: &'a Options,
    pub(in crate::cli) follow: FollowMode,
    /// The value of `changes.publication`.
    pub(in crate::cli) publication: &'a str,
}

/// Generates the requested groups. Fails if there are none.
pub(in crate::cli) async fn generate(
    catalog: &Catalog,
    request: &Request<'_>,
) -> Result<Draft, Failure> {
    let mut draft = propose_groups(catalog, request.tables, request.options).await?;
    if !request.options.no_follow
        && let Err(cause) = boxed_local(add_follow(catalog, request, &mut draft)).await
    {
        let failure =
            format!("failed to check whether the database is ready for `follow`: {cause}");
        if request.follow == FollowMode::Always {
            return Err(Failure::Failed(failure));
        }
        draft.add_notice(&failure);
    }
    Ok(draft)
}

async fn add_follow(
    catalog: &Catalog,
    request: &Request<'_>,
    draft: &mut Draft,
) -> Result<(), String> {
    let specs = draft.followed_specs();
    let options = SetupOptions::new(request.publication);
    let setup = timeout(FOLLOW_CHECK_TIMEOUT, catalog.follow_setup(&specs, &options)).await;
    let setup = setup.map_err(|_| format!("no response within {FOLLOW_CHECK_TIMEOUT:?}"))?;
    let setup = setup.map_err(|error| error.message)?;
    let command = follow::init_command(request.tables, request.options);
    draft.apply_follow(follow::decide(&setup, request.follow, &command));
    Ok(())
}

async fn propose_groups(
    catalog: &Catalog,
    names: &[String],
    options: &Options,
) -> Result<Draft, Failure> {
    check_ttl(options)?;
    let tables = catalog.tables().await;
    let mut tables = tables
        .map_err(|error| Failure::Failed(format!("{}: {}", catalog.describe(), error.message)))?;
    let selected = select::select(&tables, names, &options.schema).map_err(Failure::Usage)?;
    let views = selected.iter().map(|index| &tables[*index]);
    let views = views.filter(|table| table.kind == Kind::View);
    let views: Vec<u32> = views.map(|view| view.oid).collect();
    let mut view_error = None;
    if !views.is_empty() {
        view_error = catalog.add_view_keys(&mut tables, &views).await.err();
    }
    let view_error = view_error.map(|error| error.message);
    let mut proposer = Proposer::new(&tables, options, !names.is_empty(), view_error);
    let mut draft = Draft::default();
    // Validation stops after the first incomplete check, because further checks would also time out. `group plan`
    // treats an incomplete check as a warning, so the group is kept.
    let mut can_check = true;
    for proposal in selected
        .iter()
        .flat_map(|index| proposer.propose(&tables[*index]))
    {
        let group = match proposal {
            Proposal::Group(group) => group,
            Proposal::Skipped(skipped) => {
                draft.skip(skipped);
                continue;
            }
        };
        let mut error = None;
        if group.needs_check && can_check && draft.has_capacity_for(&group) {
            let checked = boxed_local(catalog.first_error(&group.definition)).await;
            can_check = checked.is_ok();
            error = checked.ok().flatten();
        }
        match error {
            Some(reason) => draft.skip(group.into_skipped(reason)),
            None => draft.add(*group),
        }
    }
    if draft.groups().is_empty() {
        let mut lines = vec![format!("found no table to cache in {}", catalog.describe())];
        lines.extend(draft.all_skipped());
        return Err(Failure::Failed(lines.join("\n")));
    }
    Ok(draft)
}
