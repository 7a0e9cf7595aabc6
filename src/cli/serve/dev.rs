//! `gcache dev`: runs a whole cluster in one process.

use std::fmt;
use std::path::{Path, PathBuf};

use clap::Args as ClapArgs;

use super::process::end;
use crate::cli::args::common::{Common, flag};
use crate::cli::args::help::NETWORK;
use crate::cli::failure::Failure;
use crate::cli::print::write;
use crate::cli::security;
use crate::cli::setup::{Configured, checked_groups, faults, origin};
use crate::clock::unix_ms;
use crate::config::{Flag, OriginUrl, SourceFile, read_groups};
use crate::dev::{self, MAX_NODES};
use crate::net::raise_open_files;
use crate::raft::latch::Root;
use crate::shutdown::{Shutdown, Signals};

/// What `dev` uses where nothing was given.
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
/// A row of [`DEV_ROWS`], to try.
const DEV_SAMPLE: &str = "scores/Tom";

#[derive(Debug, ClapArgs)]
pub(in crate::cli) struct Dev {
    /// Origin to use instead of the sample rows: a postgres:// URL, or memory:FILE for rows from a file
    #[arg(long, value_name = "URL")]
    origin: Option<String>,
    /// Groups file to use instead of the sample group; changes are applied as one revision
    #[arg(long, value_name = "FILE")]
    pub(in crate::cli) groups: Option<PathBuf>,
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
    #[command(flatten)]
    pub(in crate::cli) common: Common,
}

impl Dev {
    /// The settings that flags stand for.
    pub(in crate::cli) fn flags(&self) -> Vec<Flag> {
        let own = [
            flag("--data-dir", "cluster.data_dir", &self.data_dir),
            flag("--origin", "origin.url", &self.origin),
            flag("--port", "frontend.port", &self.port),
        ];
        self.common
            .flags()
            .chain(own.into_iter().flatten())
            .collect()
    }
}

pub(in crate::cli) async fn dev(
    nodes: u16,
    groups: Option<PathBuf>,
    configured: Configured,
) -> Result<(), Failure> {
    let Configured { config, lost } = configured;
    security::check_dev(&config)?;
    let own_groups = groups.map(|path| checked_groups(&config, &path));
    let (own_groups, own_origin) = (own_groups.transpose()?, origin(&config)?);
    let kept = config.cluster.data_dir.clone();
    let is_sample = own_groups.is_none() && own_origin.is_none();
    let groups = match own_groups {
        Some(groups) => groups,
        None if matches!(config.origin.url, Some(OriginUrl::Postgres(_))) => {
            // Those of an earlier start are still there, and the sample is in no database.
            let Some(true) = kept.as_deref().map(has_cluster).transpose()? else {
                let reason =
                    "no cache groups defined: pass --groups FILE with the groups for this database";
                return Err(Failure::Usage(reason.to_owned()));
            };
            Vec::new()
        }
        None => read_groups(DEV_GROUPS)?,
    };
    let origin = match own_origin {
        Some(origin) => origin,
        None => crate::origin::embedded(DEV_TABLE, DEV_ROWS, faults(&config.origin))
            .map_err(|error| Failure::Failed(error.to_string()))?,
    };
    raise_open_files();
    let mut signals = Signals::catch().map_err(anyhow::Error::from)?;
    let shutdown = Shutdown::new();
    let origin_name = origin.describe();
    let folder = Folder::of(kept)?;
    let parts = dev::Parts {
        nodes,
        origin,
        groups,
        data_dir: folder.path().to_owned(),
        at_unix_ms: unix_ms(),
        lost,
        shutdown: shutdown.clone(),
    };
    let started = tokio::select! {
        started = dev::start(&config, parts) => started.map(Some),
        _ = signals.next() => Ok(None),
        () = shutdown.begun() => Ok(None),
    };
    let Ok(Some(addresses)) = started else {
        // The logs are closed before their directory goes.
        shutdown.finish(config.process.shutdown_grace).await;
        return match shutdown.failure() {
            Some(failed) => Err(Failure::Failed(failed.to_string())),
            None => started.map(drop).map_err(|error| {
                if error.is::<crate::frontend::TokenError>() {
                    Failure::Usage(error.to_string())
                } else {
                    error.into()
                }
            }),
        };
    };
    let sample = is_sample.then_some(DEV_SAMPLE);
    let banner = dev::banner(&origin_name, &addresses, sample, &folder.to_string());
    write(banner.as_bytes(), false)?;
    end(&config, signals, &shutdown, async {}).await
}

/// Where the logs of a `dev` are.
enum Folder {
    Kept(PathBuf),
    /// Removed when this is dropped.
    Forgotten(tempfile::TempDir),
}

impl Folder {
    fn of(kept: Option<PathBuf>) -> Result<Self, Failure> {
        if let Some(kept) = kept {
            return Ok(Self::Kept(kept));
        }
        let made = tempfile::Builder::new().prefix("gcache-dev-").tempdir();
        made.map(Self::Forgotten).map_err(|error| {
            let place = std::env::temp_dir();
            let what = "failed to create a temporary data directory in";
            Failure::Failed(format!(
                "{what} {}: {error}; pass --data-dir DIR",
                place.display()
            ))
        })
    }

    fn path(&self) -> &Path {
        match self {
            Self::Kept(path) => path,
            Self::Forgotten(folder) => folder.path(),
        }
    }
}

impl fmt::Display for Folder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let path = self.path().display();
        match self {
            Self::Kept(_) => write!(f, "{path} (persistent)"),
            Self::Forgotten(_) => {
                write!(f, "{path} (deleted on exit; use --data-dir DIR to persist)")
            }
        }
    }
}

/// Whether a cluster was founded in a data directory.
fn has_cluster(data_dir: &Path) -> Result<bool, Failure> {
    let cluster = Root::peek(data_dir).map_err(anyhow::Error::from)?;
    Ok(cluster.is_some())
}
