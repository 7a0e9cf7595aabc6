//! The schema: every section and setting, each declared once with its type and its rule.
//!
//! One declaration generates the struct, the list of valid names, the validation and the printed form, which keeps them
//! consistent. `config/default.toml` has each setting's default and documentation; a test compares it with this file.

pub(super) mod addresses;
pub(super) mod changes;
pub(super) mod checks;
pub(super) mod frontend;
pub(super) mod log_filter;
pub(super) mod memory;
pub(super) mod names;
mod peer_authentication;
pub(super) mod pooler;
pub(super) mod replicas;
pub(super) mod resp;
pub(super) mod secret;
pub(super) mod seeds;
pub(super) mod tls;
pub(super) mod tokens;

use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use self::addresses::{ADVERTISED_HOST, AdvertisedHost, BIND_HOST, BindHost, RESOLVE_TIMEOUT};
use self::changes::{OPTIONAL_POSTGRES_URL, PUBLICATION, SizeOrAuto};
use self::frontend::{ACCESS_LOG, AccessLog, AutoDuration};
use self::log_filter::LogFilter;
use self::memory::{CacheMemory, Memory};
use self::names::{
    CAPACITY, CLUSTER_NAME, Capacity, LOG_FORMAT, LogFormat, OPTIONAL_ADDRESS, OPTIONAL_COLLECTOR,
    OPTIONAL_COMMAND, OPTIONAL_DIRECTORY, OPTIONAL_FILE, OPTIONAL_ORIGIN, OPTIONAL_USER, OriginUrl,
    PROCESS_ID, PROCESS_ZONE, PostgresUrl, ProcessId, ProcessZone, Vote, VoterEligibility,
};
use self::peer_authentication::{PEER_AUTHENTICATION, PeerAuthentication};
use self::pooler::{POOLER, Pooler};
use self::replicas::{Replica, Replicas};
use self::resp::{OptionalPort, PortChoice};
use self::secret::{OptionalSecret, Secret};
use self::seeds::{SEED_COUNT, Seed, Seeds};
use self::tls::{OPTIONAL_SOURCE, TLS_MODE, TextSource, TlsMode};
use self::tokens::{ACCESS, Access, TokenConfigs, Tokens};
use super::loader::schema::{Key, Schema, Section};
use super::loader::settings::Settings;
use super::syntax::rule::{Count, DurationRange, Either, FloatRange, Rule, Size, Switch};
use super::syntax::value::ByteSize;
use gcache_core::near_cache::MAX_TERM_MS;

