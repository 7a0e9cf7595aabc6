//! The demo's temporary PostgreSQL servers.

use std::fs::{self, DirBuilder};
use std::os::unix::fs::{DirBuilderExt, chown};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, ensure};
use nix::sys::signal::Signal;
use nix::unistd::{User, geteuid};
use procfs::process::all_processes;
use tokio::process::Command;
use tokio_postgres::{Client, NoTls};

use super::shop;
use super::workspace::{Workspace, free_ports};

const MIN_VERSION: u32 = 15;

/// Debian keeps the server's programs out of `PATH`, in a directory for each version.
const DEBIAN_VERSIONS: &str = "/usr/lib/postgresql";

/// PostgreSQL's programs, and the user and passwords of the servers.
pub(super) struct Installation {
    programs: PathBuf,
    /// `None` for the current user.
    user: Option<User>,
    pub(super) admin_password: String,
    shop_password: String,
}

pub(super) struct Server {
    pub(super) port: u16,
    process_id: i32,
}

impl Installation {
    /// Uses the first recent server in `PATH`, or else Debian's newest.
    pub(super) fn find() -> anyhow::Result<Self> {
        let versions = fs::read_dir(DEBIAN_VERSIONS)
            .into_iter()
            .flatten()
            .flatten();
        let mut debian = Vec::from_iter(versions.map(|it| it.path().join("bin")));
        debian.sort_by_key(|it| it.parent()?.file_name()?.to_str()?.parse::<u32>().ok());
        let path = std::env::var_os("PATH").unwrap_or_default();
        let mut directories = std::env::split_paths(&path)
            .filter(|it| it.is_absolute())
            .chain(debian.into_iter().rev());
        let programs = directories.find(|it| major_version(it) >= Some(MIN_VERSION));
        let programs = programs.with_context(|| format!(
            "the demo needs the server of PostgreSQL {MIN_VERSION} or later: install it (apt-get install postgresql, or dnf \
             install postgresql-server), or add the directory of its initdb to PATH"
        ))?;
        let unprivileged = || {
            let mut users = ["postgres", "nobody"].into_iter();
            let user = users.find_map(|name| User::from_name(name).ok()?);
            user.context("PostgreSQL cannot run as root: run the demo as another user")
        };
        let password = || uuid::Uuid::new_v4().simple().to_string();
        Ok(Self {
            programs,
            user: geteuid().is_root().then(unprivileged).transpose()?,
            admin_password: password(),
            shop_password: password(),
        })
    }

    fn command(&self, workspace: &Workspace, program: &str, directory: &Path) -> Command {
        let mut command = workspace.command(self.programs.join(program));
        if let Some(user) = &self.user {
            command.uid(user.uid.as_raw()).gid(user.gid.as_raw());
        }
        command.current_dir(directory).args(["-D", "data"]);
        command
    }

    /// Starts a server with an empty database `shop`.
    pub(super) async fn start(
        &self,
        workspace: &mut Workspace,
        name: &str,
        wal_level: &str,
    ) -> anyhow::Result<Server> {
        let directory = workspace.path().join(name);
        DirBuilder::new().mode(0o700).create(&directory)?;
        let password = directory.join("password");
        fs::write(&password, &self.admin_password)?;
        if let Some(user) = &self.user {
            for path in [&password, &directory] {
                chown(path, Some(user.uid.as_raw()), None)?;
            }
        }
        let mut initdb = self.command(workspace, "initdb", &directory);
        initdb.args([
            "--username=postgres",
            "--auth=scram-sha-256",
            "--pwfile=password",
        ]);
        initdb.args(["--encoding=UTF8", "--no-locale", "--no-sync"]);
        let created = workspace.run("initdb", &mut initdb).await;
        created.with_context(|| match &self.user {
            Some(user) => format!("failed to create a server as the user {}, who needs access to TMPDIR and to PostgreSQL", user.name),
            None => "failed to create a server".to_owned(),
        })?;

        let [port] = free_ports()?;
        let mut postgres = self.command(workspace, "postgres", &directory);
        postgres.args([
            "--listen_addresses=127.0.0.1",
            "--unix_socket_directories=",
            "--fsync=off",
            "--logging_collector=off",
        ]);
        postgres.args([format!("--port={port}"), format!("--wal_level={wal_level}")]);
        // SIGQUIT is its immediate shutdown.
        let process_id = workspace.start(name, &mut postgres, Signal::SIGQUIT)?;
        let url = format!(
            "postgres://postgres:{}@127.0.0.1:{port}",
            self.admin_password
        );
        let admin = workspace.wait_for(async || connect(&url).await).await?;
        let role = format!("CREATE ROLE shop LOGIN PASSWORD '{}'", self.shop_password);
        admin.batch_execute(&role).await?;
        admin
            .batch_execute("CREATE DATABASE shop OWNER shop")
            .await?;
        Ok(Server { port, process_id })
    }

    pub(super) async fn fill(&self, server: &Server) -> anyhow::Result<()> {
        let client = connect(&self.shop_url(server.port)).await?;
        client.batch_execute(shop::SCHEMA).await?;
        // Otherwise autovacuum would do this during the measurement.
        Ok(client.batch_execute("VACUUM ANALYZE").await?)
    }

    /// The application's URL for a server or a proxy.
    pub(super) fn shop_url(&self, port: u16) -> String {
        format!(
            "postgres://shop:{}@127.0.0.1:{port}/shop",
            self.shop_password
        )
    }
}

impl Server {
    /// The CPU time of all its processes, including the WAL sender and those that have exited.
    pub(super) fn cpu_time(&self) -> anyhow::Result<Duration> {
        let stats = all_processes()?.filter_map(|it| it.ok()?.stat().ok());
        let own = stats.filter(|it| [it.pid, it.ppid].contains(&self.process_id));
        let ticks: u64 = own
            .map(|it| it.utime + it.stime + (it.cutime + it.cstime).unsigned_abs())
            .sum();
        ensure!(ticks > 0, "failed to read PostgreSQL's CPU time from /proc");
        Ok(Duration::from_millis(
            ticks * 1_000 / procfs::ticks_per_second(),
        ))
    }
}

/// `None` if the directory has no server.
fn major_version(programs: &Path) -> Option<u32> {
    let output = std::process::Command::new(programs.join("initdb"))
        .arg("--version")
        .output()
        .ok()?;
    let text = String::from_utf8_lossy(&output.stdout);
    let mut numbers = text.split(|it: char| !it.is_ascii_digit());
    numbers.find_map(|it| it.parse().ok())
}

pub(super) async fn connect(url: &str) -> anyhow::Result<Client> {
    let (client, connection) = tokio_postgres::connect(url, NoTls).await?;
    // Its error is also that of the client's next request.
    tokio::spawn(connection);
    Ok(client)
}
