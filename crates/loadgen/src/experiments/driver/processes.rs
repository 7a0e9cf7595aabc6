//! The driver for local node processes. It finds them by listening port, kills or suspends them, and restarts them with
//! their original command line and environment.
//!
//! It waits briefly before a restart, in case a supervisor such as systemd restarts the process.

use std::collections::{BTreeMap, HashMap};
use std::ffi::OsString;
use std::fs::File;
use std::net::{IpAddr, UdpSocket};
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use parking_lot::Mutex;
use procfs::net::{TcpNetEntry, TcpState};
use procfs::process::{FDTarget, Process, all_processes};
use tokio::time::{sleep, timeout};
use tokio_util::task::TaskTracker;

use super::{ActionError, Driver, note};
use crate::experiments::analysis::sample::{ClusterSample, Node};
use crate::experiments::scenario::action::Action;

/// How long to wait for a supervisor to restart a process.
const SUPERVISOR_TIMEOUT: Duration = Duration::from_secs(3);

/// How long to wait for a signaled process to exit. A node may first transfer all its partitions.
const EXIT_TIMEOUT: Duration = Duration::from_secs(150);

/// How long to wait for a restarted process to listen.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// The polling interval of these waits.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A node's listening address.
type ListenAddress = (IpAddr, u16);

/// A process and the parameters needed to restart it.
#[derive(Clone, Debug)]
struct Launch {
    process: i32,
    at: ListenAddress,
    executable: PathBuf,
    arguments: Vec<OsString>,
    environment: HashMap<OsString, OsString>,
    directory: PathBuf,
    /// The process's stdout and stderr, if they can be reopened.
    outputs: [Option<Arc<File>>; 2],
}

/// The processes that actions have targeted.
#[derive(Debug, Default)]
pub(crate) struct Processes {
    launches: Mutex<BTreeMap<String, Launch>>,
    /// Pending restarts.
    restarts: TaskTracker,
    /// The errors of failed restarts.
    failures: Arc<Mutex<Vec<String>>>,
}

impl Driver {
    /// Returns the commands that perform `action` on local processes. All nodes of `sample` must run on this host.
    pub(super) fn on_processes(
        &self,
        action: Action,
        targets: &[&Node],
        sample: &ClusterSample,
    ) -> Result<Vec<Vec<String>>, ActionError> {
        let command = |verb: &str, node: &Node| vec![verb.to_owned(), node.name.clone()];
        let all = |verb: &str| targets.iter().map(|node| command(verb, node)).collect();
        self.processes.find(targets, sample)?;
        let mut undo = self.undo.lock();
        match action {
            Action::KillFollower | Action::KillLeader => Ok(all("replace")),
            Action::Spot => Ok(all("interrupt")),
            Action::FreezeLeader => {
                undo.extend(all("thaw"));
                Ok(all("freeze"))
            }
            Action::LoseZone => {
                undo.extend(all("restart"));
                Ok(all("kill"))
            }
            _ => {
                let reason = format!("{action} is not supported for local processes");
                Err(ActionError::Unsupported(reason))
            }
        }
    }
}

impl Processes {
    /// Finds the processes of `targets` and records how to restart them.
    fn find(&self, targets: &[&Node], sample: &ClusterSample) -> Result<(), ActionError> {
        let unsupported = |node: &Node, reason: &str| {
            ActionError::Unsupported(format!("{}: {reason}", node.name))
        };
        for node in targets {
            let found = listen_address(node).and_then(listening);
            let found = found.ok_or_else(|| {
                unsupported(node, "no local process listens on this node's address")
            })?;
            let others = sample.nodes.iter().filter(|other| other.name != node.name);
            let mut other_processes = others.filter_map(listen_address).filter_map(listening);
            if other_processes.any(|other| other.pid == found.pid) {
                return Err(unsupported(
                    node,
                    "this node shares its process with other nodes",
                ));
            }
            let launch = listen_address(node).and_then(|at| Launch::read(&found, at));
            let reason = "the process belongs to another user, or its executable no longer exists";
            let launch = launch.ok_or_else(|| unsupported(node, reason))?;
            self.launches.lock().insert(node.name.clone(), launch);
        }
        Ok(())
    }

