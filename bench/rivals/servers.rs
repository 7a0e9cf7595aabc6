//! Finds, configures and starts the compared servers. Each is killed when its handle is dropped, or when this process
//! exits for any reason.

use std::net::{SocketAddr, TcpStream};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};
use nix::sys::signal::Signal;
use tokio::time::timeout;

use crate::place::Place;
use crate::testkit::address::GRPC;
use crate::testkit::builder::Builder;
use crate::testkit::process::{Bond, Process, Start};
use crate::testkit::processes::{Processes, Seeds, name};
use crate::testkit::wait::{PATIENCE, until};

/// The kinds of address in a block.
pub(crate) mod kind {
    pub(super) const MEMCACHED: u8 = 3;
    pub(super) const REDIS: u8 = 7;
    pub(super) const MADE_UP: u8 = 8;
}

/// The definition of the only group.
pub(crate) const GROUPS: &str = "[groups.rows]\ntable = 'rows'\nkey_column = 'k'\nvalue_column = 'v'\n\
                                 content_type = 'text/plain'\nttl = '1h'\n";

/// A running server: its address and its process.
pub(crate) struct Server {
    pub(crate) address: SocketAddr,
    pub(crate) process: Process,
}

impl Server {
    /// Starts `program`, and waits until `address` accepts connections.
    async fn start(
        place: &Place,
        program: &Path,
        args: &[&str],
        address: SocketAddr,
    ) -> anyhow::Result<Self> {
        let start = Start::new("server", place.folder()).bond(Bond::Thread(Signal::SIGKILL));
        let mut process = start.program(program, args);
        let listening = until("the server listens", async || {
            process
                .status()
                .map_or_else(|| TcpStream::connect(address).map(drop), |_| Ok(()))
        });
        // Expires before testkit's wait panics, so that the other cases still run.
        let is_listening = timeout(PATIENCE.mul_f64(0.9), listening).await.is_ok();
        ensure!(
            is_listening && process.status().is_none(),
            "{} does not listen on {address}:\n{}{}",
            program.display(),
            process.stdout(),
            process.stderr()
        );
        Ok(Self { address, process })
    }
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

/// The number of available cores.
pub(crate) fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

/// Whether this process runs as root, which some servers require an option to allow.
fn is_root() -> bool {
    std::fs::metadata("/proc/self").is_ok_and(|own| own.uid() == 0)
}

/// A cluster of the measured executable. It is killed at the end, because a graceful shutdown takes seconds.
pub(crate) fn gcache(place: &Place, nodes: usize, origin: &str) -> Builder {
    let builder = Builder::new(nodes)
        .executable(place.gcache())
        .origin(origin)
        .seeds(Seeds::First(1))
        .bond(Bond::Thread(Signal::SIGKILL));
    (0..nodes).fold(builder, |builder, node| builder.data_dir(node, name(node)))
}

/// Starts a cluster and applies `groups`. Returns once the ring is balanced and every frontend is ready.
pub(crate) async fn serve(builder: Builder, groups: &str) -> anyhow::Result<Processes> {
    let cluster = builder.spawn();
    cluster.write("groups.toml", groups);
    let starting = async {
        cluster.until_balanced().await;
        let applied = cluster.operate(&["group", "apply", "groups.toml"]).await;
        ensure!(
            applied.code == Some(0),
            "group apply failed: {}",
            applied.stderr
        );
        cluster.frontends_ready().await;
        anyhow::Ok(())
    };
    // Expires before testkit's waits panic, so that the other cases still run.
    let started = timeout(PATIENCE.mul_f64(0.9), Box::pin(starting)).await;
    started.with_context(|| {
        let processes = cluster.nodes.iter().flatten().chain(&cluster.frontends);
        let logs: String = processes.map(|process| process.stderr()).collect();
        format!("the cluster did not become balanced and ready:\n{logs}")
    })??;
    Ok(cluster)
}

/// Starts this executable as a node with a synthetic origin, whose rows use no memory.
pub(crate) async fn made_up_node(place: &Place) -> anyhow::Result<Server> {
    let address = place.address(kind::MADE_UP, 1, GRPC);
    let own = std::env::current_exe().context("this executable has a path")?;
    let args = ["--serve-node", &address.to_string()];
    Server::start(place, &own, &args, address).await
}

/// Starts memcached with a thread per core and ample memory.
pub(crate) async fn memcached(place: &Place) -> anyhow::Result<Server> {
    let address = place.address(kind::MEMCACHED, 1, 11211);
    let (host, threads) = (address.ip().to_string(), cores().to_string());
    let mut args = vec!["-l", &host, "-p", "11211", "-U", "0", "-m", "4096"];
    args.extend(["-c", "4096", "-t", &threads]);
    if is_root() {
        args.extend(["-u", "root"]);
    }
    Server::start(place, &find("memcached")?, &args, address).await
}

/// Starts `program`, Redis or Valkey, with one thread and without persistence.
pub(crate) async fn redis(place: &Place, program: &str) -> anyhow::Result<Server> {
    let address = place.address(kind::REDIS, 1, 6379);
    let host = address.ip().to_string();
    let mut args = vec!["--bind", &host, "--port", "6379", "--protected-mode", "no"];
    args.extend(["--save", "", "--appendonly", "no", "--dir", "."]);
    Server::start(place, &find(program)?, &args, address).await
}
