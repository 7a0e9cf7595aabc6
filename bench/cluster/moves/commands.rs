//! The commands of the scenario files, served on a control socket with the protocol of the local ECS.
//!
//! `bench/README.md` lists them. The answer names the members that must own all partitions afterwards.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::Ipv4Addr;
use std::os::unix::net::UnixStream;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use nix::sys::signal::Signal;
use serde_json::json;

use super::contention::Contention;
use super::testbed::{Testbed, ZONES};
use crate::testkit::disk::Disk;
use crate::testkit::network::Network;
use crate::testkit::process::Process;
use crate::testkit::processes::name;

/// The limits for reading a command.
const READ_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_COMMAND_BYTES: u64 = 4 << 10;

/// How long a node may keep running on a full disk.
const FULL_DISK_TIMEOUT: Duration = Duration::from_secs(40);

/// The pause between the commits that force the node to write to its full disk.
const COMMIT_INTERVAL: Duration = Duration::from_millis(500);

/// The size of these commits: too large for the pages that the Raft log has already allocated.
const COMMIT_BYTES: usize = 12 << 10;

/// A fault that `restore` ends.
enum Fault {
    Frozen(usize),
    /// These nodes are isolated in at least one direction.
    Partitioned(Vec<usize>),
    /// This node has exited on its full disk.
    DiskFull(usize),
    Contended(Contention),
}

/// The traffic that a partition drops, as seen from the isolated side.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Direction {
    Both,
    Outgoing,
    Incoming,
}

/// Applies commands to a cluster.
pub(super) struct Controller<'a> {
    fault: Option<Fault>,
    /// Nodes that were told to leave.
    leaving: Vec<Process>,
    pub(super) testbed: Testbed<'a>,
}

impl<'a> Controller<'a> {
    pub(super) fn new(testbed: Testbed<'a>) -> Self {
        Self {
            fault: None,
            leaving: Vec::new(),
            testbed,
        }
    }

    /// Executes the one command of a connection. If the command fails, the peer gets the error.
    pub(super) fn serve(&mut self, mut stream: UnixStream) -> anyhow::Result<()> {
        stream.set_read_timeout(Some(READ_TIMEOUT))?;
        let mut line = String::new();
        BufReader::new((&stream).take(MAX_COMMAND_BYTES)).read_line(&mut line)?;
        let words: Vec<String> = serde_json::from_str(&line).context("malformed command")?;
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        let answer = match self.execute(&words) {
            Ok(()) => json!({"code": 0, "said": self.members().join(" ")}),
            Err(error) => json!({"code": 1, "said": format!("{error:#}")}),
        };
        Ok(stream.write_all(answer.to_string().as_bytes())?)
    }

    /// Fails unless every node that was told to leave has exited.
    pub(super) fn finish(mut self) -> anyhow::Result<()> {
        self.leaving
            .iter_mut()
            .try_for_each(|node| self.testbed.watch.ended(node))
    }

    fn execute(&mut self, words: &[&str]) -> anyhow::Result<()> {
        ensure!(
            self.fault.is_none() || words == ["restore"],
            "a fault is still active: send restore first"
        );
        let last_zone = in_last_zone(self.testbed.processes.running());
        match *words {
            ["join"] => {
                let node = self.testbed.processes.another();
                self.testbed.processes.run(node);
            }
            ["leave"] => {
                let node = self.terminate(self.last_node()?)?;
                self.leaving.push(node);
            }
            ["restart", node] => {
                let node = self.testbed.node(node)?;
                let mut process = self.terminate(node)?;
                self.testbed.watch.ended(&mut process)?;
                self.testbed.processes.run(node);
            }
            ["kill", "leader"] => self.kill(&[self.testbed.leader()?]),
            ["kill", "follower"] => self.kill(&[self.testbed.follower()?]),
            ["kill", "zone"] => self.kill(&last_zone),
            ["freeze"] => {
                let node = self.testbed.follower()?;
                self.testbed.processes.process(node).signal(Signal::SIGSTOP);
                self.fault = Some(Fault::Frozen(node));
            }
            ["partition", "zone"] => {
                let frontends = in_last_zone(0..self.testbed.processes.frontends.len());
                self.partition(last_zone, &frontends, Direction::Both)?;
            }
            ["partition", "outgoing"] => {
                self.partition(vec![self.testbed.follower()?], &[], Direction::Outgoing)?
            }
            ["partition", "incoming"] => {
                self.partition(vec![self.testbed.follower()?], &[], Direction::Incoming)?
            }
            ["fill-disk"] => self.fill_disk()?,
            ["contend", loops, niceness] => {
                let processes = &self.testbed.processes;
                let pid = processes.process(self.testbed.follower()?).id();
                let contention =
                    Contention::start(pid, loops.parse()?, niceness.parse()?, processes.folder())?;
                self.fault = Some(Fault::Contended(contention));
            }
            ["restore"] => self.restore()?,
            _ => bail!("unknown command {words:?}; bench/README.md lists the commands"),
        }
        Ok(())
    }

