//! Layered configuration, with one struct per section. All errors are reported together.
//!
//! Precedence: compiled-in `config/default.toml` < `--config FILE` < `GCACHE__SECTION__KEY` < `--set` < flags. All
//! roles share one schema, so each accepts and validates the sections of the others. This module also parses the groups
//! file. Pure: `cli` reads the file and the environment, and consumers receive typed values.
//!
//! To add a setting, declare it in `sections` and document its default in `default.toml`. docs/internals/development.md
//! has the steps.

pub mod connection;
mod groups;
mod loader;
mod prices;
pub mod redact;
mod sections;
mod syntax;
mod token_file;

#[cfg(test)]
mod tests;

pub use groups::parse_groups;
pub use groups::statement_text;
pub use loader::layers::{Flag, Layers, NAME_VARIABLE, SEEDS_VARIABLE};
pub(crate) use loader::location::Location;
pub use loader::location::SourceFile;
pub use loader::report::ConfigError;
pub use prices::{Prices, Task as TaskPrices};
pub use sections::frontend::AccessLog;
pub use sections::memory::CacheMemory;
pub use sections::names::VoterEligibility;
pub use sections::names::{
    Capacity, DEFAULT_ZONE, Host, LogFormat, OriginUrl, PostgresUrl, ProcessId, ProcessZone,
    read_cluster_name,
};
pub use sections::pooler::Pooler;
pub use sections::replicas::Replica;
pub(crate) use sections::seeds::CloudMapService;
pub use sections::seeds::{NodeAddress, SEED_PORT, Seed, read_seeds};
pub use sections::tls::{TextSource, TlsMode};
pub use sections::tokens::TokenConfig;
pub use sections::tokens::{Access, Scope, Token, TokenSource};
pub use syntax::value::{ByteSize, parse_duration, show_duration};

pub use loader::document::{MAX_CONFIG_BYTES, MAX_GROUPS_BYTES, from_toml};
pub use loader::variables::Environment;
pub use redact::{HIDDEN, redact, redact_path, redact_rejected, redact_variable, secret_region};
#[cfg(test)]
pub(crate) use sections::TraceConfig;
pub use sections::addresses::{
    AdvertisedHost, BindHost, is_loopback_host, is_same_host, is_unicast, parse_host_name,
};
pub use sections::checks::warnings;
pub use sections::resp::PortChoice;
pub use sections::seeds::{host_port, parse_seeds};
pub use sections::{
    ChangesConfig, FrontendConfig, HotConfig, OriginConfig, PipelineConfig, RuntimeConfig,
    TlsConfig,
};
pub(crate) use sections::{ProcessConfig, RaftConfig};
pub use syntax::units::read_duration;
pub use syntax::value::without_line_ending;
pub use token_file::{TokenList, TokenWarning};

pub use gcache_core::topology::model::rules::is_name;

use std::net::{IpAddr, Ipv4Addr};

use loader::report::ErrorList;
use loader::settings::Settings;
use sections::SCHEMA;

impl ProcessConfig {
    /// The bind address of listeners, and the source address of outgoing connections.
    ///
    /// # Panics
    /// If the setting is still `from-task-metadata`. `cli` resolves it before a role starts.
    #[must_use]
    pub fn address(&self) -> IpAddr {
        match self.host {
            BindHost::Address(Host::Literal(address)) | BindHost::Resolved { address, .. } => {
                address
            }
            BindHost::Address(Host::Auto) | BindHost::Name(_) => Ipv4Addr::LOCALHOST.into(),
            BindHost::Address(Host::FromTaskMetadata) => {
                panic!("ECS task metadata has not been resolved")
            }
        }
    }

    /// The availability zone of the process.
    ///
    /// # Panics
    /// As [`ProcessConfig::address`] does.
    #[must_use]
    pub fn zone(&self) -> &str {
        self.zone.name()
    }
}

impl RaftConfig {
    /// Whether this node becomes a voter only if no other candidate is available.
    ///
    /// # Panics
    /// As [`ProcessConfig::address`] does.
    #[must_use]
    pub fn votes_last(&self) -> bool {
        match self.may_vote {
            VoterEligibility::Literal(may_vote) => !may_vote,
            VoterEligibility::FromTaskMetadata => panic!("ECS task metadata has not been resolved"),
        }
    }
}

/// A configuration, and where each value came from.
#[derive(Clone, Debug, PartialEq)]
pub struct LoadedConfig {
    /// The values.
    pub config: RuntimeConfig,
    /// The output of `--print-config`: TOML without credentials.
    pub printed: String,
    /// Whether no layer sets `node.memory`.
    pub has_default_memory: bool,
}

/// Applies `layers` over the defaults.
///
/// # Errors
/// Every error of every layer, including those in values that a later layer overrides.
pub fn load_layers(layers: &Layers<'_>) -> Result<LoadedConfig, ConfigError> {
    let mut settings = Settings::new(SCHEMA);
    let mut errors = ErrorList::default();
    loader::layers::apply_all(layers, &mut settings, &mut errors);
    let config = RuntimeConfig::read(&settings);
    sections::checks::check(&config, &settings, &mut errors);
    errors.into_result(())?;
    Ok(LoadedConfig {
        config,
        printed: loader::print::print(&settings),
        has_default_memory: settings
            .row("node", "memory")
            .is_some_and(|row| row.location == Location::Default),
    })
}
