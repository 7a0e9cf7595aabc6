//! A child process that can be signalled and awaited, and is stopped when its handle is dropped.

use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::LazyLock;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tokio::time::Instant;

use super::wait::{pause, until};

/// The executable under test: the one that `GCACHE_TESTED` names, or else the one that Cargo has built.
pub(crate) static GCACHE: LazyLock<&str> = LazyLock::new(|| match std::env::var("GCACHE_TESTED") {
    Ok(path) => path.leak(),
    Err(_) => env!("CARGO_BIN_EXE_gcache"),
});

/// The executable of the release from which rolling upgrades start. Panics if it is not built.
pub(crate) fn previous_release() -> PathBuf {
    let commit = include_str!("../tests/data/previous-release").trim();
    let target = Path::new(env!("CARGO_BIN_EXE_gcache")).ancestors().nth(2);
    let folder = target
        .expect("the executable is in a subfolder of the target folder")
        .join("previous-release");
    let executable = folder.join(commit).join("gcache");
    assert!(
        executable.exists(),
        "{} is missing: run `./justw previous-release`",
        executable.display()
    );
    executable
}

/// How long a process may take to exit after its handle has signalled it.
const END_PATIENCE: Duration = Duration::from_secs(20);

/// The interval between checks for its exit.
const END_POLL: Duration = Duration::from_millis(10);

/// What a process's lifetime is tied to, besides its handle.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Bond {
    /// This program's process group, which Ctrl-C or the test runner terminates as a whole.
    #[default]
    Group,
    /// The thread that started the process. When the thread exits, the process receives this signal. It has its own
    /// process group, so that Ctrl-C reaches only this program, which stops its children in its own order.
    Thread(Signal),
}

impl Bond {
    /// The command that runs `program` with this bond, without the program's arguments.
    pub(crate) fn command(self, program: impl AsRef<OsStr>) -> Command {
        match self {
            Self::Group => Command::new(program),
            Self::Thread(signal) => {
                let name = signal.as_str().trim_start_matches("SIG");
                let mut command = Command::new("setpriv");
                command.args(["--pdeathsig", name, "--"]).arg(program);
                command
            }
        }
    }
}

/// The options for starting a process.
#[derive(Clone, Copy)]
pub(crate) struct Start<'a> {
    name: &'a str,
    dir: &'a Path,
    env: &'a [(&'a str, &'a str)],
    bond: Bond,
}

/// A process that is stopped when dropped. Its log is printed if the test is failing.
#[derive(Debug)]
pub(crate) struct Process {
    name: String,
    child: Child,
    stdout: PathBuf,
    stderr: PathBuf,
    bond: Bond,
}

/// How a process ended.
#[derive(Debug)]
pub(crate) struct Ended {
    /// `None` if a signal terminated the process.
    pub(crate) code: Option<i32>,
    pub(crate) stdout: String,
    pub(crate) stderr: String,
}

impl<'a> Start<'a> {
    /// `name` identifies the process in failures and names its output files in `dir`, which is also its working
    /// directory. Its environment is empty.
    pub(crate) fn new(name: &'a str, dir: &'a Path) -> Self {
        Self {
            name,
            dir,
            env: &[],
            bond: Bond::default(),
        }
    }

    /// Sets the environment.
    pub(crate) fn env(self, env: &'a [(&'a str, &'a str)]) -> Self {
        Self { env, ..self }
    }

    /// Sets the bond.
    pub(crate) fn bond(self, bond: Bond) -> Self {
        Self { bond, ..self }
    }

    /// Starts `gcache` with `args`.
    pub(crate) fn gcache<S: AsRef<OsStr>>(&self, args: &[S]) -> Process {
        self.program(*GCACHE, args)
    }

    /// Starts `program` with `args`.
    pub(crate) fn program<S: AsRef<OsStr>>(
        &self,
        program: impl AsRef<OsStr>,
        args: &[S],
    ) -> Process {
        let mut command = self.bond.command(program);
        command.args(args);
        self.spawn(command)
    }

