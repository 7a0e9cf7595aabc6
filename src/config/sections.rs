//! The schema: every section and setting, each declared once with its type and its rule.
//!
//! From one declaration come the struct that consumers read, the list of known names, the checks
//! and the print-out, so that they cannot drift apart. The default and the explanation of each
//! setting stand in `config/default.toml`; a test holds it against this file.

use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use super::addresses::{ADVERTISED_HOST, HostOrName, RESOLVE_TIMEOUT};
use super::changes::{OPTIONAL_POSTGRES_URL, PUBLICATION};
use super::front::{ACCESS_LOG, AccessLog, AutoSpan};
use super::log_filter::LogFilter;
use super::memory::{CacheMemory, Memory};
use super::names::{
    CAPACITY, CLUSTER_NAME, Capacity, Host, LOG_FORMAT, LogFormat, MayVote, OPTIONAL_ADDRESS,
    OPTIONAL_COLLECTOR, OPTIONAL_COMMAND, OPTIONAL_DIRECTORY, OPTIONAL_FILE, OPTIONAL_ORIGIN,
    OPTIONAL_USER, OriginUrl, PROCESS_ID, PROCESS_ZONE, PostgresUrl, ProcessId, ProcessZone, Vote,
};
use super::pooler::{POOLER, Pooler};
use super::replicas::{Replica, Replicas};
use super::resp::{OptionalPort, PortChoice};
use super::rule::{Count, Either, Rule, Share, Size, Span, Switch};
use super::schema::{Key, Schema, Section};
use super::secret::{OptionalSecret, Secret};
use super::seeds::{SEED_COUNT, Seed, Seeds};
use super::settings::Settings;
use super::tls::{OPTIONAL_SOURCE, TLS_MODE, TextSource, TlsMode};
use super::tokens::{ACCESS, Access, Token, Tokens};
use super::value::ByteSize;
use crate::ownership::loans::LOAN_MAX_MS;

