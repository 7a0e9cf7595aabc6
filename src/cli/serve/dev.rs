//! `gcache dev`: runs a whole cluster in one process.

use std::fmt;
use std::path::{Path, PathBuf};

use clap::Args as ClapArgs;

use super::process::wait_for_shutdown;
use crate::cli::args::common::{Common, flag};
use crate::cli::args::help::NETWORK;
use crate::cli::failure::Failure;
use crate::cli::group::init::{self, GENERATED, TABLE_OPTIONS};
use crate::cli::print::write;
use crate::cli::security;
use crate::cli::setup::{Configured, checked_groups, enable_near_cache, faults, origin};
use crate::dev::{self, MAX_NODES};
use gcache_core::topology::model::group::GroupDefinition;
use gcache_raft::latch::Root;
use gcache_runtime::clock::unix_ms;
use gcache_runtime::config::{Flag, OriginUrl, RuntimeConfig, SourceFile, parse_groups};
use gcache_runtime::net::{Cores, raise_open_files};
use gcache_runtime::shutdown::{Shutdown, Signals};
use gcache_runtime::task::boxed_local;

/// The built-in configuration, used without `--config`.
pub(in crate::cli) const DEV_CONFIG: SourceFile<'_> = SourceFile {
    name: "config/dev.toml (built in)",
    text: include_str!("../../../config/dev.toml"),
};
const DEV_GROUPS: SourceFile<'_> = SourceFile {
    name: "config/dev-groups.toml (built in)",
    text: include_str!("../../../config/dev-groups.toml"),
};
const DEV_ROWS: &str = include_str!("../../../config/dev.csv");
/// The table that [`DEV_GROUPS`] names.
const DEV_TABLE: &str = "dev";
/// A key in [`DEV_ROWS`], for the banner's examples.
const DEV_SAMPLE: &str = "scores/Tom";

#[derive(Debug, ClapArgs)]
pub(in crate::cli) struct Dev {
    /// Origin to use instead of the sample rows: a postgres:// URL, or memory:FILE for rows from a file
    #[arg(long, value_name = "URL")]
    origin: Option<String>,
    #[command(flatten)]
    pub(in crate::cli) groups: GroupArgs,
    /// Directory for Raft state, which keeps the cluster and its groups across restarts, even on other ports.
    /// Without it, the state is deleted on exit
    #[arg(long, value_name = "DIR")]
    data_dir: Option<String>,
    /// Number of nodes, 1 to 32; at least as many as an existing --data-dir holds
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=i64::from(MAX_NODES)))]
    pub(in crate::cli) nodes: u16,
    /// HTTP port [default: 9999]
    #[arg(long, value_name = "PORT", help_heading = NETWORK)]
    port: Option<String>,
    /// Port for Redis clients, or off; auto is 9379, or a free port if that is in use [default: auto]
    #[arg(long, value_name = "PORT", help_heading = NETWORK)]
    resp_port: Option<String>,
    #[command(flatten)]
    pub(in crate::cli) common: Common,
}

/// Flags that replace the sample group.
#[derive(Debug, ClapArgs)]
pub(in crate::cli) struct GroupArgs {
    /// Groups file to use instead of the sample group; changes are applied as one revision
    #[arg(long, value_name = "FILE", conflicts_with_all = ["tables", "all_tables"])]
    groups: Option<PathBuf>,
    /// Tables or views of --origin to serve, as TABLE or SCHEMA.TABLE, separated by spaces or commas
    #[arg(long, value_name = "NAMES", num_args = 1.., conflicts_with = "all_tables", help_heading = GENERATED)]
    tables: Vec<String>,
    /// Serve every table of --origin that has a key
    #[arg(long, help_heading = GENERATED)]
    all_tables: bool,
    /// File of semicolon-separated SELECT statements to cache
    #[arg(long, value_name = "FILE", conflicts_with_all = ["groups", "tables", "all_tables"], conflicts_with_all = TABLE_OPTIONS, help_heading = GENERATED)]
    statements: Option<PathBuf>,
    /// Enable the near cache for the sample group or the given groups, except strict ones
    #[arg(long)]
    near_cache: bool,
    #[command(flatten)]
    options: init::Options,
}