    /// Executes a command, given as an action and a node name.
    pub(super) fn execute(&self, args: &[String]) -> Result<(), String> {
        let [verb, name] = args else {
            return Err("expected an action and a node name".into());
        };
        let launch = self.launches.lock().get(name).cloned();
        let launch = launch.ok_or_else(|| format!("no known process for node {name}"))?;
        let signal = |signal| {
            let result = kill(Pid::from_raw(launch.process), signal);
            result.map_err(|error| format!("failed to signal process {}: {error}", launch.process))
        };
        match verb.as_str() {
            "freeze" => signal(Signal::SIGSTOP)?,
            "thaw" => signal(Signal::SIGCONT)?,
            "kill" | "replace" => signal(Signal::SIGKILL)?,
            "interrupt" => signal(Signal::SIGTERM)?,
            _ => {}
        }
        if ["replace", "interrupt", "restart"].contains(&verb.as_str()) {
            let failures = Arc::clone(&self.failures);
            self.restarts.spawn(async move {
                let failure = restart(launch).await.err();
                failures.lock().extend(failure);
            });
        }
        Ok(())
    }

    /// Waits for all pending restarts. Cancel-safe.
    pub(super) async fn wait_for_restarts(&self) -> Result<(), String> {
        self.restarts.close();
        self.restarts.wait().await;
        self.restarts.reopen();
        let failures = std::mem::take(&mut *self.failures.lock());
        if failures.is_empty() {
            Ok(())
        } else {
            Err(failures.join("; "))
        }
    }
}

impl Launch {
    /// Reads the launch parameters of `process`. Returns `None` if it cannot be restarted identically.
    fn read(process: &Process, at: ListenAddress) -> Option<Self> {
        let is_same_user = process.uid().ok()? == Process::myself().ok()?.uid().ok()?;
        let executable = process.exe().ok()?;
        let file = |path: &Path| path.metadata().ok().map(|file| (file.dev(), file.ino()));
        let running_executable = PathBuf::from(format!("/proc/{}/exe", process.pid));
        if !is_same_user || file(&executable)? != file(&running_executable)? {
            return None;
        }
        let output = |number: u8| {
            let path = format!("/proc/{}/fd/{number}", process.pid);
            File::options().append(true).open(path).ok().map(Arc::new)
        };
        Some(Self {
            process: process.pid,
            at,
            executable,
            arguments: arguments(process.pid)?,
            environment: process.environ().ok()?,
            directory: process.cwd().ok()?,
            outputs: [output(1), output(2)],
        })
    }

    /// Starts the process again in its own process group, so that it keeps running after the experiment.
    fn start(&self) -> Result<(), String> {
        let output = |file: &Option<Arc<File>>| {
            let file = file.as_ref().and_then(|file| file.try_clone().ok());
            file.map_or_else(Stdio::null, Stdio::from)
        };
        let mut command = Command::new(&self.executable);
        command
            .args(self.arguments.iter().skip(1))
            .env_clear()
            .envs(&self.environment)
            .current_dir(&self.directory)
            .stdin(Stdio::null())
            .stdout(output(&self.outputs[0]))
            .stderr(output(&self.outputs[1]))
            .process_group(0);
        let launch = command.spawn();
        let launch = launch.map_err(|error| format!("{}: {error}", self.executable.display()))?;
        note(&format!(
            "restarted process {} as process {}",
            self.process,
            launch.id()
        ));
        Ok(())
    }
}

