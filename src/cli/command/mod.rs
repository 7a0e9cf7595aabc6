//! The top-level commands and their help text.

#[cfg(test)]
mod page;

use clap::{Parser, Subcommand};

use super::args::help::examples;
use super::certs::CertsCommand;
use super::changes::ChangesCommand;
use super::cluster::ClusterCommand;
use super::completions::Completions;
use super::database_role::DatabaseRole;
use super::doctor::Doctor;
use super::group::GroupCommand;
use super::healthcheck::Healthcheck;
use super::hotkeys::Hotkeys;
use super::key::{Del, Get};
use super::loadgen::args::Loadgen;
use super::man::Man;
use super::metrics::MetricsArgs;
use super::monitoring::args::Monitoring;
use super::provision::Setup;
use super::ring::RingCommand;
use super::serve::combined::Serve;
use super::serve::dev::Dev;
use super::serve::frontend::Frontend;
use super::serve::node::Node;
use super::serve::proxy::Proxy;
use super::settings::SettingsCommand;
use super::sizing::Sizing;
use super::top::Top;
use crate::version;

/// A distributed read-through cache for PostgreSQL
#[derive(Debug, Parser)]
#[command(name = "gcache", version = version::WITH_COMMIT, arg_required_else_help = true)]
#[command(after_help = examples(&["gcache demo", "gcache dev", "gcache get scores Tom", "gcache node --help"]))]
pub(super) struct Args {
    #[command(subcommand)]
    pub(super) command: Command,
}