/// Declares sections: `/// doc` `pub Struct("section") { /// doc` `key: Type = rule; … }`.
///
/// A released struct cannot get a field, so its later settings follow a field as `+ key = rule;`, or the section's name
/// as `key = rule` if they come first. [`load_all`](super::load_all) reads them.
macro_rules! sections {
    ($(
        $(#[$doc:meta])*
        $vis:vis $name:ident($section:literal $(, $extra:ident = $extra_rule:expr)*) {
            $( $(#[$key_doc:meta])* $key:ident: $type:ty = $rule:expr; $( + $later:ident = $later_rule:expr; )* )*
        }
    )*) => {
        $(
            $(#[$doc])*
            #[derive(Clone, PartialEq)]
            $vis struct $name {
                $( $(#[$key_doc])* pub $key: $type, )*
            }

            /// Shows each value as `--print-config` does, without credentials.
            impl std::fmt::Debug for $name {
                fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                    f.debug_struct(stringify!($name))
                        $( .field(stringify!($key), &format_args!("{}", Rule::show(&$rule, &self.$key))) )*
                        .finish()
                }
            }

            impl $name {
                /// Reads the section from settings that were checked when they were taken.
                pub(super) fn read(settings: &Settings) -> Self {
                    Self { $( $key: settings.read($section, stringify!($key), &$rule), )* }
                }
            }
        )*

        /// Every section, in the order of the declaration.
        pub(super) const SCHEMA: Schema = Schema {
            sections: &[
                $( Section {
                    name: $section,
                    keys: &[
                        $( Key { name: stringify!($extra), rule: &$extra_rule }, )*
                        $(
                            Key { name: stringify!($key), rule: &$rule },
                            $( Key { name: stringify!($later), rule: &$later_rule }, )*
                        )*
                    ],
                }, )*
            ],
        };
    };
}

/// A duration between two bounds in milliseconds.
const fn span_ms(min: u64, max: u64) -> Span {
    Span {
        min: Duration::from_millis(min),
        max: Duration::from_millis(max),
    }
}

/// One second, one minute and one hour in milliseconds, for bounds that read as such.
const SECOND: u64 = 1_000;
const MINUTE: u64 = 60 * SECOND;
const HOUR: u64 = 60 * MINUTE;

/// A port to listen on.
pub(super) const PORT: Count<u16> = Count {
    min: 0,
    max: u16::MAX,
};

/// A share between nothing and all.
const SHARE: Share = Share { min: 0.0, max: 1.0 };

sections! {
    /// The process as such, whatever its role.
    pub Process("process") {
        /// The name of this process, or where to take it from.
        id: ProcessId = PROCESS_ID;
        /// Listeners bind to it and outgoing connections leave from it: see [`Process::address`].
        host: Host = HostOrName;
        + resolve_timeout = RESOLVE_TIMEOUT;
        + advertise_host = ADVERTISED_HOST;
        /// The availability zone this process runs in: see [`Process::zone`].
        zone: ProcessZone = PROCESS_ZONE;
        /// How the machine is paid for that it runs on.
        capacity: Capacity = CAPACITY;
        /// The port of metrics, health and admin HTTP; 0 is any free one.
        admin_port: u16 = PORT;
        /// Where that port is bound in place of [`Process::address`].
        admin_host: Option<IpAddr> = OPTIONAL_ADDRESS;
        + advertise_admin_port = PORT;
        /// Which log lines are written, as a `tracing` filter.
        log: String = LogFilter;
        /// How log lines look.
        log_format: LogFormat = LOG_FORMAT;
        /// How many cores the process may use; 0 is all.
        workers: usize = Count { min: 0, max: 1024 };
        /// How long work in progress may take to end after the signal to stop.
        shutdown_grace: Duration = span_ms(0, 10 * MINUTE);
    }

    /// What the cluster is made of.
    pub Cluster("cluster") {
        /// The name that all its processes have in common.
        name: String = CLUSTER_NAME;
        /// The directory of the nodes' logs, which nodes may share.
        data_dir: Option<PathBuf> = OPTIONAL_DIRECTORY;
        /// Where nodes may be found: hints, of which one that answers is enough.
        seeds: Vec<Seed> = Seeds;
        + bootstrap_expect = SEED_COUNT;
    }

    /// How the processes of the cluster speak to each other.
    pub Tls("tls") {
        /// Whether connections between them are encrypted.
        mode: TlsMode = TLS_MODE;
        /// The authorities of this process's role, by which it makes its own certificates.
        bundle: Option<TextSource> = OPTIONAL_SOURCE;
        /// A certificate of another authority, in place of a bundle.
        certificate: Option<PathBuf> = OPTIONAL_FILE;
        /// Its key.
        key: Option<PathBuf> = OPTIONAL_FILE;
        /// The authorities that vouch for the other processes.
        ca: Option<PathBuf> = OPTIONAL_FILE;
        /// How long a certificate is valid that a process makes itself.
        lifetime: Duration = span_ms(10 * SECOND, 90 * 24 * HOUR);
    }

    /// The node: the cache and its limits.
    pub Node("node") {
        /// The port of the data plane and of control; 0 is any free one.
        grpc_port: u16 = PORT;
        /// The port of Raft; 0 is any free one.
        raft_port: u16 = PORT;
        + advertise_grpc_port = PORT;
        + advertise_raft_port = PORT;
        /// The budget of the cache: keys, values and what each entry costs beyond them.
        memory: CacheMemory = Memory(Size { min: ByteSize::mib(1), max: ByteSize::gib(1024) });
        /// How many callers may wait for the load of one key.
        max_waiters_per_key: usize = Count { min: 1, max: 1_000_000 };
        /// How many callers may wait for all the loads of one group.
        max_waiters_per_group: usize = Count { min: 1, max: 10_000_000 };
        /// How many callers may wait for loads in all.
        max_waiters: usize = Count { min: 1, max: 10_000_000 };
        /// How many misses may queue for a place among the loads in flight.
        miss_queue: usize = Count { min: 1, max: 1_000_000 };
        /// How long a miss may queue for it.
        miss_queue_timeout: Duration = span_ms(10, 5 * MINUTE);
        /// How many refreshes of stale entries one group may queue.
        refresh_queue: usize = Count { min: 0, max: 1_000_000 };
        /// The pause between two sweeps that drop expired entries.
        sweep_interval: Duration = span_ms(10, MINUTE);
        /// How much memory answers may take that wait for frontends to read them.
        max_unsent: ByteSize = Size { min: ByteSize::mib(1), max: ByteSize::gib(16) };
        /// How many gRPC connections may be open.
        max_connections: usize = Count { min: 1, max: 65_536 };
        /// How long a request of a newer epoch waits for this node to have it too.
        epoch_wait: Duration = span_ms(0, 5 * SECOND);
        /// The longest that a request may wait for a load, whatever its deadline.
        max_deadline: Duration = span_ms(10, 5 * MINUTE);
        /// How long a node that is stopped waits for others to take what it owns.
        leave_timeout: Duration = span_ms(0, 90 * SECOND);
        /// Whether a node that is stopped is gone for good.
        leave_on_term: bool = Switch;
    }

    /// Raft: the log that the nodes agree on.
    pub Raft("raft") {
        /// Entries after which a snapshot takes their place.
        snapshot_entries: u64 = Count { min: 1, max: 1_000_000 };
        /// Entries before a snapshot that are kept for nodes that lag.
        kept_entries: u64 = Count { min: 0, max: 1_000_000 };
        /// Ticks of 100 ms without a leader after which another is elected.
        election_ticks: usize = Count { min: 10, max: 100 };
        /// How many members vote, as soon as there are so many.
        voters: usize = Either(3, 5);
        /// Whether this node may vote, or does so only when nothing else is left.
        may_vote: MayVote = Vote;
    }

    /// Transfers: what a node sends of partitions that move to another.
    pub Transfer("transfer") {
        /// Whether partitions are handed over warm.
        enabled: bool = Switch;
        /// How many bytes a second one transfer may send.
        max_rate: ByteSize = Size { min: ByteSize::kib(64), max: ByteSize::gib(16) };
    }

    /// The origin: where rows come from, and how hard it may be asked.
    pub Origin("origin") {
        /// Where the rows come from; a node needs one.
        url: Option<OriginUrl> = OPTIONAL_ORIGIN;
        /// The database user, in place of the URL's.
        user: Option<String> = OPTIONAL_USER;
        /// The user's password, in place of the URL's.
        password: Option<Secret> = OptionalSecret;
        /// The file that holds the password, in place of the URL's; read for each connection.
        password_file: Option<PathBuf> = OPTIONAL_FILE;
        /// The command that prints the password, in place of the URL's.
        password_command: Option<String> = OPTIONAL_COMMAND;
        /// Servers that follow the database's, and are read as far as they are new enough.
        replicas: Vec<Replica> = Replicas;
        /// How far a replica may lag and still be read.
        max_replica_lag: Duration = span_ms(100, HOUR);
        /// What stands between a node and the database.
        pooler: Pooler = POOLER;
        /// How long connecting to the database may take.
        connect_timeout: Duration = span_ms(10, MINUTE);
        /// How many connections to the database a node may hold.
        max_connections: usize = Count { min: 1, max: 1000 };
        /// How many of them a node opens before it joins.
        initial_connections: usize = Count { min: 0, max: 1000 };
        /// How long a connection is used before another takes its place.
        max_lifetime: Duration = span_ms(SECOND, 24 * HOUR);
        /// How many statements may be in flight on one connection.
        pipeline_depth: usize = Count { min: 1, max: 64 };
        /// How much memory long rows may take while they are read.
        max_loading: ByteSize = Size { min: ByteSize::mib(1), max: ByteSize::gib(16) };
        /// How long one call may take.
        timeout: Duration = span_ms(10, 5 * MINUTE);
        /// A statement that takes longer is counted, and told now and then.
        slow_statement: Duration = span_ms(1, 5 * MINUTE);
        /// How many keys one call may ask for.
        max_batch: usize = Count { min: 1, max: 10_000 };
        /// How many calls of one group may be in flight.
        max_concurrent_loads: usize = Count { min: 1, max: 1024 };
        /// How many calls more of one group may be in flight to refresh stale entries.
        max_concurrent_refreshes: usize = Count { min: 1, max: 1024 };
        /// How long the embedded origin takes for a call.
        memory_latency: Duration = span_ms(0, MINUTE);
        /// At most how much longer it takes, drawn evenly.
        memory_jitter: Duration = span_ms(0, MINUTE);
        /// The share of calls that the embedded origin fails.
        memory_failure_ratio: f64 = SHARE;
        /// The share of calls that the embedded origin never answers.
        memory_hang_ratio: f64 = SHARE;
        /// Whether the operator knows that the role may write.
        read_only: bool = Switch;
    }

    /// The change stream of groups with `follow`.
    pub(crate) Changes("changes") {
        /// A direct connection to the primary; none: `origin.url`.
        url: Option<PostgresUrl> = OPTIONAL_POSTGRES_URL;
        /// The publication that contains the followed tables.
        publication: String = PUBLICATION;
        /// The most WAL that a replication slot may retain.
        max_retained: ByteSize = Size { min: ByteSize::mib(1), max: ByteSize::gib(1024) };
        /// The most memory for invalidations that are not acknowledged yet.
        max_pending: ByteSize = Size { min: ByteSize::kib(64), max: ByteSize::gib(16) };
        /// How long a strict or token read waits for the stream before it reads the primary.
        wait: Duration = span_ms(0, MINUTE);
        /// How many cached entries a node compares with the primary per second; 0 disables the checker.
        checks_per_second: u32 = Count { min: 0, max: 1000 };
    }

    /// The frontend: HTTP and its limits.
    pub Frontend("frontend", host = OPTIONAL_ADDRESS) {
        /// The port of HTTP; 0 is any free one.
        port: u16 = PORT;
        /// How many look-ups may wait for their nodes.
        max_waiting: usize = Count { min: 1, max: 10_000_000 };
        /// How many of them may be of one group.
        max_waiting_per_group: usize = Count { min: 1, max: 10_000_000 };
        /// How long a client's request may take in all.
        deadline: Duration = span_ms(10, 5 * MINUTE);
        /// How many HTTP connections may be open.
        max_connections: usize = Count { min: 1, max: 1_000_000 };
        /// How many connections the kernel may hold that were not accepted yet.
        backlog: u32 = Count { min: 1, max: 65_535 };
        /// How long the head of a request may take to arrive.
        header_timeout: Duration = span_ms(100, 10 * MINUTE);
        /// How long a connection may stay open without a request.
        idle_timeout: Duration = span_ms(100, HOUR);
        /// How long the body of a request may take to arrive.
        body_timeout: Duration = span_ms(100, 10 * MINUTE);
        /// How long a client may take to read the next part of a long answer.
        write_timeout: Duration = span_ms(100, 10 * MINUTE);
        /// How much memory long answers may take that wait for clients to read them.
        max_unread: ByteSize = Size { min: ByteSize::mib(1), max: ByteSize::gib(64) };
        /// How large the head of a request may be.
        max_header_bytes: ByteSize = Size { min: ByteSize::kib(8), max: ByteSize::mib(1) };
        /// How large the body of a request may be.
        max_body_bytes: ByteSize = Size { min: ByteSize::kib(1), max: ByteSize::mib(64) };
        /// How many keys one request may ask for.
        multi_get_max_keys: usize = Count { min: 1, max: 10_000 };
        /// How large all the values of one answer to many keys may be together.
        multi_get_max_bytes: ByteSize = Size { min: ByteSize::kib(1), max: ByteSize::gib(1) };
        /// Which requests need a token.
        access: Access = ACCESS;
        /// The tokens of clients.
        tokens: Vec<Token> = Tokens;
        /// The certificate that clients are shown, with its chain; none: plain HTTP.
        tls_certificate: Option<PathBuf> = OPTIONAL_FILE;
        /// Its key.
        tls_key: Option<PathBuf> = OPTIONAL_FILE;
        /// How long a frontend that is stopped serves on, unready, so that load balancers take note. None: as long as
        /// that takes on ECS, and not at all elsewhere.
        drain_delay: Option<Duration> = AutoSpan(span_ms(0, 5 * MINUTE));
        /// Which requests have a line in the log.
        access_log: AccessLog = ACCESS_LOG;
        /// The share of the others that has one, if some are sampled.
        access_log_ratio: f64 = SHARE;
        /// Whether these lines have keys.
        access_log_keys: bool = Switch;
        /// How many retries are allowed per request.
        retry_ratio: f64 = SHARE;
        /// How many retries per second are allowed in any case.
        retry_floor_per_second: u32 = Count { min: 0, max: 100_000 };
    }

    /// A frontend's Redis protocol listener.
    pub(crate) Resp("resp") {
        /// The port, on the same address as HTTP.
        port: PortChoice = OptionalPort;
        /// The timeout for each read of a key.
        deadline: Duration = span_ms(10, 5 * MINUTE);
        /// The age at which a connection is closed; zero for no limit.
        max_connection_age: Duration = span_ms(0, 7 * 24 * HOUR);
    }

    /// The pipeline from a frontend to a node.
    pub Pipeline("pipeline") {
        /// The pause between two pings.
        ping_interval: Duration = span_ms(10, 10 * SECOND);
        /// How long a ping may stay unanswered before the node counts as unreachable.
        ping_timeout: Duration = span_ms(20, MINUTE);
        /// How long connecting may take.
        connect_timeout: Duration = span_ms(10, MINUTE);
        /// The first pause before connecting again.
        reconnect_min: Duration = span_ms(1, MINUTE);
        /// The longest pause before connecting again.
        reconnect_max: Duration = span_ms(1, 5 * MINUTE);
        /// How many requests may wait for an answer of one node.
        max_in_flight: usize = Count { min: 1, max: 1_000_000 };
        /// How many of them may be of one group.
        max_in_flight_per_group: usize = Count { min: 1, max: 1_000_000 };
        /// How many requests or answers go in one message.
        max_batch: usize = Count { min: 1, max: 4096 };
        /// How large one message may be.
        max_message: ByteSize = Size { min: ByteSize::kib(64), max: ByteSize::mib(64) };
    }

    /// Keys that are asked for all the time.
    pub Hot("hot") {
        /// How long a frontend may answer for one without asking its owner; 0 is never.
        max_age: Duration = span_ms(0, LOAN_MAX_MS);
        /// How much memory a frontend may take for that.
        memory: ByteSize = Size { min: ByteSize::kib(64), max: ByteSize::gib(1) };
    }

    /// A node's part in the near cache.
    pub(crate) NearCache("near_cache") {
        /// The memory budget for the keys that frontends hold, divided among the open lease streams.
        tracking_memory: ByteSize = Size { min: ByteSize::kib(1), max: ByteSize::gib(16) };
    }

    /// Traces of single requests.
    pub Trace("trace") {
        /// The collector that gets them; none: nothing is traced.
        endpoint: Option<String> = OPTIONAL_COLLECTOR;
        /// The share of requests without a `traceparent` that is traced.
        sample_ratio: f64 = SHARE;
        /// How many traces may begin in a second, whoever asks for them.
        max_per_second: u32 = Count { min: 1, max: 100_000 };
    }
}