/// The arguments of a process, including empty ones.
fn arguments(process: i32) -> Option<Vec<OsString>> {
    let text = std::fs::read(format!("/proc/{process}/cmdline")).ok()?;
    let args = text.strip_suffix(&[0])?.split(|byte| *byte == 0);
    Some(args.map(|word| OsString::from_vec(word.to_vec())).collect())
}

/// Waits for a process to exit and restarts it, unless a supervisor does.
async fn restart(launch: Launch) -> Result<(), String> {
    let exited = poll_until(EXIT_TIMEOUT, || has_exited(launch.process)).await;
    if !exited {
        return Err(format!("process {} did not exit", launch.process));
    }
    let listens = || listening(launch.at).is_some();
    if poll_until(SUPERVISOR_TIMEOUT, listens).await {
        return Ok(());
    }
    launch.start()?;
    if poll_until(START_TIMEOUT, listens).await {
        Ok(())
    } else {
        Err(format!(
            "process {} was restarted but is not listening",
            launch.process
        ))
    }
}

/// Polls `predicate` until it holds. Returns `false` on timeout.
async fn poll_until(max_wait: Duration, predicate: impl Fn() -> bool) -> bool {
    let found = async {
        while !predicate() {
            sleep(POLL_INTERVAL).await;
        }
    };
    timeout(max_wait, found).await.is_ok()
}

/// Whether a process has exited. A zombie counts as exited.
fn has_exited(process: i32) -> bool {
    let stat = Process::new(process).and_then(|process| process.stat());
    stat.is_ok_and(|stat| stat.state == 'Z') || Process::new(process).is_err()
}

/// A node's advertised address.
fn listen_address(node: &Node) -> Option<ListenAddress> {
    Some((node.host.parse().ok()?, node.port))
}

/// Finds the process that listens on this address or on the wildcard address.
fn listening((address, port): ListenAddress) -> Option<Process> {
    let sockets = [procfs::net::tcp(), procfs::net::tcp6()];
    let sockets: Vec<TcpNetEntry> = sockets.into_iter().flatten().flatten().collect();
    // A wildcard listener matches only if the address is local.
    let is_local = UdpSocket::bind((address, 0)).is_ok();
    let is_listener = |socket: &&TcpNetEntry| {
        let at = socket.local_address;
        let matches_ip = at.ip() == address || at.ip().is_unspecified() && is_local;
        socket.state == TcpState::Listen && at.port() == port && matches_ip
    };
    let inode = sockets.iter().find(is_listener)?.inode;
    let owns_socket = |process: &Process| {
        let files = process.fd().into_iter().flatten().flatten();
        let mut sockets = files.filter(|file| matches!(file.target, FDTarget::Socket(_)));
        sockets.any(|file| matches!(file.target, FDTarget::Socket(found) if found == inode))
    };
    all_processes().ok()?.flatten().find(owns_socket)
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;
    use crate::experiments::analysis::sample::tests::sample;

    #[test]
    fn a_process_is_found_by_its_port_and_refused_if_it_is_several_nodes() {
        let listeners = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
        let mut cluster = sample(&[1, 1]);
        for (node, listener) in cluster.nodes.iter_mut().zip(&listeners) {
            node.host = "127.0.0.1".into();
            node.port = listener.local_addr().unwrap().port();
        }
        let pid = i32::try_from(std::process::id()).unwrap();
        let at = listen_address(&cluster.nodes[0]).unwrap();
        assert_eq!(listening(at).map(|process| process.pid), Some(pid));
        assert!(!has_exited(pid));
        let processes = Processes::default();
        let found = processes.find(&[&cluster.nodes[0]], &cluster);
        let Err(ActionError::Unsupported(reason)) = found else {
            panic!("{found:?}");
        };
        assert!(reason.contains("shares its process"), "{reason}");
        cluster.nodes.pop();
        assert_eq!(processes.find(&[&cluster.nodes[0]], &cluster), Ok(()));
        drop(listeners);
        assert!(listening(at).is_none());
    }
}
