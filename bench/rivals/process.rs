//! Finds and starts a server process, and waits until it listens. It stops when its handle is dropped, or when this
//! process exits for any reason.

use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, bail};
use nix::sys::signal::Signal;
use tokio::time::{Instant, sleep};

use crate::place::Place;
use crate::testkit::proc;
use crate::testkit::process::{self, Bond, Start};

/// Timeout for a process to start listening.
const PATIENCE: Duration = Duration::from_secs(20);

/// Poll interval.
const PAUSE: Duration = Duration::from_millis(10);

/// A running process.
pub(crate) struct Process {
    name: &'static str,
    process: process::Process,
}

/// Finds an executable, including in directories that are only in root's PATH.
pub(crate) fn find(name: &str) -> anyhow::Result<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let folders = std::env::split_paths(&path).chain(["/usr/sbin".into(), "/sbin".into()]);
    let mut candidates = folders.map(|folder| folder.join(name));
    candidates.find(|path| path.is_file()).with_context(|| {
        format!(
            "{name} is missing: ./justw bench-rivals installs all on Debian; elsewhere install memcached, \
             Redis and Valkey"
        )
    })
}

/// A program's output, such as its version, on one line.
pub(crate) fn said(program: &str, args: &[&str]) -> String {
    let output = find(program)
        .ok()
        .and_then(|path| Command::new(path).args(args).output().ok());
    let Some(output) = output else {
        return "not installed".to_owned();
    };
    String::from_utf8_lossy(&output.stdout)
        .trim()
        .replace(['\n', '\t'], " ")
}

impl Process {
    /// Starts `command`. It receives SIGTERM when the calling thread exits for any reason.
    pub(crate) fn start(
        place: &Place,
        name: &'static str,
        command: &str,
        args: &[&str],
    ) -> anyhow::Result<Self> {
        let command = if command.contains('/') {
            PathBuf::from(command)
        } else {
            find(command)?
        };
        let start = Start::new(name, place.folder()).bond(Bond::Thread(Signal::SIGTERM));
        let process = start.program(command, args);
        Ok(Self { name, process })
    }

    /// Starts a program that has no children. It is stopped with SIGKILL, which also works while it is paused.
    pub(crate) fn disposable(
        place: &Place,
        name: &'static str,
        program: &Path,
        args: &[&str],
    ) -> Self {
        let start = Start::new(name, place.folder()).bond(Bond::Thread(Signal::SIGKILL));
        let process = start.program(program, args);
        Self { name, process }
    }

    pub(crate) fn signal(&self, signal: Signal) {
        self.process.signal(signal);
    }

    /// The name in reports.
    pub(crate) fn name(&self) -> &'static str {
        self.name
    }

    pub(crate) fn id(&self) -> u32 {
        self.process.id()
    }

    /// Waits until `address` accepts connections.
    pub(crate) async fn listens(&mut self, address: SocketAddr) -> anyhow::Result<()> {
        let began = Instant::now();
        while TcpStream::connect(address).is_err() {
            if let Some(status) = self.process.status() {
                bail!("{} ended with {status}:\n{}", self.name, self.said());
            }
            if began.elapsed() > PATIENCE {
                bail!(
                    "{} does not listen on {address}:\n{}",
                    self.name,
                    self.said()
                );
            }
            sleep(PAUSE).await;
        }
        Ok(())
    }

    /// The output of the process.
    fn said(&self) -> String {
        self.process.stdout() + &self.process.stderr()
    }

    /// The resident set size.
    pub(crate) fn resident_bytes(&self) -> anyhow::Result<u64> {
        proc::resident_bytes(self.process.id()).context("it runs")
    }
}
