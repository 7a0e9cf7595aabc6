//! Loads and validates the configuration and groups files at startup. Invalid input is a usage error.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::args::common::Common;
use super::failure::Failure;
use super::print::write;
use super::warnings;
use gcache_core::topology::model::group::GroupDefinition;
use gcache_postgres::Backend;
use gcache_postgres::memory::Faults;
use gcache_rpc::pipeline::transport_limit;
use gcache_runtime::config::{
    self, ConfigError, Flag, Layers, LoadedConfig, LogFormat, OriginUrl, ProcessId, RuntimeConfig,
    SourceFile, load_layers, parse_groups,
};
use gcache_runtime::machine::cache_bytes;
use gcache_runtime::net::listen;
use gcache_runtime::telemetry::LostLines;
use gcache_runtime::{file, identity};
use gcache_types::escape;

impl From<ConfigError> for Failure {
    fn from(error: ConfigError) -> Self {
        Self::Usage(error.to_string())
    }
}

/// The loaded configuration of a long-running command.
pub(super) struct Configured {
    pub(super) config: RuntimeConfig,
    /// Counts the log lines dropped since logging started.
    pub(super) dropped_logs: LostLines,
    pub(super) sources: Sources,
}

/// What is needed to load the configuration again.
pub(super) struct Sources {
    pub(super) file: Option<PathBuf>,
    /// The layers other than the file.
    layers: Layers<'static>,
    /// The settings that the process has started with, as `--print-config` shows them.
    pub(super) printed: String,
    /// The same settings with their secrets.
    pub(super) initial: Box<RuntimeConfig>,
    /// Whether no layer sets `node.memory`.
    pub(super) has_default_memory: bool,
}

impl Sources {
    /// Rereads the file, and loads the configuration. Blocks the thread.
    pub(super) fn load(&self) -> Result<LoadedConfig, Failure> {
        let text = self
            .file
            .as_deref()
            .map(|path| read(path, config::MAX_CONFIG_BYTES))
            .transpose()?;
        let name = self.file.as_ref().map(|path| path.display().to_string());
        let file = name.as_deref().zip(text.as_deref());
        Ok(load_layers(&Layers {
            file: file.map(|(name, text)| SourceFile { name, text }),
            ..self.layers.clone()
        })?)
    }
}

/// Loads the configuration and starts logging. `built_in` is the default for `--config`.
///
/// Returns `None` after handling `--print-config`.
pub(super) fn configure(
    common: &Common,
    flags: Vec<Flag>,
    built_in: Option<SourceFile<'_>>,
) -> Result<Option<Configured>, Failure> {
    let file = common
        .config
        .as_deref()
        .map(|path| read(path, config::MAX_CONFIG_BYTES).map(|text| (path, text)))
        .transpose()?;
    let name = file.as_ref().map(|(path, _)| path.display().to_string());
    let explicit = name
        .as_deref()
        .zip(file.as_ref())
        .map(|(name, (_, text))| SourceFile { name, text });
    let layers = Layers {
        file: explicit.or(built_in),
        environment: std::env::vars_os().collect(),
        sets: common.set.clone(),
        flags,
    };
    let mut warnings = warnings::ignored_variables(&layers);
    let LoadedConfig {
        config,
        printed,
        has_default_memory,
    } = load_layers(&layers).inspect_err(|_| warnings::print(&warnings))?;
    warnings.extend(config::warnings(&config));
    if common.print_config {
        write(escape::serialized(&printed).as_bytes(), false)?;
        warnings::print(&warnings);
        return Ok(None);
    }
    let json = match config.process.log_format {
        LogFormat::Auto => std::env::var_os(identity::VARIABLE).is_some(),
        LogFormat::Json => true,
        LogFormat::Text => false,
    };
    let dropped_logs = gcache_runtime::telemetry::start(&config.process.log, json)
        .map_err(|error| Failure::Usage(error.to_string()))?;
    for warning in warnings {
        tracing::warn!(%warning, "probable configuration error");
    }
    Ok(Some(Configured {
        dropped_logs,
        sources: Sources {
            initial: Box::new(config.clone()),
            file: common.config.clone(),
            layers: Layers {
                file: None,
                environment: layers.environment,
                sets: layers.sets,
                flags: layers.flags,
            },
            printed,
            has_default_memory,
        },
        config,
    }))
}

/// Reads an environment variable that holds a name or a path, without a trailing line break. Returns `None` if it is
/// unset or empty.
pub(super) fn variable(name: &str) -> Option<String> {
    let value = std::env::var(name).ok()?;
    Some(config::without_line_ending(&value).to_owned()).filter(|text| !text.is_empty())
}

fn read(path: &Path, max_bytes: usize) -> Result<String, Failure> {
    file::read_text(path, max_bytes as u64)
        .map_err(|error| Failure::Usage(format!("cannot read {}: {error}", path.display())))
}

/// Loads a groups file, and checks that its value size limits fit the node configuration.
pub(super) fn checked_groups(
    config: &RuntimeConfig,
    path: &Path,
) -> Result<Vec<(String, GroupDefinition)>, Failure> {
    let groups = load_groups(path)?;
    check_sizes(config, &path.display().to_string(), &groups)?;
    if groups.iter().any(|(_, it)| it.has_token()) && super::private_file::is_public(path) {
        tracing::warn!(
            file = %path.display(),
            "all users can read token_sha256 in the groups file, and so pose as this server: run chmod o= on it"
        );
    }
    Ok(groups)
}

/// Sets `near_cache` on every group that is not strict.
pub(super) fn enable_near_cache(groups: &mut [(String, GroupDefinition)]) {
    for (_, definition) in groups {
        definition.near_cache = definition.supports_near_cache();
    }
}