/// Declares [`RuntimeConfig`] and its sections: `/// doc` `section: Struct { /// doc` `key: Type = rule; … }`.
macro_rules! sections {
    ($(
        $(#[$doc:meta])*
        $section:ident: $name:ident { $( $(#[$key_doc:meta])* $key:ident: $type:ty = $rule:expr; )* }
    )*) => {
        /// Every setting of a process, validated and typed.
        #[derive(Clone, Debug, PartialEq)]
        pub struct RuntimeConfig {
            $( $(#[$doc])* pub $section: $name, )*
        }

        impl RuntimeConfig {
            pub(super) fn read(settings: &Settings) -> Self {
                Self {
                    $( $section: $name { $( $key: settings.read(stringify!($section), stringify!($key), &$rule), )* }, )*
                }
            }
        }

        $(
            $(#[$doc])*
            #[derive(Clone, PartialEq)]
            pub struct $name {
                $( $(#[$key_doc])* pub $key: $type, )*
            }

            impl $name {
                /// Each key with its value as `--print-config` shows it, without credentials.
                pub(crate) fn printed(&self) -> Vec<(&'static str, String)> {
                    vec![$( (stringify!($key), Rule::show(&$rule, &self.$key)), )*]
                }
            }

            impl std::fmt::Debug for $name {
                fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                    f.debug_map().entries(self.printed()).finish()
                }
            }
        )*

        /// Every section, in declaration order.
        pub(super) const SCHEMA: Schema = Schema {
            sections: &[
                $( Section {
                    name: stringify!($section),
                    keys: &[$( Key { name: stringify!($key), rule: &$rule }, )*],
                }, )*
            ],
        };
    };
}

/// A duration rule with an inclusive range in milliseconds.
const fn range_ms(min: u64, max: u64) -> DurationRange {
    DurationRange {
        min: Duration::from_millis(min),
        max: Duration::from_millis(max),
    }
}

/// Time units in milliseconds.
const SECOND: u64 = 1_000;
const MINUTE: u64 = 60 * SECOND;
const HOUR: u64 = 60 * MINUTE;

/// A port to listen on.
pub(super) const PORT: Count<u16> = Count {
    min: 0,
    max: u16::MAX,
};

/// A fraction from 0 to 1.
const RATIO: FloatRange = FloatRange { min: 0.0, max: 1.0 };

sections! {
    /// Settings common to all roles.
    process: ProcessConfig {
        /// The name of this process, or its source.
        id: ProcessId = PROCESS_ID;
        /// The bind address, and the source address of outgoing connections: see [`ProcessConfig::address`].
        host: BindHost = BIND_HOST;
        /// How long startup waits for a name in `host` to resolve.
        resolve_timeout: Duration = RESOLVE_TIMEOUT;
        /// The host that other processes connect to.
        advertise_host: AdvertisedHost = ADVERTISED_HOST;
        /// The availability zone this process runs in: see [`ProcessConfig::zone`].
        zone: ProcessZone = PROCESS_ZONE;
        /// The machine's capacity type: on-demand or Spot.
        capacity: Capacity = CAPACITY;
        /// The HTTP port for metrics, health and admin endpoints; 0 selects a free port.
        admin_port: u16 = PORT;
        /// The bind address of the admin port; defaults to [`ProcessConfig::address`].
        admin_host: Option<IpAddr> = OPTIONAL_ADDRESS;
        /// The admin port that other processes connect to; 0 uses the bound port.
        advertise_admin_port: u16 = PORT;
        /// The `tracing` log filter.
        log: String = LogFilter;
        /// The format of log output.
        log_format: LogFormat = LOG_FORMAT;
        /// The number of CPU cores to use; 0 uses all.
        workers: usize = Count { min: 0, max: 1024 };
        /// The time allowed for in-flight work to finish after the shutdown signal.
        shutdown_grace: Duration = range_ms(0, 10 * MINUTE);
    }

    /// Cluster name, data directory and discovery.
    cluster: ClusterConfig {
        /// The cluster name, which must be the same on all processes.
        name: String = CLUSTER_NAME;
        /// The directory for Raft logs. Several nodes may share it.
        data_dir: Option<PathBuf> = OPTIONAL_DIRECTORY;
        /// The seeds for node discovery. One reachable seed is sufficient.
        seeds: Vec<Seed> = Seeds;
        /// The number of seeds that bootstrap the cluster together; 0 disables that.
        bootstrap_expect: usize = SEED_COUNT;
    }

    /// mTLS between the cluster's processes.
    tls: TlsConfig {
        /// Whether internal connections are encrypted.
        mode: TlsMode = TLS_MODE;
        /// The CA bundle for this process's role, from which the process issues its own certificates.
        bundle: Option<TextSource> = OPTIONAL_SOURCE;
        /// A certificate from an external CA, used instead of a bundle.
        certificate: Option<PathBuf> = OPTIONAL_FILE;
        /// The private key for `certificate`.
        key: Option<PathBuf> = OPTIONAL_FILE;
        /// The CA certificates used to verify peers.
        ca: Option<PathBuf> = OPTIONAL_FILE;
        /// The validity period of self-issued certificates.
        lifetime: Duration = range_ms(10 * SECOND, 90 * 24 * HOUR);
    }

    /// The node: the cache and its limits.
    node: NodeConfig {
        /// The gRPC port for the data plane and control requests; 0 selects a free port.
        grpc_port: u16 = PORT;
        /// The Raft port; 0 selects a free port.
        raft_port: u16 = PORT;
        /// The gRPC port that other processes connect to; 0 uses the bound port.
        advertise_grpc_port: u16 = PORT;
        /// The Raft port that other nodes connect to; 0 uses the bound port.
        advertise_raft_port: u16 = PORT;
        /// When the gRPC and Raft ports on loopback accept only root and the node's own user.
        peer_authentication: PeerAuthentication = PEER_AUTHENTICATION;
        /// The memory budget for cached keys and values, including per-entry overhead.
        memory: CacheMemory = Memory(Size { min: ByteSize::mib(1), max: ByteSize::gib(1024) });
        /// The maximum number of requests waiting for the load of one key.
        max_waiters_per_key: usize = Count { min: 1, max: 1_000_000 };
        /// The maximum number of requests waiting for the loads of one group.
        max_waiters_per_group: usize = Count { min: 1, max: 10_000_000 };
        /// The maximum number of requests waiting for loads across all groups.
        max_waiters: usize = Count { min: 1, max: 10_000_000 };
        /// The maximum number of misses queued for a load slot.
        miss_queue: usize = Count { min: 1, max: 1_000_000 };
        /// The maximum time that a miss waits in the queue.
        miss_queue_timeout: Duration = range_ms(10, 5 * MINUTE);
        /// The maximum number of queued refreshes of stale entries per group.
        refresh_queue: usize = Count { min: 0, max: 1_000_000 };
        /// The interval between sweeps for expired entries.
        sweep_interval: Duration = range_ms(10, MINUTE);
        /// The memory limit for responses that frontends have not read yet.
        max_unsent: ByteSize = Size { min: ByteSize::mib(1), max: ByteSize::gib(16) };
        /// The maximum number of open gRPC connections.
        max_connections: usize = Count { min: 1, max: 65_536 };
        /// The maximum time that a request with a newer epoch waits for this node to catch up.
        epoch_wait: Duration = range_ms(0, 5 * SECOND);
        /// The maximum time that a request waits for a load, regardless of its deadline.
        max_deadline: Duration = range_ms(10, 5 * MINUTE);
        /// The maximum time that a node waits at shutdown for its partitions to be handed over.
        leave_timeout: Duration = range_ms(0, 90 * SECOND);
        /// Whether the node leaves the cluster permanently at shutdown.
        leave_on_term: bool = Switch;
        /// Whether the node reports its load, so that the leader can drain a node that is starved of CPU.
        drain_if_starved: bool = Switch;
    }

    /// Raft elections and log compaction.
    raft: RaftConfig {
        /// The number of Raft log entries between snapshots.
        snapshot_entries: u64 = Count { min: 1, max: 1_000_000 };
        /// The number of entries retained before a snapshot, for lagging nodes.
        kept_entries: u64 = Count { min: 0, max: 1_000_000 };
        /// The election timeout, in ticks of 100 ms.
        election_ticks: usize = Count { min: 10, max: 100 };
        /// The target number of voters.
        voters: usize = Either(3, 5);
        /// Whether this node is eligible as a voter. If not, it votes only when no other candidate is available.
        may_vote: VoterEligibility = Vote;
    }

    /// Transfer of cached entries during partition moves.
    transfer: TransferConfig {
        /// Whether a partition's cached entries are sent to its new owner.
        enabled: bool = Switch;
        /// The rate limit of one transfer, in bytes per second.
        max_rate: ByteSize = Size { min: ByteSize::kib(64), max: ByteSize::gib(16) };
    }

    /// Origin connections and load limits.
    origin: OriginConfig {
        /// The origin's URL. Required for nodes.
        url: Option<OriginUrl> = OPTIONAL_ORIGIN;
        /// Overrides the user in the URL.
        user: Option<String> = OPTIONAL_USER;
        /// Overrides the password in the URL.
        password: Option<Secret> = OptionalSecret;
        /// A password file, read for each connection. Overrides the password in the URL.
        password_file: Option<PathBuf> = OPTIONAL_FILE;
        /// A command that prints the password. Overrides the password in the URL.
        password_command: Option<String> = OPTIONAL_COMMAND;
        /// Read replicas, which serve loads once they have replayed the required WAL.
        replicas: Vec<Replica> = Replicas;
        /// The replication lag above which a replica is not used.
        max_replica_lag: Duration = range_ms(100, HOUR);
        /// The kind of connection pooler between a node and the database.
        pooler: Pooler = POOLER;
        /// The timeout for connecting to the database.
        connect_timeout: Duration = range_ms(10, MINUTE);
        /// The maximum number of database connections per node.
        max_connections: usize = Count { min: 1, max: 1000 };
        /// The number of connections that a node opens before it joins.
        initial_connections: usize = Count { min: 0, max: 1000 };
        /// The age at which a connection is replaced.
        max_lifetime: Duration = range_ms(SECOND, 24 * HOUR);
        /// The maximum number of in-flight statements per connection.
        pipeline_depth: usize = Count { min: 1, max: 64 };
        /// The memory limit for large rows that are being read.
        max_loading: ByteSize = Size { min: ByteSize::mib(1), max: ByteSize::gib(16) };
        /// The timeout for one origin call.
        timeout: Duration = range_ms(10, 5 * MINUTE);
        /// The threshold for slow statements, which are counted and logged with a rate limit.
        slow_statement: Duration = range_ms(1, 5 * MINUTE);
        /// The maximum number of keys per call.
        max_batch: usize = Count { min: 1, max: 10_000 };
        /// The maximum number of in-flight calls per group.
        max_concurrent_loads: usize = Count { min: 1, max: 1024 };
        /// The maximum number of additional in-flight calls per group for refreshing stale entries.
        max_concurrent_refreshes: usize = Count { min: 1, max: 1024 };
        /// The simulated latency of the embedded origin.
        memory_latency: Duration = range_ms(0, MINUTE);
        /// The maximum additional latency, uniformly distributed.
        memory_jitter: Duration = range_ms(0, MINUTE);
        /// The fraction of embedded origin calls that fail.
        memory_failure_ratio: f64 = RATIO;
        /// The fraction of embedded origin calls that hang.
        memory_hang_ratio: f64 = RATIO;
        /// Suppresses the warning about a database role with write privileges.
        read_only: bool = Switch;
    }

    /// The change stream of groups with `follow`.
    changes: ChangesConfig {
        /// The URL of a direct connection to the primary; `None` uses `origin.url`.
        url: Option<PostgresUrl> = OPTIONAL_POSTGRES_URL;
        /// The publication that contains the followed tables.
        publication: String = PUBLICATION;
        /// The maximum WAL that a replication slot may retain; `None` uses the server's `max_wal_size`.
        max_retained: Option<ByteSize> = SizeOrAuto(Size { min: ByteSize::mib(1), max: ByteSize::gib(1024) });
        /// The memory limit for unacknowledged invalidations.
        max_pending: ByteSize = Size { min: ByteSize::kib(64), max: ByteSize::gib(16) };
        /// How long a strict or token read waits for the stream before it reads the primary.
        wait: Duration = range_ms(0, MINUTE);
        /// How many cached entries a node compares with the primary per second; 0 disables the checker.
        checks_per_second: u32 = Count { min: 0, max: 1000 };
    }

    /// The frontend: HTTP and its limits.
    frontend: FrontendConfig {
        /// The bind address of the client ports, if it differs from `ProcessConfig::address`.
        host: Option<IpAddr> = OPTIONAL_ADDRESS;
        /// The HTTP port; 0 selects a free port.
        port: u16 = PORT;
        /// The maximum number of lookups waiting for nodes.
        max_waiting: usize = Count { min: 1, max: 10_000_000 };
        /// The maximum number of waiting lookups per group.
        max_waiting_per_group: usize = Count { min: 1, max: 10_000_000 };
        /// The overall timeout for a client request.
        deadline: Duration = range_ms(10, 5 * MINUTE);
        /// The maximum number of open client connections.
        max_connections: usize = Count { min: 1, max: 1_000_000 };
        /// The listen backlog.
        backlog: u32 = Count { min: 1, max: 65_535 };
        /// The timeout for receiving request headers.
        header_timeout: Duration = range_ms(100, 10 * MINUTE);
        /// The timeout for idle connections.
        idle_timeout: Duration = range_ms(100, HOUR);
        /// The timeout for receiving a request body.
        body_timeout: Duration = range_ms(100, 10 * MINUTE);
        /// The timeout for a client to read the next part of a large response.
        write_timeout: Duration = range_ms(100, 10 * MINUTE);
        /// The memory limit for large responses that clients have not read yet.
        max_unread: ByteSize = Size { min: ByteSize::mib(1), max: ByteSize::gib(64) };
        /// The maximum size of the request line and headers.
        max_header_bytes: ByteSize = Size { min: ByteSize::kib(8), max: ByteSize::mib(1) };
        /// The maximum size of a request body.
        max_body_bytes: ByteSize = Size { min: ByteSize::kib(1), max: ByteSize::mib(64) };
        /// The maximum number of keys in a multi-get.
        multi_get_max_keys: usize = Count { min: 1, max: 10_000 };
        /// The maximum total size of the values in a multi-get response.
        multi_get_max_bytes: ByteSize = Size { min: ByteSize::kib(1), max: ByteSize::gib(1) };
        /// Selects the requests that require a token.
        access: Access = ACCESS;
        /// The clients' bearer tokens.
        tokens: TokenConfigs = Tokens;
        /// The server certificate chain for client connections; `None` disables TLS.
        tls_certificate: Option<PathBuf> = OPTIONAL_FILE;
        /// The private key for `tls_certificate`.
        tls_key: Option<PathBuf> = OPTIONAL_FILE;
        /// How long a frontend keeps serving at shutdown while it reports not ready, so that load balancers can
        /// deregister it. `None` selects a suitable delay on ECS, and no delay elsewhere.
        drain_delay: Option<Duration> = AutoDuration(range_ms(0, 5 * MINUTE));
        /// Selects the requests that are written to the access log.
        access_log: AccessLog = ACCESS_LOG;
        /// The fraction of successful requests that are logged in `sampled` mode.
        access_log_ratio: f64 = RATIO;
        /// Whether the access log includes keys.
        access_log_keys: bool = Switch;
        /// The retry budget, as a fraction of requests.
        retry_ratio: f64 = RATIO;
        /// The retries per second that are allowed regardless of `retry_ratio`.
        retry_floor_per_second: u32 = Count { min: 0, max: 100_000 };
    }

    /// A frontend's Redis protocol listener.
    resp: RespConfig {
        /// The port, on the same address as HTTP.
        port: PortChoice = OptionalPort;
        /// The timeout for each read of a key.
        deadline: Duration = range_ms(10, 5 * MINUTE);
        /// The age at which a connection is closed; zero for no limit.
        max_connection_age: Duration = range_ms(0, 7 * 24 * HOUR);
        /// Whether errors have a prefix of their own instead of `ERR`.
        distinct_errors: bool = Switch;
    }

    /// The pipeline from a frontend to a node.
    pipeline: PipelineConfig {
        /// The interval between pings.
        ping_interval: Duration = range_ms(10, 10 * SECOND);
        /// The time without a ping response after which the node is considered unreachable.
        ping_timeout: Duration = range_ms(20, MINUTE);
        /// The timeout for connecting to a node.
        connect_timeout: Duration = range_ms(10, MINUTE);
        /// The initial reconnect backoff.
        reconnect_min: Duration = range_ms(1, MINUTE);
        /// The maximum reconnect backoff.
        reconnect_max: Duration = range_ms(1, 5 * MINUTE);
        /// The maximum number of in-flight requests to one node.
        max_in_flight: usize = Count { min: 1, max: 1_000_000 };
        /// The maximum number of in-flight requests to one node per group.
        max_in_flight_per_group: usize = Count { min: 1, max: 1_000_000 };
        /// The maximum number of requests or responses per message.
        max_batch: usize = Count { min: 1, max: 4096 };
        /// The maximum message size.
        max_message: ByteSize = Size { min: ByteSize::kib(64), max: ByteSize::mib(64) };
    }

    /// The frontend's near cache.
    hot: HotConfig {
        /// How long a frontend may serve a frequently read key without contacting its owner; 0 disables this.
        max_age: Duration = range_ms(0, MAX_TERM_MS);
        /// The memory budget of the near cache.
        memory: ByteSize = Size { min: ByteSize::kib(64), max: ByteSize::gib(1) };
    }

    /// Near-cache key tracking on a node.
    near_cache: NearCacheConfig {
        /// The memory budget for the keys that frontends hold, divided among the open lease streams.
        tracking_memory: ByteSize = Size { min: ByteSize::kib(1), max: ByteSize::gib(16) };
    }

    /// Request tracing.
    trace: TraceConfig {
        /// The OpenTelemetry collector; `None` disables tracing.
        endpoint: Option<String> = OPTIONAL_COLLECTOR;
        /// The fraction of requests without a `traceparent` that are traced.
        sample_ratio: f64 = RATIO;
        /// The maximum number of traces started per second, including those that clients request.
        max_per_second: u32 = Count { min: 1, max: 100_000 };
    }
}
