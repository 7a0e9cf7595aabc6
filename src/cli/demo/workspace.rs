//! The demo's temporary directory and the processes that run in it.

use std::fs::{self, File, Permissions};
use std::io;
use std::net::{Ipv4Addr, TcpListener};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, bail};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tempfile::TempDir;
use tokio::process::{Child, Command};
use tokio::time::{Instant, sleep, timeout};

/// For a process to start, or to finish its job.
const START_TIMEOUT: Duration = Duration::from_mins(1);
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The lines of a process's log that an error repeats.
const LOG_LINES: usize = 10;

/// The only variables that processes inherit. Others could point them at the user's own database or cluster.
const INHERITED: [&str; 2] = ["PATH", "LD_LIBRARY_PATH"];

pub(super) struct Workspace {
    processes: Vec<Process>,
    directory: TempDir,
}

struct Process {
    name: String,
    child: Child,
    log: PathBuf,
    stop_signal: Signal,
}

impl Process {
    fn failure(&self, what: &str) -> anyhow::Error {
        let log = fs::read(&self.log).unwrap_or_default();
        let log = String::from_utf8_lossy(&log);
        let lines = Vec::from_iter(log.lines());
        let last = lines[lines.len().saturating_sub(LOG_LINES)..].join("\n");
        anyhow::anyhow!("{} {what}:\n{last}", self.name)
    }
}

impl Workspace {
    pub(super) fn create() -> anyhow::Result<Self> {
        let directory = TempDir::with_prefix("gcache-demo-");
        let directory = directory.context("failed to create a temporary directory; set TMPDIR")?;
        // PostgreSQL may run as another user.
        fs::set_permissions(&directory, Permissions::from_mode(0o711))?;
        Ok(Self {
            processes: Vec::new(),
            directory,
        })
    }

    pub(super) fn path(&self) -> &Path {
        self.directory.path()
    }

    pub(super) fn command(&self, program: impl AsRef<Path>) -> Command {
        let mut command = Command::new(program.as_ref());
        let inherited = INHERITED.map(|name| Some((name, std::env::var_os(name)?)));
        command.env_clear().envs(inherited.into_iter().flatten());
        command.env("HOME", self.path());
        command.current_dir(self.path()).stdin(Stdio::null());
        command
    }

    /// Starts a process, and returns its ID.
    pub(super) fn start(
        &mut self,
        name: &str,
        command: &mut Command,
        stop_signal: Signal,
    ) -> anyhow::Result<i32> {
        let log = self.path().join(format!("{name}.log"));
        let file = File::options()
            .append(true)
            .create(true)
            .mode(0o600)
            .open(&log)?;
        command
            .stdout(file.try_clone()?)
            .stderr(file)
            .kill_on_drop(true);
        let child = command.spawn().with_context(|| {
            let program = command.as_std().get_program().display();
            format!("failed to start {program} in {}", self.path().display())
        })?;
        let id = child.id().context("a new process has no ID")?;
        self.processes.push(Process {
            name: name.to_owned(),
            child,
            log,
            stop_signal,
        });
        Ok(id.try_into()?)
    }

    /// Runs a process that must succeed. If this is cancelled, [`Self::remove`] stops it.
    pub(super) async fn run(&mut self, name: &str, command: &mut Command) -> anyhow::Result<()> {
        self.start(name, command, Signal::SIGTERM)?;
        let process = self.processes.last_mut().expect("it has just started");
        match timeout(START_TIMEOUT, process.child.wait()).await {
            Ok(Ok(status)) if status.success() => {}
            Ok(_) => return Err(process.failure("failed")),
            Err(_) => return Err(process.failure("timed out")),
        }
        self.processes.pop();
        Ok(())
    }

    /// Fails if a process has exited.
    pub(super) fn check(&mut self) -> anyhow::Result<()> {
        for process in &mut self.processes {
            if let Some(status) = process.child.try_wait()? {
                return Err(process.failure(&format!("has exited ({status})")));
            }
        }
        Ok(())
    }

    /// Repeats `connect` until a process that is starting accepts it.
    pub(super) async fn wait_for<T>(
        &mut self,
        connect: impl AsyncFn() -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let deadline = Instant::now() + START_TIMEOUT;
        loop {
            self.check()?;
            match timeout(START_TIMEOUT, connect()).await? {
                Ok(connection) => return Ok(connection),
                Err(error) if Instant::now() >= deadline => {
                    bail!("timed out waiting for a server: {error:#}")
                }
                Err(_) => sleep(POLL_INTERVAL).await,
            }
        }
    }

    /// Stops all processes, the newest first, and deletes the directory.
    pub(super) async fn remove(mut self) -> anyhow::Result<()> {
        while let Some(mut process) = self.processes.pop() {
            // A process that has been awaited has no ID.
            if let Some(id) = process.child.id() {
                let _has_exited = kill(Pid::from_raw(id.cast_signed()), process.stop_signal);
            }
            // Dropping it kills it.
            let _is_stuck = timeout(STOP_TIMEOUT, process.child.wait()).await;
        }
        let path = self.path().display().to_string();
        (self.directory.close()).with_context(|| format!("failed to delete {path}"))
    }
}

/// Distinct loopback ports that are free now.
pub(super) fn free_ports<const N: usize>() -> io::Result<[u16; N]> {
    let (mut ports, mut held) = ([0; N], Vec::new());
    for port in &mut ports {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        *port = listener.local_addr()?.port();
        held.push(listener);
    }
    Ok(ports)
}