    /// The members that must own all partitions. Empty during contention, when the slow node may or may not be removed.
    fn members(&self) -> Vec<String> {
        let mut nodes = self.testbed.processes.running();
        match &self.fault {
            Some(Fault::Frozen(frozen)) => nodes.retain(|node| node != frozen),
            Some(Fault::Partitioned(isolated)) => nodes.retain(|node| !isolated.contains(node)),
            Some(Fault::Contended(_)) => nodes.clear(),
            Some(Fault::DiskFull(_)) | None => {}
        }
        nodes.into_iter().map(name).collect()
    }

    fn kill(&mut self, nodes: &[usize]) {
        self.testbed.processes.kill(nodes);
    }

    /// Sends SIGTERM to a node, and returns its process without waiting for it.
    fn terminate(&mut self, node: usize) -> anyhow::Result<Process> {
        let process = self.testbed.processes.nodes[node]
            .take()
            .context("the node is not running")?;
        process.signal(Signal::SIGTERM);
        Ok(process)
    }

    /// Drops traffic between these nodes and frontends and all others.
    fn partition(
        &mut self,
        nodes: Vec<usize>,
        frontends: &[usize],
        direction: Direction,
    ) -> anyhow::Result<()> {
        let processes = &self.testbed.processes;
        let hosts = |nodes: &[usize], frontends: &[usize]| -> Vec<Ipv4Addr> {
            let nodes = nodes.iter().map(|node| processes.place.node(*node));
            nodes
                .chain(
                    frontends
                        .iter()
                        .map(|frontend| processes.place.frontend(*frontend)),
                )
                .collect()
        };
        let isolated = hosts(&nodes, frontends);
        let all_frontends: Vec<usize> = (0..processes.frontends.len()).collect();
        let mut others = hosts(&processes.running(), &all_frontends);
        others.retain(|host| !isolated.contains(host));
        if direction != Direction::Incoming {
            self.network()?.cut_one_way(&isolated, &others);
        }
        if direction != Direction::Outgoing {
            self.network()?.cut_one_way(&others, &isolated);
        }
        self.fault = Some(Fault::Partitioned(nodes));
        Ok(())
    }

    /// Fills the last node's disk, and commits changes to an unused group until that node exits.
    fn fill_disk(&mut self) -> anyhow::Result<()> {
        let node = self.last_node()?;
        self.disk()?.fill();
        let (watch, padding) = (self.testbed.watch, "-".repeat(COMMIT_BYTES));
        let mut ttl_hours = 0;
        watch.until("the node exits on its full disk", FULL_DISK_TIMEOUT, || {
            ttl_hours += 1;
            let group = format!(
                "[groups.long]\nquery = 'SELECT k, v FROM public.rows WHERE k = ANY($1) -- {padding}'\n\
                 key_type = 'bigint'\nttl = '{ttl_hours}h'\n"
            );
            self.testbed.processes.write("long.toml", &group);
            // This fails during an election, and the next attempt follows.
            let applied = self.testbed.processes.operate_blocking(&["group", "apply", "long.toml"]);
            watch.pause(COMMIT_INTERVAL)?;
            let status = self.testbed.processes.nodes[node].as_mut().and_then(Process::status);
            status.with_context(|| format!("it is still running; last commit: {applied:?}"))
        })?;
        self.testbed.processes.nodes[node] = None;
        self.fault = Some(Fault::DiskFull(node));
        Ok(())
    }

    fn restore(&mut self) -> anyhow::Result<()> {
        match self.fault.take().context("no fault is active")? {
            Fault::Frozen(node) => self.testbed.processes.process(node).signal(Signal::SIGCONT),
            Fault::Partitioned(_) => self.network()?.heal(),
            Fault::DiskFull(node) => {
                self.disk()?.empty();
                self.testbed.processes.run(node);
            }
            Fault::Contended(contention) => contention.end()?,
        }
        Ok(())
    }

    fn last_node(&self) -> anyhow::Result<usize> {
        self.testbed
            .processes
            .running()
            .pop()
            .context("no node is running")
    }

    fn network(&self) -> anyhow::Result<&Network> {
        self.testbed
            .processes
            .place
            .network()
            .context("this command requires Needs::Network in catalog.rs")
    }

    fn disk(&self) -> anyhow::Result<&Disk> {
        self.testbed
            .disk
            .as_ref()
            .context("this command requires Needs::Disk in catalog.rs")
    }
}

/// The node or frontend indices that belong to the last zone.
fn in_last_zone(indices: impl IntoIterator<Item = usize>) -> Vec<usize> {
    indices
        .into_iter()
        .filter(|index| index % ZONES == ZONES - 1)
        .collect()
}