/// Reads groups from a file, from stdin (`-`) or from an environment variable (`env:NAME`). The last is for ECS tasks,
/// which have no shell to write a file.
pub(super) fn load_groups(path: &Path) -> Result<Vec<(String, GroupDefinition)>, Failure> {
    let name = path.display().to_string();
    let text = match name.strip_prefix("env:") {
        Some(variable) => {
            std::env::var(variable).map_err(|error| Failure::Usage(format!("{name}: {error}")))?
        }
        None if name == "-" => {
            let bytes = file::read_limited(std::io::stdin(), config::MAX_GROUPS_BYTES as u64);
            bytes
                .and_then(file::decode)
                .map(file::normalize)
                .map_err(|error| Failure::Usage(format!("cannot read stdin: {error}")))?
        }
        None => read(path, config::MAX_GROUPS_BYTES)?,
    };
    Ok(parse_groups(SourceFile {
        name: &name,
        text: &text,
    })?)
}

/// Checks that each group's `max_value_bytes` is at most half of both the cache memory and the message size limit.
fn check_sizes(
    config: &RuntimeConfig,
    file: &str,
    groups: &[(String, GroupDefinition)],
) -> Result<(), Failure> {
    let limits = [
        ("node.memory", cache_bytes(config.node.memory) / 2),
        ("pipeline.max_message", config.pipeline.max_message.0 / 2),
    ];
    let mut errors = Vec::new();
    for (group, definition) in groups {
        for (setting, half) in limits {
            if definition.max_value_bytes > half {
                errors.push(format!(
                    "{file}: groups.{group}.max_value_bytes is {}; the maximum is {half} bytes, half of {setting}",
                    definition.max_value_bytes
                ));
            }
        }
    }
    if errors.is_empty() {
        Ok(())
    } else {
        Err(Failure::Usage(errors.join("\n")))
    }
}

/// Checks that a node has seeds, a data directory and an origin, and reports all that are missing.
pub(super) fn require(config: &RuntimeConfig) -> Result<(), Failure> {
    let cluster = &config.cluster;
    let requirements = [
        (
            cluster.seeds.is_empty(),
            "cluster.seeds is not set: pass --seeds with node addresses, a DNS name that resolves to them, or \
             cloudmap:NAMESPACE/SERVICE",
        ),
        (
            cluster.data_dir.is_none(),
            "cluster.data_dir is not set: pass --data-dir DIR for the node's Raft state",
        ),
        (
            config.origin.url.is_none(),
            "origin.url is not set: pass --origin, for example postgres://USER@HOST/DATABASE",
        ),
    ];
    let missing: Vec<_> = requirements
        .iter()
        .filter_map(|(is_missing, text)| is_missing.then_some(*text))
        .collect();
    if missing.is_empty() {
        Ok(())
    } else {
        Err(Failure::Usage(missing.join("\n")))
    }
}

/// Returns the name of this process.
pub(super) fn name(config: &RuntimeConfig) -> String {
    match &config.process.id {
        ProcessId::Literal(name) => name.clone(),
        ProcessId::FromHostname => gethostname::gethostname().to_string_lossy().into_owned(),
        ProcessId::FromTaskMetadata => panic!("ECS task metadata has not been resolved"),
    }
}

/// Listens on `port` of `host`. `purpose` identifies the port in errors.
pub(super) fn bind(
    host: IpAddr,
    port: u16,
    purpose: &'static str,
    backlog: u32,
) -> Result<tokio::net::TcpListener, Failure> {
    listen((host, port).into(), purpose, backlog)
        .map_err(|error| Failure::Failed(error.to_string()))
}

/// Opens the origin in `origin.url`. Returns `None` if the setting is empty.
pub(super) fn origin(config: &RuntimeConfig) -> Result<Option<Arc<dyn Backend>>, Failure> {
    let url = config.origin.url.as_ref();
    let name = format!("gcache/{}/{}", config.cluster.name.as_str(), name(config));
    url.map(|url| open_origin("origin.url", url, config, &name))
        .transpose()
}

/// Opens the origin at `url` with the limits in `config`. `setting` identifies the URL's source in errors, and `name`
/// is the PostgreSQL `application_name`.
pub(super) fn open_origin(
    setting: &str,
    url: &OriginUrl,
    config: &RuntimeConfig,
    name: &str,
) -> Result<Arc<dyn Backend>, Failure> {
    let (section, limit) = (&config.origin, transport_limit(config) as u64);
    match url {
        OriginUrl::Memory(path) => gcache_postgres::open_file(path, faults(section))
            .map_err(|error| Failure::Usage(error.to_string())),
        OriginUrl::Postgres(url) => gcache_postgres::open_database(url, config, name, limit)
            .map_err(|error| Failure::Usage(format!("{setting}: {error}"))),
    }
}

/// Returns the fault injection settings of the in-memory origin.
pub(super) fn faults(section: &config::OriginConfig) -> Faults {
    Faults {
        latency: section.memory_latency,
        jitter: section.memory_jitter,
        failure_ratio: section.memory_failure_ratio,
        hang_ratio: section.memory_hang_ratio,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_near_cache_flag_skips_strict_groups() {
        let text = "groups.a = { table='t', key_column='k', value='row', ttl='1s', follow=true }\n\
                    groups.b = { table='t', key_column='k', value='row', ttl='1s', follow=true, consistency='strict' }";
        let name = "groups.toml";
        let mut groups = parse_groups(SourceFile { name, text }).unwrap();
        enable_near_cache(&mut groups);
        let enabled = groups.iter().map(|(_, definition)| definition.near_cache);
        assert!(enabled.eq([true, false]));
    }
}
