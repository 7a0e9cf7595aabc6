//! Configures and starts each compared server, with its best settings and a given number of cores per process. Servers
//! with different numbers of cores can run side by side.

use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt;

use anyhow::{Context, ensure};
use nix::sys::signal::Signal;
use tokio::time::timeout;

use crate::place::Place;
use crate::process::{Process, find};
use crate::testkit::address::GRPC;
use crate::testkit::builder::Builder;
use crate::testkit::process::Bond;
use crate::testkit::processes::{Processes, Seeds, name};
use crate::testkit::wait::PATIENCE;

/// The kinds of address in a block. Within a kind, the number of cores selects the address.
pub(crate) mod kind {
    pub(super) const MEMCACHED: u8 = 3;
    pub(super) const REDIS: u8 = 7;
    pub(super) const MADE_UP: u8 = 8;
}

/// The definition of the only group.
pub(crate) const GROUPS: &str = "[groups.rows]\ntable = 'rows'\nkey_column = 'k'\nvalue_column = 'v'\n\
                                 content_type = 'text/plain'\nttl = '1h'\n";

/// A running server: its address and its processes.
pub(crate) struct Server {
    pub(crate) address: SocketAddr,
    pub(crate) processes: Vec<Process>,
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
    let mut process = Process::start(place, "gcache node", &own.display().to_string(), &args)?;
    process.listens(address).await?;
    Ok(Server {
        address,
        processes: vec![process],
    })
}

/// Starts memcached with `workers` threads and ample memory.
pub(crate) async fn memcached(place: &Place, workers: usize) -> anyhow::Result<Server> {
    let address = place.address(kind::MEMCACHED, workers, 11211);
    let (host, threads) = (address.ip().to_string(), workers.to_string());
    let mut args = vec!["-l", &host, "-p", "11211", "-U", "0", "-m", "4096"];
    args.extend(["-c", "4096", "-t", &threads]);
    if is_root() {
        args.extend(["-u", "root"]);
    }
    let mut process = Process::start(place, "memcached", "memcached", &args)?;
    process.listens(address).await?;
    Ok(Server {
        address,
        processes: vec![process],
    })
}

/// Starts Redis without persistence. One thread executes all commands; additional workers are I/O threads.
pub(crate) async fn redis(place: &Place, workers: usize) -> anyhow::Result<Server> {
    redis_compatible(place, "redis-server", workers).await
}

/// As [`redis`], with another program that takes the same options.
pub(crate) async fn redis_compatible(
    place: &Place,
    program: &'static str,
    workers: usize,
) -> anyhow::Result<Server> {
    let address = place.address(kind::REDIS, workers, 6379);
    let (host, threads) = (address.ip().to_string(), workers.to_string());
    let args = [
        "--bind",
        &host,
        "--port",
        "6379",
        "--save",
        "",
        "--protected-mode",
        "no",
        "--appendonly",
        "no",
        "--dir",
        ".",
        "--io-threads",
        &threads,
        "--io-threads-do-reads",
        "yes",
    ];
    let mut process = Process::disposable(place, program, &find(program)?, &args);
    process.listens(address).await?;
    Ok(Server {
        address,
        processes: vec![process],
    })
}
