//! The processes of one cluster: nodes and frontends that know only the seeds, and are started and stopped
//! individually. [`asked`](super::asked) queries them.

use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use tempfile::TempDir;

use super::address::{ADMIN, GRPC, HTTP, RAFT, RESP};
use super::network::Network;
use super::place::Place;
use super::process::{Bond, Ended, GCACHE, Process, Start};
use super::wait::until;

/// Runs its arguments with the working directory's `hosts` file in place of `/etc/hosts`. This gives the process its
/// own name resolution without a DNS server.
const WITH_HOSTS: &str = "mount --bind hosts /etc/hosts && exec \"$@\"";

/// Node and frontend processes, and the options for those started later. Dropping it stops all processes before it
/// releases their addresses.
///
/// Node `n1` has the index 0, and so has frontend `f1`.
pub(crate) struct Processes {
    /// By index. `None` if the node was not started, or was taken.
    pub(crate) nodes: Vec<Option<Process>>,
    pub(crate) frontends: Vec<Process>,
    /// The address of each node.
    pub(crate) hosts: Vec<Ipv4Addr>,
    /// The data directory of each node. By default, all share one.
    pub(crate) data: Vec<PathBuf>,
    /// The nodes' origin.
    pub(crate) origin: String,
    /// Settings for every process, as `section.key=value`.
    pub(crate) set: Vec<String>,
    /// Settings for nodes only.
    pub(crate) set_nodes: Vec<String>,
    /// Settings for frontends only.
    pub(crate) set_frontends: Vec<String>,
    /// The nodes' environment.
    pub(crate) env: Vec<(&'static str, &'static str)>,
    /// The frontends' environment.
    pub(crate) env_frontends: Vec<(&'static str, &'static str)>,
    /// The mTLS bundle for operator commands and direct queries. `None` means plaintext.
    pub(crate) bundle: Option<&'static str>,
    /// The seeds passed to processes.
    pub(crate) seeds: Seeds,
    /// Additional seeds.
    pub(crate) more_seeds: Vec<Ipv4Addr>,
    /// The number of zones that nodes and frontends are assigned to in turn. `None` leaves all in the default zone.
    pub(crate) zones: Option<usize>,
    /// What the processes' lifetime is tied to.
    pub(crate) bond: Bond,
    /// The executable to start: the current one, or that of another release.
    pub(crate) executable: PathBuf,
    /// The executable that runs operators' commands.
    pub(crate) cli: PathBuf,
    folder: Folder,
    pub(crate) place: Place,
}