/// The groups that the flags specify.
#[derive(Default)]
struct CustomGroups {
    specs: Option<Vec<(String, GroupDefinition)>>,
    /// Existing keys, as `GROUP/KEY`.
    examples: Vec<String>,
    /// Notices about generated groups.
    summary: Vec<String>,
}

impl GroupArgs {
    /// Reads the groups file, or generates groups from the catalog.
    async fn load(&self, config: &RuntimeConfig) -> Result<CustomGroups, Failure> {
        if let Some(path) = &self.statements {
            let catalog = init::open_catalog(config)?;
            let generated = boxed_local(init::statements::generate(
                &catalog,
                path,
                None,
                &self.options,
                config,
            ))
            .await?;
            return Ok(CustomGroups {
                specs: Some(generated.groups),
                examples: Vec::new(),
                summary: generated.summary,
            });
        }
        if self.tables.is_empty() && !self.all_tables {
            if self.options != init::Options::default() {
                let reason = "the flags for generated groups need --tables or --all-tables";
                return Err(Failure::Usage(reason.into()));
            }
            let specs = self
                .groups
                .as_deref()
                .map(|path| checked_groups(config, path));
            return Ok(CustomGroups {
                specs: specs.transpose()?,
                ..CustomGroups::default()
            });
        }
        let names = init::table_names(&self.tables);
        if names.is_empty() && !self.all_tables {
            let reason = "--tables is empty: name tables, or pass --all-tables";
            return Err(Failure::Usage(reason.into()));
        }
        let catalog = init::open_catalog(config)?;
        let request = init::Request {
            tables: &names,
            options: &self.options,
            follow: init::FollowMode::WhenReady,
            publication: &config.changes.publication,
        };
        let draft = init::generate(&catalog, &request).await?;
        let groups = draft.groups().iter();
        let specs = groups
            .map(|group| (group.name.clone(), group.definition.clone()))
            .collect();
        Ok(CustomGroups {
            specs: Some(specs),
            examples: init::examples::paths(&catalog, &draft).await,
            summary: draft.summary(),
        })
    }

    /// Returns the groups to apply: `custom` if present, or else the sample group. With a PostgreSQL origin and no
    /// `custom`, the list is empty and the groups stored in the data directory remain.
    fn resolve(
        &self,
        custom: Option<Vec<(String, GroupDefinition)>>,
        config: &RuntimeConfig,
    ) -> Result<Vec<(String, GroupDefinition)>, Failure> {
        let mut groups = match custom {
            Some(groups) => groups,
            // The sample group cannot be used, because its table does not exist in a real database.
            None if matches!(config.origin.url, Some(OriginUrl::Postgres(_))) => {
                let data_dir = config.cluster.data_dir.as_deref();
                let reason = if data_dir.map(has_cluster).transpose()? != Some(true) {
                    "no cache groups defined"
                } else if self.near_cache {
                    "--near-cache does not change the groups stored in --data-dir"
                } else {
                    return Ok(Vec::new());
                };
                return Err(Failure::Usage(format!(
                    "{reason}: pass --groups FILE, --tables NAMES or --all-tables"
                )));
            }
            None => parse_groups(DEV_GROUPS)?,
        };
        if self.near_cache {
            enable_near_cache(&mut groups);
        }
        Ok(groups)
    }
}

impl Dev {
    /// Returns the setting overrides from the flags.
    pub(in crate::cli) fn flags(&self) -> Vec<Flag> {
        let overrides = [
            flag("--data-dir", "cluster.data_dir", &self.data_dir),
            flag("--origin", "origin.url", &self.origin),
            flag("--port", "frontend.port", &self.port),
            flag("--resp-port", "resp.port", &self.resp_port),
        ];
        self.common
            .flags()
            .chain(overrides.into_iter().flatten())
            .collect()
    }
}