#[derive(Debug, Subcommand)]
pub(super) enum Command {
    /// Measure the proxy's gain on a temporary PostgreSQL
    ///
    /// Runs the same pages of a small shop directly, through the proxy alone, and with caching. It checks that all
    /// results are equal, and prints the database's CPU time and the latency of each. That takes under a minute. The
    /// servers then stay up for psql, until Ctrl-C deletes them.
    ///
    /// It needs the programs of a PostgreSQL 15 or later server, in PATH or in /usr/lib/postgresql. It uses free
    /// loopback ports and a directory in TMPDIR, and leaves any existing database alone.
    #[command(after_help = examples(&["gcache demo"]))]
    Demo,
    /// Run a development cluster in one process
    ///
    /// Starts a frontend and several nodes, spread over three simulated zones. The nodes run the same code as
    /// `gcache node`, each with its own gRPC and Raft ports on loopback. Three of them are voters, or one if there
    /// are fewer than three. The cluster serves sample rows unless --origin is set, over HTTP and the Redis
    /// protocol.
    ///
    /// With --tables or --all-tables, it serves the groups that `gcache group init` generates, and prints curl
    /// commands with keys from the database.
    ///
    /// Operator commands and experiments find this cluster without flags. To run a second one, change both --port
    /// and --admin-port. Then pass the --seeds shown at startup to operator commands, and its --url to experiments.
    #[command(after_help = examples(&[
        "gcache dev",
        "gcache dev --origin postgres://localhost/app --tables users,orders",
        "gcache dev --origin postgres://localhost/app --groups groups.toml --data-dir data",
        "gcache dev --port 9998 --admin-port 2113",
    ]))]
    Dev(Dev),
    /// Prepare a database and gcache for an application
    ///
    /// Checks the server and the privileges, prints a summary, and asks for confirmation. It then creates a read-only
    /// role, publishes the tables, writes a group that learns their statements, tests the role, and prints the
    /// application's lines. The administrator's password is not stored. Run it again to add or repair tables.
    ///
    /// With the Debian package, `gcache-setup --learn URL` runs this and starts `gcache.service`.
    #[command(after_help = examples(&[
        "gcache setup --origin postgres://postgres@localhost/app",
        "gcache setup --origin postgres://postgres@localhost/app --app-role shop --dry-run",
        "gcache setup --origin postgres://postgres@localhost/app --undo",
    ]))]
    Setup(Setup),
    /// Run a node and a frontend in one process
    ///
    /// Serves HTTP and the Redis protocol on loopback, and keeps its state in --data-dir. Without --seeds, it is a
    /// cluster of its own, and --host opens only the client ports to other machines. With --seeds, it is one host of a
    /// cluster, and uses the node's TLS bundle.
    ///
    /// SIGHUP reloads the groups file, tokens, certificates and the log filter. An invalid groups file changes nothing.
    ///
    /// With the Debian package, `gcache-setup` configures this command as `gcache.service` and starts it.
    #[command(after_help = examples(&[
        "gcache serve --origin postgres://localhost/app --groups groups.toml",
        "gcache serve --config serve.toml --groups groups.toml",
    ]))]
    Serve(Serve),
    /// Run a cache node
    ///
    /// A node owns partitions, caches their values and loads misses from the origin. It requires an origin, seeds
    /// and a data directory, set by flags or in the configuration.
    #[command(after_help = examples(&[
        "gcache node --id n1 --host 127.0.1.1 --seeds 127.0.1.1,127.0.1.2,127.0.1.3 --data-dir data --origin postgres://localhost/app",
        "gcache node --id from-task-metadata --seeds cloudmap:gcache.internal/nodes --data-dir /data --origin postgres://db/app",
    ]))]
    Node(Node),
    /// Run a frontend for HTTP and Redis clients
    ///
    /// A frontend serves the HTTP API and, with --resp-port, the Redis protocol. It routes each key to the node that
    /// owns it. Without seeds, it looks for a node at its own address.
    #[command(after_help = examples(&[
        "gcache frontend --host 127.0.2.1 --seeds 127.0.1.1,127.0.1.2 --port 9999",
        "gcache frontend --seeds nodes.internal --resp-port 9379",
    ]))]
    Frontend(Frontend),
    /// Run a PostgreSQL proxy that prepares and caches an application's reads
    ///
    /// Point the application's connection string at the proxy. It relays every message, including authentication, and
    /// runs repeated reads as prepared statements, which needs no setup.
    ///
    /// With --group, it also answers reads from gcache if that is faster. A hit has the rows that READ COMMITTED would
    /// return, and only for a role that may read them. If gcache is unavailable, all reads go to the database.
    ///
    /// SIGTERM closes each connection between transactions. A changed token file is reloaded, also on SIGHUP.
    #[command(after_help = examples(&[
        "gcache proxy --upstream postgres://localhost:5432",
        "gcache proxy --upstream postgres://localhost:5432 --group app --token-file app.token",
        "gcache proxy --upstream postgres://db --group app --cache rediss://gcache.internal:9379 --verify",
    ]))]
    Proxy(Box<Proxy>),
    /// Print the value of a key
    #[command(after_help = examples(&["gcache get scores Tom", "gcache get accounts 7 --after now"]))]
    Get(Get),
    /// Invalidate a cached key
    ///
    /// The next lookup loads the key from the origin. The row in the origin is not changed.
    #[command(after_help = examples(&[
        "gcache del scores Tom",
        "gcache del scores Tom --expire",
    ]))]
    Del(Del),
    /// Inspect and change cache groups
    #[command(subcommand)]
    Group(GroupCommand),
    /// Set up and inspect invalidation from PostgreSQL's WAL
    #[command(subcommand)]
    Changes(ChangesCommand),
    /// Inspect, manage and recover a cluster
    #[command(subcommand)]
    Cluster(ClusterCommand),
    /// Inspect partition ownership and control rebalancing
    #[command(subcommand)]
    Ring(RingCommand),
    /// Inspect and change cluster-wide settings
    #[command(subcommand)]
    Settings(SettingsCommand),
    /// Check the cluster, and print each problem with its remedy
    ///
    /// Asks every node and frontend about the database, `follow`, certificates, tokens, versions and memory, and has
    /// each node log in to the database once. It needs the gRPC and admin ports. A healthy cluster prints nothing and
    /// exits with 0; a problem exits with 1.
    ///
    /// Use --wait between the steps of a rolling restart.
    #[command(after_help = examples(&[
        "gcache doctor",
        "gcache doctor --wait --ignore versions",
        "gcache doctor --seeds nodes.internal --frontends 3 --json",
    ]))]
    Doctor(Doctor),
    /// Show live cluster statistics
    ///
    /// Shows the request rate, hit ratio, errors, latency, origin load and memory of each process or cache group,
    /// or the most requested keys. Press p, g or k to change the view, the arrow keys to scroll, and q to quit.
    #[command(after_help = examples(&[
        "gcache top",
        "gcache top --once --seeds nodes.internal",
        "gcache top --once --view groups",
    ]))]
    Top(Top),
    /// List the most requested keys
    ///
    /// Covers the last few minutes and shows the owner of each key. Nodes sample 1 in 32 lookups, so a key needs a
    /// few hundred lookups to appear. Hits in a frontend's near cache are not counted.
    #[command(after_help = examples(&["gcache hotkeys --group accounts --top 10"]))]
    Hotkeys(Hotkeys),
    /// Estimate the hit ratio at other memory sizes
    ///
    /// Shows the hit ratio and origin load to expect with 0.5, 1.5, 2 and 4 times the current memory, based on the
    /// last few minutes of traffic. Each node simulates these sizes for a sample of its keys, without storing
    /// values. In tests, the estimate is within two percentage points of a replay at that size.
    #[command(after_help = examples(&[
        "gcache sizing --group accounts",
        "gcache sizing --prices",
    ]))]
    Sizing(Sizing),
    /// Run a load test or an experiment
    ///
    /// Sends lookups to frontends and reports throughput, latency and errors. With --experiment or --scenario, it
    /// tests a set of hypotheses against a running cluster and writes a report. Otherwise, --group and --keys are
    /// required.
    #[command(after_help = examples(&[
        "gcache loadgen --group accounts --keys 100000 --rate 2000 --duration 10s",
        "gcache loadgen --experiment stampede --quick",
    ]))]
    Loadgen(Box<Loadgen>),
    /// Manage the CAs and certificates for mTLS
    #[command(subcommand)]
    Certs(CertsCommand),
    /// Create or update the read-only PostgreSQL role for nodes
    ///
    /// The role can only select from the tables in --schema. Set its name in GCACHE_READER and its password in
    /// GCACHE_READER_PASSWORD. Run the command again to reset the password, or to grant access to tables that other
    /// roles have created since. An existing role that owns objects or can write is refused.
    #[command(after_help = examples(&["gcache database-role --origin postgres://owner@db/app"]))]
    DatabaseRole(DatabaseRole),
    /// Write the Prometheus and Grafana configuration
    ///
    /// Writes the scrape configuration, recording rules, alerts and dashboards that are built into this release.
    #[command(after_help = examples(&[
        "gcache monitoring monitoring --targets http://nodes.internal:2112/targets",
    ]))]
    Monitoring(Monitoring),
    /// List the exported metrics
    ///
    /// Prints the name, type, unit, labels and description of each metric. It needs no running cluster. For current
    /// values, read `/metrics` on a process's admin port.
    #[command(after_help = examples(&[
        "gcache metrics",
        "gcache metrics --json",
    ]))]
    Metrics(MetricsArgs),
    /// Check the health of a local process
    ///
    /// Exits with 0 if the process on this machine, or in this ECS task, is alive, and with 1 otherwise.
    ///
    /// Use --started for container health checks: it holds a rolling deployment until a new node has joined, but
    /// does not fail when a running node has to wait for other nodes.
    #[command(after_help = examples(&[
        "gcache healthcheck --started",
        "gcache healthcheck --ready --host 127.0.2.1",
    ]))]
    Healthcheck(Healthcheck),
    /// Print a shell completion script
    ///
    /// The script completes the commands and flags of this release, so regenerate it after an upgrade. The Debian
    /// package already includes the scripts for bash, zsh and fish.
    #[command(after_help = examples(&[
        "gcache completions bash",
        "gcache completions zsh",
    ]))]
    Completions(Completions),
    /// Write the man pages
    ///
    /// Writes gcache.1 and a page for each subcommand, such as gcache-group-apply.1. Existing pages are replaced.
    #[command(after_help = examples(&["gcache man ~/.local/share/man/man1"]))]
    Man(Man),
}

