//! Layered configuration, with one struct per section. All errors are reported together.
//!
//! Precedence: compiled-in `config/default.toml` < `--config FILE` < `GCACHE__SECTION__KEY` < `--set` < flags. All
//! roles share one schema, so each accepts and validates the sections of the others. This module also parses the groups
//! file. Pure: `cli` reads the file and the environment, and consumers receive typed values.
//!
//! To add a setting, declare it in `sections` and document its default in `default.toml`. docs/development.md has the
//! steps, including those for a section that a release has published.

mod addresses;
mod changes;
mod checks;
mod document;
mod front;
mod groups;
mod layers;
mod log_filter;
mod memory;
mod names;
mod near_cache;
mod place;
mod pooler;
mod prices;
mod print;
mod redact;
mod replicas;
mod report;
mod resp;
mod rule;
mod schema;
mod secret;
mod sections;
mod seeds;
mod settings;
mod suggest;
mod tls;
mod token_file;
mod tokens;
mod units;
mod value;
mod variables;

#[cfg(test)]
mod tests;

pub use front::AccessLog;
pub use groups::read_groups;
pub use layers::{Flag, Layers, NAME_VARIABLE, SEEDS_VARIABLE};
pub use memory::CacheMemory;
pub use names::{
    Capacity, DEFAULT_ZONE, Host, LogFormat, MayVote, OriginUrl, PostgresUrl, ProcessId,
    ProcessZone, read_cluster_name, read_host,
};
pub use place::{Place, SourceFile};
pub use pooler::Pooler;
pub use prices::{Prices, Task as TaskPrices};
pub use replicas::Replica;
pub use report::{ConfigError, Mistake};
pub use secret::Secret;
pub(crate) use secret::secret_region;
pub use sections::{
    Cluster, Frontend, Hot, Node, Origin, Pipeline, Process, Raft, Tls, Trace, Transfer,
};
pub use seeds::{NodeAddress, Registered, SEED_PORT, Seed, read_seeds};
pub use tls::{TextSource, TlsMode};
pub use tokens::{Access, Scope, Token, TokenSource};
pub use value::{ByteSize, parse_duration, show_duration};

pub(crate) use addresses::{
    Addresses, AdvertisedHost, BindHost, is_loopback_host, is_same_host, is_unicast,
    parse_host_name,
};
pub(crate) use checks::warnings;
pub(crate) use document::from_toml;
pub(crate) use redact::{
    HIDDEN, URL_PARAMETERS, redact, redact_path, redact_rejected, redact_variable,
};
pub(crate) use resp::PortChoice;
pub(crate) use sections::{Changes, NearCache, Resp};
pub(crate) use seeds::parse_seeds;
pub(crate) use token_file::{TokenList, TokenWarning};
pub(crate) use units::read_duration;
pub(crate) use value::without_line_ending;
pub(crate) use variables::Environment;

pub use crate::topology::model::rules::is_name;

use std::net::{IpAddr, Ipv4Addr};

use report::ErrorList;
use sections::SCHEMA;
use settings::Settings;

/// The parsed and validated settings.
#[derive(Clone, Debug, PartialEq)]
pub struct Config {
    /// Settings common to all roles.
    pub process: Process,
    /// Cluster name, data directory and discovery.
    pub cluster: Cluster,
    /// mTLS between the cluster's processes.
    pub tls: Tls,
    /// Node ports, cache size and limits.
    pub node: Node,
    /// Raft elections and log compaction.
    pub raft: Raft,
    /// Transfer of cached entries during partition moves.
    pub transfer: Transfer,
    /// Origin connections and load limits.
    pub origin: Origin,
    /// The frontend's HTTP server and client limits.
    pub frontend: Frontend,
    /// The pipeline from a frontend to a node.
    pub pipeline: Pipeline,
    /// The frontend's near cache.
    pub hot: Hot,
    /// Request tracing.
    pub trace: Trace,
}