pub(in crate::cli) async fn dev(
    nodes: u16,
    source: GroupArgs,
    configured: Configured,
    cores: Cores,
) -> Result<(), Failure> {
    let Configured {
        config,
        dropped_logs,
        ..
    } = configured;
    security::check_dev(&config)?;
    let mut custom = boxed_local(source.load(&config)).await?;
    let custom_origin = origin(&config)?;
    let persistent = config.cluster.data_dir.clone();
    let is_sample = custom.specs.is_none() && custom_origin.is_none();
    let groups = source.resolve(custom.specs.take(), &config)?;
    let has_only_statements = groups.iter().all(|(_, it)| it.statements().is_some());
    let statement_group = groups
        .first()
        .filter(|_| has_only_statements)
        .map(|(name, _)| name.clone());
    let origin = match custom_origin {
        Some(origin) => origin,
        None => gcache_postgres::from_csv(DEV_TABLE, DEV_ROWS, faults(&config.origin))
            .map_err(|error| Failure::Failed(error.to_string()))?,
    };
    raise_open_files();
    let mut signals = Signals::catch().map_err(anyhow::Error::from)?;
    let shutdown = Shutdown::new();
    let origin_name = origin.describe();
    let directory = DataDir::new(persistent)?;
    let context = dev::DevContext {
        cores,
        nodes,
        origin,
        groups,
        data_dir: directory.path().to_owned(),
        at_unix_ms: unix_ms(),
        lost: dropped_logs,
        shutdown: shutdown.clone(),
    };
    let started = tokio::select! {
        started = dev::spawn(&config, context) => started.map(Some),
        _ = signals.next() => Ok(None),
        () = shutdown.begun() => Ok(None),
    };
    let Ok(Some(endpoints)) = started else {
        // Close the Raft logs before their directory is deleted.
        shutdown.finish(config.process.shutdown_grace).await;
        return match shutdown.failure() {
            Some(failed) => Err(Failure::Failed(failed.to_string())),
            None => started.map(drop).map_err(|error| {
                if error.is::<gcache_frontend::TokenError>() {
                    Failure::Usage(error.to_string())
                } else {
                    error.into()
                }
            }),
        };
    };
    let paths = custom.examples.iter().map(String::as_str);
    let paths: Vec<_> = paths.chain(is_sample.then_some(DEV_SAMPLE)).collect();
    let banner = match statement_group {
        Some(group) => {
            dev::banner_for_statements(&origin_name, &endpoints, &group, &directory.to_string())
        }
        None => dev::banner_with_examples(&origin_name, &endpoints, &paths, &directory.to_string()),
    };
    // Printed after the startup log, which would otherwise scroll the notices off the screen.
    init::print_summary(&custom.summary);
    write(banner.as_bytes(), false)?;
    wait_for_shutdown(&config, signals, &shutdown, async {}).await
}

/// The data directory of `gcache dev`.
enum DataDir {
    Persistent(PathBuf),
    /// A temporary directory, which is deleted on drop.
    Temporary(tempfile::TempDir),
}

impl DataDir {
    fn new(persistent: Option<PathBuf>) -> Result<Self, Failure> {
        if let Some(persistent) = persistent {
            return Ok(Self::Persistent(persistent));
        }
        let result = tempfile::Builder::new().prefix("gcache-dev-").tempdir();
        result.map(Self::Temporary).map_err(|error| {
            let parent = std::env::temp_dir();
            let context = "failed to create a temporary data directory in";
            Failure::Failed(format!(
                "{context} {}: {error}; pass --data-dir DIR",
                parent.display()
            ))
        })
    }

    fn path(&self) -> &Path {
        match self {
            Self::Persistent(path) => path,
            Self::Temporary(directory) => directory.path(),
        }
    }
}

impl fmt::Display for DataDir {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let path = self.path().display();
        match self {
            Self::Persistent(_) => write!(f, "{path} (persistent)"),
            Self::Temporary(_) => {
                write!(f, "{path} (deleted on exit; use --data-dir DIR to persist)")
            }
        }
    }
}

/// Whether a cluster has been bootstrapped in a data directory.
fn has_cluster(data_dir: &Path) -> Result<bool, Failure> {
    let cluster = Root::peek(data_dir).map_err(anyhow::Error::from)?;
    Ok(cluster.is_some())
}