#[cfg(test)]
mod tests {
    use clap::{CommandFactory, Parser};

    use super::{Args, Command};
    use crate::cli::args::help::{EXAMPLE_WIDTH, EXAMPLES};
    use gcache_runtime::config::Flag;

    #[test]
    fn the_command_line_is_consistent() {
        Args::command().debug_assert();
    }

    /// Splits a command into words as a shell would, given only spaces and single quotes.
    fn words(command: &str) -> Vec<&str> {
        let mut words = Vec::new();
        for (index, part) in command.split('\'').enumerate() {
            if index % 2 == 1 {
                words.push(part);
            } else {
                words.extend(part.split_whitespace());
            }
        }
        words
    }

    #[test]
    fn the_help_of_every_command_has_an_example() {
        let mut commands = vec![Args::command()];
        while let Some(command) = commands.pop() {
            let name = command.get_name();
            let text = command.get_after_help().map(ToString::to_string);
            let text = text.unwrap_or_default();
            let has_example = text.starts_with(EXAMPLES) && text.contains("\n  gcache ");
            assert!(command.has_subcommands() || has_example, "{name}");
            for line in text.lines() {
                assert!(line.len() <= EXAMPLE_WIDTH, "too wide: {line}");
            }
            for example in text.replace("\\\n", "").lines().skip(1) {
                if let Err(error) = Args::try_parse_from(words(example)) {
                    // `--help` is reported as an error that goes to stdout.
                    assert!(!error.use_stderr(), "{example}: {error}");
                }
            }
            commands.extend(command.get_subcommands().cloned());
        }
    }

