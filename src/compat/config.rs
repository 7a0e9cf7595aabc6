//! The released `Config`, converted to and from [`RuntimeConfig`]. Settings that it lacks have their defaults. Pure.

use std::fmt;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use crate::config::{
    Access, AccessLog, BindHost, ByteSize, CacheMemory, Capacity, ChangesConfig, ClusterConfig,
    ConfigError, DEFAULTS, FrontendConfig, Host, HotConfig, Layers, LoadedConfig, LogFormat,
    NodeConfig, OriginConfig, OriginUrl, PipelineConfig, Pooler, PostgresUrl, ProcessConfig,
    ProcessId, ProcessZone, RaftConfig, Replica, RuntimeConfig, Secret, Seed, TextSource,
    TlsConfig, TlsMode, Token, TokenConfig, TokenConfigs, TraceConfig, TransferConfig,
    VoterEligibility, load_layers,
};

macro_rules! released_sections {
    ($( $section:ident: $name:ident from $successor:ident { $( $key:ident: $type:ty, )* } )*) => {
        /// The settings of an embedded process. `config/default.toml` documents each of them.
        #[derive(Clone, Debug, PartialEq)]
        pub struct Config {
            $( #[doc = concat!("The `[", stringify!($section), "]` section.")] pub $section: $name, )*
        }

        impl From<RuntimeConfig> for Config {
            fn from(mut config: RuntimeConfig) -> Self {
                attach_changes(&mut config);
                Self { $( $section: $name { $( $key: config.$section.$key.into(), )* }, )* }
            }
        }

        impl From<&Config> for RuntimeConfig {
            fn from(released: &Config) -> Self {
                let mut config = Self { $( $section: (&released.$section).into(), )* ..DEFAULTS.clone() };
                if let Some(OriginUrl::Postgres(url)) = &released.origin.url {
                    config.changes = attached_changes(url);
                }
                config
            }
        }

        $(
            #[doc = concat!("The `[", stringify!($section), "]` section.")]
            #[derive(Clone, PartialEq)]
            pub struct $name {
                $( #[doc = concat!("The setting `", stringify!($section), ".", stringify!($key), "`.")] pub $key: $type, )*
            }

            impl From<&$name> for $successor {
                fn from(released: &$name) -> Self {
                    let mut section = DEFAULTS.$section.clone();
                    $( section.$key = released.$key.clone().into(); )*
                    section
                }
            }

            /// Shows each value as `--print-config` does, without credentials.
            impl fmt::Debug for $name {
                fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                    let mut output = f.debug_struct(stringify!($name));
                    for (key, value) in $successor::from(self).printed() {
                        if [$( stringify!($key), )*].contains(&key) {
                            output.field(key, &format_args!("{value}"));
                        }
                    }
                    output.finish()
                }
            }
        )*
    };
}

impl From<Vec<Token>> for TokenConfigs {
    fn from(tokens: Vec<Token>) -> Self {
        let unlimited = |token| TokenConfig {
            token,
            max_connections: None,
        };
        Self(tokens.into_iter().map(unlimited).collect())
    }
}

/// Omits the connection limits.
impl From<TokenConfigs> for Vec<Token> {
    fn from(configs: TokenConfigs) -> Self {
        configs.0.into_iter().map(|config| config.token).collect()
    }
}

released_sections! {
    process: Process from ProcessConfig {
        id: ProcessId,
        host: Host,
        zone: ProcessZone,
        capacity: Capacity,
        admin_port: u16,
        admin_host: Option<IpAddr>,
        log: String,
        log_format: LogFormat,
        workers: usize,
        shutdown_grace: Duration,
    }
    cluster: Cluster from ClusterConfig {
        name: String,
        data_dir: Option<PathBuf>,
        seeds: Vec<Seed>,
    }
    tls: Tls from TlsConfig {
        mode: TlsMode,
        bundle: Option<TextSource>,
        certificate: Option<PathBuf>,
        key: Option<PathBuf>,
        ca: Option<PathBuf>,
        lifetime: Duration,
    }
    node: Node from NodeConfig {
        grpc_port: u16,
        raft_port: u16,
        memory: CacheMemory,
        max_waiters_per_key: usize,
        max_waiters_per_group: usize,
        max_waiters: usize,
        miss_queue: usize,
        miss_queue_timeout: Duration,
        refresh_queue: usize,
        sweep_interval: Duration,
        max_unsent: ByteSize,
        max_connections: usize,
        epoch_wait: Duration,
        max_deadline: Duration,
        leave_timeout: Duration,
        leave_on_term: bool,
    }
    raft: Raft from RaftConfig {
        snapshot_entries: u64,
        kept_entries: u64,
        election_ticks: usize,
        voters: usize,
        may_vote: VoterEligibility,
    }
    transfer: Transfer from TransferConfig {
        enabled: bool,
        max_rate: ByteSize,
    }
    origin: Origin from OriginConfig {
        url: Option<OriginUrl>,
        user: Option<String>,
        password: Option<Secret>,
        password_file: Option<PathBuf>,
        password_command: Option<String>,
        replicas: Vec<Replica>,
        max_replica_lag: Duration,
        pooler: Pooler,
        connect_timeout: Duration,
        max_connections: usize,
        initial_connections: usize,
        max_lifetime: Duration,
        pipeline_depth: usize,
        max_loading: ByteSize,
        timeout: Duration,
        slow_statement: Duration,
        max_batch: usize,
        max_concurrent_loads: usize,
        max_concurrent_refreshes: usize,
        memory_latency: Duration,
        memory_jitter: Duration,
        memory_failure_ratio: f64,
        memory_hang_ratio: f64,
        read_only: bool,
    }
    frontend: Frontend from FrontendConfig {
        port: u16,
        max_waiting: usize,
        max_waiting_per_group: usize,
        deadline: Duration,
        max_connections: usize,
        backlog: u32,
        header_timeout: Duration,
        idle_timeout: Duration,
        body_timeout: Duration,
        write_timeout: Duration,
        max_unread: ByteSize,
        max_header_bytes: ByteSize,
        max_body_bytes: ByteSize,
        multi_get_max_keys: usize,
        multi_get_max_bytes: ByteSize,
        access: Access,
        tokens: Vec<Token>,
        tls_certificate: Option<PathBuf>,
        tls_key: Option<PathBuf>,
        drain_delay: Option<Duration>,
        access_log: AccessLog,
        access_log_ratio: f64,
        access_log_keys: bool,
        retry_ratio: f64,
        retry_floor_per_second: u32,
    }
    pipeline: Pipeline from PipelineConfig {
        ping_interval: Duration,
        ping_timeout: Duration,
        connect_timeout: Duration,
        reconnect_min: Duration,
        reconnect_max: Duration,
        max_in_flight: usize,
        max_in_flight_per_group: usize,
        max_batch: usize,
        max_message: ByteSize,
    }
    hot: Hot from HotConfig {
        max_age: Duration,
        memory: ByteSize,
    }
    trace: Trace from TraceConfig {
        endpoint: Option<String>,
        sample_ratio: f64,
        max_per_second: u32,
    }
}

/// A loaded configuration, with the source of each value.
#[derive(Clone, Debug, PartialEq)]
pub struct Loaded {
    /// The values.
    pub config: Config,
    /// The values as TOML, each with its source. Credentials are hidden.
    pub printed: String,
}

/// Applies `layers` over the defaults. A host name in `process.host` is not resolved, and reads as [`Host::Auto`].
///
/// Settings that [`Config`] has no field for are validated but have no effect, except that `[changes]` stays attached
/// to a PostgreSQL `origin.url`.
///
/// # Errors
/// Returns all errors in all layers, including errors in values that a later layer overrides.
pub fn load(layers: &Layers<'_>) -> Result<Loaded, ConfigError> {
    let LoadedConfig {
        config, printed, ..
    } = load_layers(layers)?;
    Ok(Loaded {
        config: config.into(),
        printed,
    })
}

fn attach_changes(config: &mut RuntimeConfig) {
    // Do not attach a default section, so that the URL stays equal to one parsed from the same text.
    if let Some(OriginUrl::Postgres(url)) = &mut config.origin.url
        && config.changes != DEFAULTS.changes
    {
        url.compat_changes = Some(Arc::new(config.changes.clone()));
    }
}

/// Returns the `[changes]` section that was loaded with `url`, or the defaults if none is attached.
pub(super) fn attached_changes(url: &PostgresUrl) -> ChangesConfig {
    url.compat_changes
        .as_deref()
        .unwrap_or(&DEFAULTS.changes)
        .clone()
}

impl From<Host> for BindHost {
    fn from(host: Host) -> Self {
        Self::Address(host)
    }
}

impl From<BindHost> for Host {
    fn from(host: BindHost) -> Self {
        match host {
            BindHost::Address(host) => host,
            BindHost::Name(_) => Self::Auto,
            BindHost::Resolved { address, .. } => Self::Literal(address),
        }
    }
}

impl Process {
    /// The address that listeners and outgoing connections bind to.
    ///
    /// # Panics
    /// If the setting is `from-task-metadata`, which only the executable resolves.
    #[must_use]
    pub fn address(&self) -> IpAddr {
        ProcessConfig::from(self).address()
    }

    /// The availability zone.
    ///
    /// # Panics
    /// Panics under the same condition as [`Process::address`].
    #[must_use]
    pub fn zone(&self) -> &str {
        self.zone.name()
    }
}

impl Raft {
    /// Whether this node becomes a voter only if no other node can.
    ///
    /// # Panics
    /// Panics under the same condition as [`Process::address`].
    #[must_use]
    pub fn votes_last(&self) -> bool {
        RaftConfig::from(self).votes_last()
    }
}