/// The seeds passed to processes.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Seeds {
    /// All nodes.
    All,
    /// This many nodes, from the first.
    First(usize),
    /// A DNS name, whose addresses [`Processes::resolve`] sets.
    Name(&'static str),
    /// A literal value.
    Text(&'static str),
}

/// The folder for the processes' files.
enum Folder {
    Own(TempDir),
    Given(PathBuf),
}

/// The target and working directory of operator commands, for callers that run them concurrently with other work.
#[derive(Clone)]
pub(crate) struct Operator {
    cli: PathBuf,
    seeds: String,
    folder: PathBuf,
}

impl Operator {
    /// Runs a command, and blocks until it exits.
    pub(crate) fn run(&self, args: &[&str]) -> std::io::Result<Output> {
        Command::new(&self.cli)
            .args(args)
            .current_dir(&self.folder)
            .env_clear()
            .env("AWS_EC2_METADATA_DISABLED", "true")
            .env("GCACHE_SEEDS", &self.seeds)
            .output()
    }
}

impl Processes {
    /// Prepares `nodes` nodes without starting them. Without a `folder`, their files are temporary.
    pub(super) fn new(place: Place, nodes: usize, folder: Option<&Path>) -> Self {
        let folder = match folder {
            Some(folder) => Folder::Given(folder.to_owned()),
            None => Folder::Own(tempfile::tempdir().expect("a temporary folder can be created")),
        };
        let mut processes = Self {
            nodes: Vec::new(),
            frontends: Vec::new(),
            hosts: Vec::new(),
            data: Vec::new(),
            origin: "memory:rows.jsonl".into(),
            set: Vec::new(),
            set_nodes: Vec::new(),
            set_frontends: Vec::new(),
            env: Vec::new(),
            env_frontends: Vec::new(),
            bundle: None,
            seeds: Seeds::All,
            more_seeds: Vec::new(),
            zones: None,
            bond: Bond::Group,
            executable: (*GCACHE).into(),
            cli: (*GCACHE).into(),
            folder,
            place,
        };
        for _ in 0..nodes {
            processes.another();
        }
        processes
    }

    /// Adds a node without starting it, and returns its index.
    pub(crate) fn another(&mut self) -> usize {
        let node = self.nodes.len();
        self.nodes.push(None);
        self.hosts.push(self.place.node(node));
        self.data.push(self.folder().join("data"));
        node
    }

    /// Starts a node.
    pub(crate) fn run(&mut self, node: usize) {
        self.run_with(node, &[]);
    }

    /// Starts every node.
    pub(crate) fn run_all(&mut self) {
        (0..self.nodes.len()).for_each(|node| self.run(node));
    }

    /// Starts a node with more arguments.
    pub(crate) fn run_with(&mut self, node: usize, more: &[&str]) {
        self.nodes[node] = Some(self.spawn(node, more));
    }

    /// Starts a node on this data directory, with more arguments. Later starts use its usual directory.
    pub(crate) fn run_in(&mut self, data: &str, node: usize, more: &[&str]) {
        let data = self.folder().join(data);
        let usual = std::mem::replace(&mut self.data[node], data);
        self.run_with(node, more);
        self.data[node] = usual;
    }

    /// Starts a second process for a running node, with the same directory and another address.
    pub(crate) fn beside(&mut self, node: usize) -> Process {
        let there = self.place.moved(node);
        let usual = std::mem::replace(&mut self.hosts[node], there);
        let process = self.spawn(node, &[]);
        self.hosts[node] = usual;
        process
    }

    fn spawn(&self, node: usize, more: &[&str]) -> Process {
        let (name, at) = (name(node), self.hosts[node]);
        let (host, data) = (at.to_string(), self.data[node].display().to_string());
        let mut args = vec!["node", "--id", &name, "--host", &host, "--data-dir", &data];
        args.extend(["--origin", &self.origin]);
        args.extend(settings(&self.set_nodes).chain(more.iter().copied()));
        self.gcache(&name, (at, node), &self.env, &args)
    }

    /// Starts a node as `gcache serve`, with its default data directory.
    pub(super) fn run_combined(&mut self, node: usize) {
        let (name, at) = (name(node), self.hosts[node]);
        let host = at.to_string();
        let mut args = vec!["serve", "--id", &name, "--host", &host];
        args.extend(["--origin", &self.origin]);
        args.extend(settings(&self.set_nodes));
        self.nodes[node] = Some(self.gcache(&name, (at, node), &self.env, &args));
    }

    /// Starts a process in a node's slot, with these arguments and the common ones.
    pub(crate) fn run_as(&mut self, node: usize, env: &[(&str, &str)], args: &[&str]) {
        let process = self.gcache(&name(node), (self.hosts[node], node), env, args);
        self.nodes[node] = Some(process);
    }

    /// Starts one more frontend.
    pub(crate) fn front(&mut self) {
        let process = self.frontend(self.frontends.len());
        self.frontends.push(process);
    }

    /// Stops a frontend gracefully, and starts a replacement.
    pub(crate) async fn replace_frontend(&mut self, index: usize) {
        self.frontends[index].signal(nix::sys::signal::Signal::SIGTERM);
        until("the frontend has exited", async || {
            let ended = self.frontends[index].status();
            ended.map(|_| ()).ok_or("the process is running")
        })
        .await;
        self.frontends[index] = self.frontend(index);
    }

    fn frontend(&self, index: usize) -> Process {
        let (name, at) = (format!("f{}", index + 1), self.place.frontend(index));
        let host = at.to_string();
        let mut args = vec!["frontend", "--host", &host];
        args.extend(settings(&self.set_frontends));
        self.gcache(&name, (at, index), &self.env_frontends, &args)
    }

    /// Starts a process of the cluster with the common arguments.
    fn gcache(
        &self,
        name: &str,
        (host, index): (Ipv4Addr, usize),
        env: &[(&str, &str)],
        args: &[&str],
    ) -> Process {
        let (seeds, zone) = (self.seeds(), self.zone(index));
        let mut command = self.bond.command(&self.executable);
        command.args(args).args(["--seeds", &seeds]);
        command.args(zone.iter().flat_map(|zone| ["--zone", zone]));
        command.args(settings(&self.set));
        // gcache treats separate hosts as remote.
        if self.place.network().is_some() && self.bundle.is_none() {
            command.args(["--set", "tls.mode=off"]);
        }
        if self.place.network().is_some() && !command.get_args().any(chooses_access) {
            command.args(["--set", "frontend.access=open"]);
        }
        let command = self.place.command(host, self.with_names(command));
        let start = Start::new(name, self.folder()).env(env).bond(self.bond);
        start.spawn(command)
    }

    fn zone(&self, index: usize) -> Option<String> {
        let zones = self.zones?;
        Some(format!("zone-{}", index % zones))
    }

    /// Makes the command use the folder's `hosts` file, if the seeds are a DNS name or that file exists.
    fn with_names(&self, command: Command) -> Command {
        if !matches!(self.seeds, Seeds::Name(_)) && !self.folder().join("hosts").exists() {
            return command;
        }
        super::privilege::require();
        let mut named = Command::new("unshare");
        let own = std::fs::metadata("/proc/self").expect("the process is listed in /proc");
        if own.uid() != 0 {
            named.arg("--map-root-user");
        }
        named.args(["--mount", "sh", "-c", WITH_HOSTS, "sh"]);
        named.arg(command.get_program()).args(command.get_args());
        named
    }

    /// Makes the seeds' DNS name resolve to these nodes, for every process.
    pub(crate) fn resolve(&self, nodes: &[usize]) {
        let Seeds::Name(name) = self.seeds else {
            panic!("the seeds are not a DNS name");
        };
        let line = |&node: &usize| format!("{} {name}\n", self.hosts[node]);
        // Write in place, because the processes have mounted the file that existed when they started.
        self.write("hosts", &nodes.iter().map(line).collect::<String>());
    }

    /// The value of `--seeds`.
    pub(crate) fn seeds(&self) -> String {
        let most = match self.seeds {
            Seeds::All => self.hosts.len(),
            Seeds::First(most) => most,
            Seeds::Name(text) | Seeds::Text(text) => return text.to_owned(),
        };
        let all = self.hosts.iter().take(most).chain(&self.more_seeds);
        all.map(Ipv4Addr::to_string).collect::<Vec<_>>().join(",")
    }

    /// Stops a node with SIGTERM, and asserts that it exits with status 0.
    pub(crate) async fn stop(&mut self, node: usize) -> Ended {
        let process = self.nodes[node].take().expect("the node is running");
        process.signal(nix::sys::signal::Signal::SIGTERM);
        let ended = process.ended().await;
        assert_eq!(ended.code, Some(0), "{}", ended.stderr);
        ended
    }

    /// Kills all these nodes before waiting for any of them.
    pub(crate) fn kill(&mut self, nodes: &[usize]) {
        for &node in nodes {
            self.process(node).signal(nix::sys::signal::Signal::SIGKILL);
        }
        for &node in nodes {
            self.nodes[node] = None;
        }
    }

    /// The process of a running node.
    pub(crate) fn process(&self, node: usize) -> &Process {
        self.nodes[node].as_ref().expect("the node was started")
    }

    /// The indices of the nodes that were started and not taken.
    pub(crate) fn running(&self) -> Vec<usize> {
        let all = 0..self.nodes.len();
        all.filter(|&node| self.nodes[node].is_some()).collect()
    }

    /// Writes a file into the working directory of processes and commands.
    pub(crate) fn write(&self, name: &str, text: &str) {
        std::fs::write(self.folder().join(name), text).expect("the folder is writable");
    }

    /// The folder with the files and outputs of the processes.
    pub(crate) fn folder(&self) -> &Path {
        match &self.folder {
            Folder::Own(folder) => folder.path(),
            Folder::Given(folder) => folder,
        }
    }

    /// The network of a cluster whose processes have separate hosts.
    pub(crate) fn network(&self) -> &Network {
        let network = self.place.network();
        network.expect("the cluster was created with `apart`")
    }

    /// The HTTP address of a frontend.
    pub(crate) fn http(&self, frontend: usize) -> SocketAddr {
        (self.place.frontend(frontend), HTTP).into()
    }

    /// The RESP address of a frontend that was started with [`ENABLE`](super::resp::ENABLE).
    pub(crate) fn resp(&self, frontend: usize) -> SocketAddr {
        (self.place.frontend(frontend), RESP).into()
    }

    /// The HTTP addresses of all frontends.
    pub(crate) fn all_http(&self) -> Vec<SocketAddr> {
        (0..self.frontends.len())
            .map(|index| self.http(index))
            .collect()
    }

    /// Metrics and readiness of a frontend.
    pub(crate) fn frontend_admin(&self, frontend: usize) -> SocketAddr {
        (self.place.frontend(frontend), ADMIN).into()
    }

    /// Metrics and readiness of a node.
    pub(crate) fn node_admin(&self, node: usize) -> SocketAddr {
        (self.hosts[node], ADMIN).into()
    }

    /// The cache and control services of a node.
    pub(crate) fn grpc(&self, node: usize) -> SocketAddr {
        (self.hosts[node], GRPC).into()
    }

    /// The Raft address of a node.
    pub(crate) fn raft(&self, node: usize) -> SocketAddr {
        (self.hosts[node], RAFT).into()
    }

    /// Returns a runner of operator commands against all seeds. The seeds must not be a DNS name.
    pub(crate) fn operator(&self) -> Operator {
        Operator {
            cli: self.cli.clone(),
            seeds: self.seeds(),
            folder: self.folder().to_owned(),
        }
    }

    /// Runs an operator's command on a thread without a runtime, and returns its output if it succeeds.
    pub(crate) fn operate_blocking(&self, args: &[&str]) -> anyhow::Result<String> {
        let output = self.operator().run(args)?;
        let stderr = String::from_utf8_lossy(&output.stderr);
        anyhow::ensure!(
            output.status.success(),
            "gcache {} failed: {stderr}",
            args.join(" ")
        );
        Ok(String::from_utf8(output.stdout)?)
    }

    /// Runs an operator's command against all seeds.
    pub(crate) async fn operate(&self, args: &[&str]) -> Ended {
        self.operate_at(&self.seeds(), args).await
    }

    /// Runs an operator's command against these seeds.
    pub(crate) async fn operate_at(&self, seeds: &str, args: &[&str]) -> Ended {
        let mut command = Command::new(&self.cli);
        command.args(args);
        let mut env = vec![("GCACHE_SEEDS", seeds)];
        env.extend(self.bundle.map(|bundle| ("GCACHE_TLS_BUNDLE", bundle)));
        let start = Start::new("command", self.folder()).env(&env);
        start.spawn(self.with_names(command)).ended().await
    }
}

/// The name of the node with this index.
pub(crate) fn name(node: usize) -> String {
    format!("n{}", node + 1)
}

/// The index of the node with this name; the inverse of [`name`].
pub(crate) fn index_of(name: &str) -> Option<usize> {
    name.strip_prefix('n')?
        .parse::<usize>()
        .ok()?
        .checked_sub(1)
}

fn settings(set: &[String]) -> impl Iterator<Item = &str> {
    set.iter().flat_map(|set| ["--set", set.as_str()])
}

/// Whether an argument decides which clients a frontend serves.
fn chooses_access(argument: &std::ffi::OsStr) -> bool {
    let setting = argument.to_str().and_then(|it| it.split_once('='));
    matches!(setting, Some(("frontend.access" | "frontend.tokens", _)))
}