    /// The settings that `--flag` overrides in a command.
    fn overrides(command: &str, flag: &str) -> Vec<Flag> {
        let flag = format!("--{flag}=1");
        let args = Args::try_parse_from(["gcache", command, flag.as_str()]).unwrap();
        match args.command {
            Command::Node(node) => node.flags(),
            Command::Frontend(frontend) => frontend.flags(),
            Command::Dev(dev) => dev.flags(),
            Command::DatabaseRole(role) => role.flags(),
            other => panic!("{other:?} reads no configuration"),
        }
    }

    /// These flags have no clap default, because one would override the file and the environment. Their help text
    /// repeats the default from `config/default.toml` instead.
    #[test]
    fn the_defaults_in_the_help_are_those_of_the_configuration() {
        let defaults = include_str!("../../../config/default.toml");
        let defaults: toml::Table = toml::from_str(defaults).unwrap();
        let root = Args::command();
        for name in ["node", "frontend", "dev", "database-role"] {
            let args = root.find_subcommand(name).unwrap().get_arguments();
            let mut checked = 0;
            for arg in args.filter(|arg| arg.get_action().takes_values()) {
                let help = arg.get_help().unwrap().to_string();
                let documented = help.split_once("[default: ");
                let documented = documented.map_or("", |(_, rest)| rest.trim_end_matches(']'));
                for flag in overrides(name, arg.get_long().unwrap()) {
                    let (section, key) = flag.setting.split_once('.').unwrap();
                    let default = match &defaults[section][key] {
                        toml::Value::String(text) => text.clone(),
                        other => other.to_string(),
                    };
                    assert_eq!(documented, default, "gcache {name} {}", flag.name);
                    checked += 1;
                }
            }
            assert!(checked > 0, "{name}");
        }
    }
}