    /// Starts `command`, which comes from [`Bond::command`] or wraps such a command. Panics if the program is missing
    /// or cannot be run.
    pub(crate) fn spawn(&self, mut command: Command) -> Process {
        let (out, stdout) = self.output("stdout");
        let (err, stderr) = self.output("stderr");
        if self.bond != Bond::Group {
            command.process_group(0);
        }
        let child = command
            .current_dir(self.dir)
            .env_clear()
            .env("RUST_BACKTRACE", "1")
            .env("AWS_EC2_METADATA_DISABLED", "true")
            .envs(self.env.iter().copied())
            .stdin(Stdio::null())
            .stdout(out)
            .stderr(err)
            .spawn()
            .unwrap_or_else(|error| panic!("cannot start {}: {error}", self.name));
        Process {
            name: self.name.to_owned(),
            child,
            stdout,
            stderr,
            bond: self.bond,
        }
    }

    /// Creates a new file for each start, so that a restarted process keeps its earlier output.
    fn output(&self, ending: &str) -> (File, PathBuf) {
        (1..)
            .find_map(|start| {
                let path = self.dir.join(format!("{}.{start}.{ending}", self.name));
                match File::create_new(&path) {
                    Err(error) if error.kind() == io::ErrorKind::AlreadyExists => None,
                    file => Some((file.expect("the folder is writable"), path)),
                }
            })
            .expect("a free number")
    }
}

impl Process {
    /// The name that failures show.
    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    /// The process ID.
    pub(crate) fn id(&self) -> u32 {
        self.child.id()
    }

    /// What it has written to stdout so far, as text.
    pub(crate) fn stdout(&self) -> String {
        read(&self.stdout)
    }

    /// What it has written to stderr so far, as text.
    pub(crate) fn stderr(&self) -> String {
        read(&self.stderr)
    }

    /// Sends it a signal.
    pub(crate) fn signal(&self, signal: Signal) {
        self.try_signal(signal)
            .unwrap_or_else(|error| panic!("{signal} to {}: {error}", self.name));
    }

    fn try_signal(&self, signal: Signal) -> nix::Result<()> {
        let pid = Pid::from_raw(i32::try_from(self.id()).expect("a pid fits"));
        kill(pid, signal)
    }

    /// Kills the process, as a crash would, and returns once it has exited.
    pub(crate) fn kill(&mut self) {
        self.child.kill().expect("it was started by this process");
        self.child.wait().expect("it was started by this process");
    }

    /// `None` while the process is running.
    pub(crate) fn status(&mut self) -> Option<ExitStatus> {
        self.child
            .try_wait()
            .expect("it was started by this process")
    }

    /// Waits for the process to exit.
    pub(crate) async fn ended(mut self) -> Ended {
        let claim = format!("{} exits", self.name);
        let status = until(&claim, async || self.status().ok_or_else(|| self.stderr())).await;
        Ended {
            code: status.code(),
            stdout: self.stdout(),
            stderr: self.stderr(),
        }
    }
}

fn read(path: &Path) -> String {
    let bytes = std::fs::read(path).expect("the folder is readable");
    String::from_utf8_lossy(&bytes).into_owned()
}

impl Drop for Process {
    fn drop(&mut self) {
        // Some servers stop their children only on a graceful shutdown.
        if let Bond::Thread(signal) = self.bond
            && signal != Signal::SIGKILL
        {
            // The process may have exited already, in which case this signal and the kill below have no effect.
            let _asked = self.try_signal(signal);
            let began = Instant::now();
            while self.status().is_none() && began.elapsed() < END_PATIENCE {
                pause(END_POLL);
            }
        }
        let _ended = self.child.kill();
        let _reaped = self.child.wait();
        if std::thread::panicking() {
            show(&self.name, &self.stderr());
        }
    }
}

fn show(name: &str, log: &str) {
    eprintln!("--- stderr of {name} ---\n{log}");
}