impl Config {
    /// Builds the configuration from validated settings.
    fn read(settings: &Settings) -> Self {
        let config = Self {
            process: Process::read(settings),
            cluster: Cluster::read(settings),
            tls: Tls::read(settings),
            node: Node::read(settings),
            raft: Raft::read(settings),
            transfer: Transfer::read(settings),
            origin: Origin::read(settings),
            frontend: Frontend::read(settings),
            pipeline: Pipeline::read(settings),
            hot: Hot::read(settings),
            trace: Trace::read(settings),
        };
        config.with_changes(Changes::read(settings))
    }
}

/// A configuration and its printable form.
#[derive(Clone, Debug, PartialEq)]
pub struct Loaded {
    /// The values.
    pub config: Config,
    /// The settings as TOML, each annotated with its source. Credentials are redacted.
    pub printed: String,
}

/// A configuration with the settings that [`Config`] has no field for: adding one would break its struct literals.
pub(crate) struct AllSections {
    pub(crate) loaded: Loaded,
    pub(crate) resp: Resp,
    pub(crate) near_cache: NearCache,
    /// `frontend.host`: where the client ports are bound instead of [`Process::address`].
    pub(crate) frontend_host: Option<IpAddr>,
    pub(crate) addresses: Addresses,
    /// `cluster.bootstrap_expect`; 0 disables it.
    pub(crate) bootstrap_expect: usize,
}

impl Process {
    /// The bind address of listeners, and the source address of outgoing connections.
    ///
    /// # Panics
    /// If the setting is still `from-task-metadata`. `cli` resolves it before a role starts.
    #[must_use]
    pub fn address(&self) -> IpAddr {
        match self.host {
            Host::Literal(address) => address,
            Host::Auto => Ipv4Addr::LOCALHOST.into(),
            Host::FromTaskMetadata => panic!("the metadata were not read"),
        }
    }

    /// The availability zone of the process.
    ///
    /// # Panics
    /// As [`Process::address`] does.
    #[must_use]
    pub fn zone(&self) -> &str {
        match &self.zone {
            ProcessZone::Literal(zone) => zone,
            ProcessZone::Unset => DEFAULT_ZONE,
            ProcessZone::FromTaskMetadata => panic!("the metadata were not read"),
        }
    }
}

impl Raft {
    /// Whether this node becomes a voter only if no other candidate is available.
    ///
    /// # Panics
    /// As [`Process::address`] does.
    #[must_use]
    pub fn votes_last(&self) -> bool {
        match self.may_vote {
            MayVote::Literal(may_vote) => !may_vote,
            MayVote::FromTaskMetadata => panic!("the metadata were not read"),
        }
    }
}

/// Applies `layers` to the defaults. A host name in `process.host` is not resolved, and reads as [`Host::Auto`].
///
/// # Errors
///
/// Returns the errors of all layers, including those in values that a later layer overrides.
pub fn load(layers: &Layers<'_>) -> Result<Loaded, ConfigError> {
    load_all(layers).map(|all| all.loaded)
}

/// As [`load`], and also returns the settings that are not public.
pub(crate) fn load_all(layers: &Layers<'_>) -> Result<AllSections, ConfigError> {
    let mut settings = Settings::new(SCHEMA);
    let mut errors = ErrorList::default();
    layers::apply_all(layers, &mut settings, &mut errors);
    let config = Config::read(&settings);
    let resp = Resp::read(&settings);
    checks::check(&config, &resp, &settings, &mut errors);
    errors.or(())?;
    let loaded = Loaded {
        config,
        printed: print::print(&settings),
    };
    Ok(AllSections {
        loaded,
        resp,
        near_cache: NearCache::read(&settings),
        frontend_host: settings.read("frontend", "host", &names::OPTIONAL_ADDRESS),
        addresses: Addresses::read(&settings),
        bootstrap_expect: settings.read("cluster", "bootstrap_expect", &seeds::SEED_COUNT),
    })
}
