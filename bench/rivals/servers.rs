//! How each rival is configured and started: with the settings that serve it best, and as many cores for each of its
//! processes as it is told. Servers with different numbers of cores can run side by side.

use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, ensure};
use tokio::time::{sleep, timeout};

use crate::fill;
use crate::place::Place;
use crate::process::{Process, find};
use crate::rounds::Setting;
use crate::testkit::address::{ADMIN, GRPC, HTTP};
use crate::testkit::http::get_text;
use crate::workload::{Data, path};

/// The kinds of address in a block. Those of one kind differ by their number of cores.
pub(crate) mod kind {
    pub(crate) const NODE: u8 = 1;
    pub(crate) const FRONTEND: u8 = 2;
    pub(super) const MEMCACHED: u8 = 3;
    pub(super) const NGINX: u8 = 4;
    pub(super) const GROUPCACHE: u8 = 5;
    pub(super) const CEILING: u8 = 6;
    pub(super) const REDIS: u8 = 7;
    pub(super) const MADE_UP: u8 = 8;
    /// 9 is for clients.
    pub(super) const CLUSTER: u8 = 10;
    pub(super) const ITS_FRONTENDS: u8 = 11;
    pub(crate) const TWEMPROXY: u8 = 12;
}

/// The one group.
pub(crate) const GROUPS: &str = "[groups.rows]\ntable = 'rows'\nkey_column = 'k'\nvalue_column = 'v'\n\
                                 content_type = 'text/plain'\nttl = '1h'\n";

/// A rival that runs: where it is asked, and its processes.
pub(crate) struct Server {
    pub(crate) address: SocketAddr,
    pub(crate) processes: Vec<Process>,
}

/// The same among others that it is compared with.
pub(crate) struct Contestant {
    pub(crate) setting: Setting,
    pub(crate) server: Server,
}

impl Contestant {
    pub(crate) fn new(name: &'static str, workers: usize, server: Server) -> Self {
        let setting = Setting { name, workers };
        Self { setting, server }
    }
}

/// How many cores there are.
pub(crate) fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

/// Whether files and processes belong to root: then some servers want to be told that this is meant.
fn is_root() -> bool {
    std::fs::metadata("/proc/self").is_ok_and(|own| own.uid() == 0)
}

/// One frontend and one node, with the defaults but for `set`, their cores, and more room than is needed.
pub(crate) async fn gcache(
    place: &Place,
    rows: &Path,
    workers: usize,
    set: &[&str],
) -> anyhow::Result<Server> {
    gcache_at(place, rows, workers, workers, set).await
}

/// As [`gcache`], at the addresses with this `number`, so that several with equally many workers can run.
pub(crate) async fn gcache_at(
    place: &Place,
    rows: &Path,
    number: usize,
    workers: usize,
    set: &[&str],
) -> anyhow::Result<Server> {
    let groups = place.write("groups.toml", GROUPS)?;
    let host = place.host(kind::NODE, number).to_string();
    let cores = format!("process.workers={workers}");
    let mut common = vec!["--seeds", &host, "--set", &cores];
    common.extend(set.iter().flat_map(|set| ["--set", set]));
    let origin = format!("memory:{}", rows.display());
    // A new cluster each time, so that nothing waits for leases of an earlier one.
    let data = tempfile::tempdir_in(place.folder())?.keep();
    let data = data.display().to_string();
    let own = [
        "node",
        "--id",
        "node-1",
        "--host",
        &host,
        "--origin",
        &origin,
        "--data-dir",
        &data,
        "--memory",
        "4GiB",
    ];
    let mut node = Process::gcache(place, "gcache node", &[&own[..], &common].concat());
    node.listens(node_address(place, number)).await?;
    apply(place, &host, &groups)?;
    let host = place.host(kind::FRONTEND, number).to_string();
    let own = ["frontend", "--host", &host];
    let mut frontend = Process::gcache(place, "gcache frontend", &[&own[..], &common].concat());
    let address = place.address(kind::FRONTEND, number, HTTP);
    frontend.listens(address).await?;
    Ok(Server {
        address,
        processes: vec![frontend, node],
    })
}

/// Three nodes, each with one core, and frontends.
pub(crate) struct Cluster<'a> {
    place: &'a Place,
    seeds: String,
    _nodes: Vec<Process>,
}

impl<'a> Cluster<'a> {
    /// Starts the nodes with this setting.
    pub(crate) async fn start(place: &'a Place, rows: &Path, set: &str) -> anyhow::Result<Self> {
        let hosts = [1, 2, 3].map(|number| place.host(kind::CLUSTER, number).to_string());
        // It founds the cluster, and the others join it.
        let seeds = hosts[0].clone();
        let origin = format!("memory:{}", rows.display());
        let mut nodes = Vec::new();
        for (host, number) in hosts.iter().zip(1..) {
            let data = tempfile::tempdir_in(place.folder())?.keep();
            let (id, data) = (format!("hot-{number}"), data.display().to_string());
            let own = ["node", "--id", &id, "--host", host, "--seeds", &seeds];
            let more = [
                "--origin",
                &origin,
                "--data-dir",
                &data,
                "--set",
                ONE_CORE,
                "--set",
                set,
            ];
            let args = [&own[..], &more].concat();
            let mut node = Process::gcache(place, "gcache node", &args);
            node.listens(place.address(kind::CLUSTER, number, GRPC))
                .await?;
            nodes.push(node);
        }
        apply(place, &hosts[0], &place.write("groups.toml", GROUPS)?)?;
        Ok(Self {
            place,
            seeds,
            _nodes: nodes,
        })
    }

    /// Two frontends with these settings, the pair with this number.
    pub(crate) async fn frontends(&self, set: &[&str], pair: usize) -> anyhow::Result<Vec<Server>> {
        let mut frontends = Vec::new();
        for number in [2 * pair + 1, 2 * pair + 2] {
            let host = self.place.host(kind::ITS_FRONTENDS, number).to_string();
            let mut args = vec!["frontend", "--host", &host, "--seeds", &self.seeds];
            let set = [ONE_CORE].into_iter().chain(set.iter().copied());
            args.extend(set.flat_map(|set| ["--set", set]));
            let mut process = Process::gcache(self.place, "gcache frontend", &args);
            let address = self.place.address(kind::ITS_FRONTENDS, number, HTTP);
            process.listens(address).await?;
            frontends.push(Server {
                address,
                processes: vec![process],
            });
        }
        Ok(frontends)
    }
}

const ONE_CORE: &str = "process.workers=1";

/// Makes the groups of a cluster with a node at `host` what `file` says, once it has a leader.
pub(crate) fn apply(place: &Place, host: &str, file: &Path) -> anyhow::Result<()> {
    let output = Command::new(place.gcache())
        .args(["group", "apply", "--seeds", host])
        .arg(file)
        .output()
        .context("gcache runs")?;
    let said = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "gcache group apply: {said}");
    Ok(())
}

/// The id of the cluster that the node at `host` belongs to.
pub(crate) fn cluster(place: &Place, host: &str) -> anyhow::Result<String> {
    let output = Command::new(place.gcache())
        .args(["cluster", "status", "--json", "--seeds", host])
        .output()
        .context("gcache runs")?;
    let status: serde_json::Value = serde_json::from_slice(&output.stdout)?;
    let cluster = status["cluster_id"].as_str().context("a cluster's id")?;
    Ok(cluster.to_owned())
}

/// Waits until the frontend of [`gcache`] has reached the node, a moment after it listens.
pub(crate) async fn is_ready(server: &Server) -> anyhow::Result<()> {
    let asking = async {
        while get_text(server.address, "/readyz").await.is_err() {
            sleep(Duration::from_millis(10)).await;
        }
    };
    let ready = timeout(Duration::from_secs(10), asking).await;
    ready.context("the frontend reaches the node")
}

/// Where the node of [`gcache`] tells its metrics.
pub(crate) fn node_admin(place: &Place, workers: usize) -> SocketAddr {
    place.address(kind::NODE, workers, ADMIN)
}

/// Where the node of [`gcache`] speaks gRPC.
pub(crate) fn node_address(place: &Place, workers: usize) -> SocketAddr {
    place.address(kind::NODE, workers, GRPC)
}

/// A node whose rows cost no memory: this executable, with the library's node in it.
pub(crate) async fn made_up_node(place: &Place) -> anyhow::Result<Server> {
    let address = place.address(kind::MADE_UP, 1, GRPC);
    let listen = address.to_string();
    own(place, "gcache node", &["--serve-node", &listen], address).await
}

/// memcached with so many threads, and more room than is needed.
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

/// What nginx reads of memcached at once: a whole answer, unless that is longer than this.
const BUFFER_KIB_MAX: usize = 64;

/// nginx with so many workers, and memcached with as many threads behind it, filled.
pub(crate) async fn nginx(place: &Place, data: Data, workers: usize) -> anyhow::Result<Server> {
    let behind = memcached(place, workers).await?;
    let rows = data.rows().map(|(key, value)| (path(&key), value));
    fill::memcached(behind.address, rows)?;
    let address = place.address(kind::NGINX, workers, 8080);
    let dir = tempfile::tempdir_in(place.folder())?.keep();
    let dir = dir.display().to_string();
    // Its head has less than a KiB, and nginx' default is 4.
    let buffer_kib = (data.value_bytes / 1024 + 4).min(BUFFER_KIB_MAX);
    let user = if is_root() { "user root;" } else { "" };
    let config = include_str!("nginx.conf")
        .replace("@USER@", user)
        .replace("@WORKERS@", &workers.to_string())
        .replace("@BUFFER@", &format!("{buffer_kib}k"))
        .replace("@DIR@", &dir)
        .replace("@MEMCACHED@", &behind.address.to_string())
        .replace("@LISTEN@", &address.to_string());
    let name = format!("nginx-{workers}.conf");
    let config = place.write(&name, &config)?.display().to_string();
    let errors = format!("{dir}/nginx.error.log");
    let args = ["-p", &dir, "-c", &config, "-e", &errors];
    let mut process = Process::start(place, "nginx", "nginx", &args)?;
    process.listens(address).await?;
    let mut processes = vec![process];
    processes.extend(behind.processes);
    Ok(Server { address, processes })
}

/// Two peers of groupcache, each with so many cores. All requests go to the first, which asks the second for the keys
/// that are not its own; its hot cache keeps a tenth of those answers for good, so that it soon has nearly all popular
/// keys itself.
pub(crate) async fn groupcache(
    place: &Place,
    rows: &Path,
    workers: usize,
    latency: &str,
) -> anyhow::Result<Server> {
    let executable = build_groupcache(place)?.display().to_string();
    let addresses = groupcache_peers(place, workers);
    let names = addresses.map(|address| address.to_string());
    let (peers, rows) = (names.join(","), rows.display().to_string());
    let cores = workers.to_string();
    let mut processes = Vec::new();
    for ((self_name, address), name) in names.iter().zip(addresses).zip(["peer 1", "peer 2"]) {
        let own = ["-self", self_name, "-cores", &cores];
        let args = ["-peers", &peers, "-rows", &rows, "-latency", latency];
        let args = [&own[..], &args[..]].concat();
        let mut process = Process::start(place, name, &executable, &args)?;
        process.listens(address).await?;
        processes.push(process);
    }
    Ok(Server {
        address: addresses[0],
        processes,
    })
}

/// Where the peers of [`groupcache`] tell how many loads they made.
pub(crate) fn groupcache_peers(place: &Place, workers: usize) -> [SocketAddr; 2] {
    [2 * workers - 1, 2 * workers].map(|index| place.address(kind::GROUPCACHE, index, 8080))
}

fn build_groupcache(place: &Place) -> anyhow::Result<PathBuf> {
    let executable = place.folder().join("groupcache");
    if executable.exists() {
        return Ok(executable);
    }
    let source = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/bench/rivals/groupcache/main.go"
    );
    let built = Command::new(find("go")?)
        .args(["build", "-o"])
        .arg(&executable)
        .arg(source)
        .env("GO111MODULE", "off")
        .env("GOPATH", "/usr/share/gocode")
        .env("GOCACHE", concat!(env!("CARGO_TARGET_TMPDIR"), "/go-cache"))
        .output()
        .context("go runs")?;
    let said = String::from_utf8_lossy(&built.stderr);
    ensure!(
        built.status.success(),
        "groupcache does not build: is golang-github-golang-groupcache-dev installed?\n{said}"
    );
    Ok(executable)
}

/// The ceiling: this executable as an HTTP server that answers a constant, as long as a value.
pub(crate) async fn ceiling(place: &Place, data: Data, workers: usize) -> anyhow::Result<Server> {
    let address = place.address(kind::CEILING, workers, 8080);
    let words = [
        address.to_string(),
        workers.to_string(),
        data.value_bytes.to_string(),
    ];
    let [listen, workers, bytes] = words.each_ref().map(String::as_str);
    let args = [
        "--serve-ceiling",
        listen,
        "--workers",
        workers,
        "--value-bytes",
        bytes,
    ];
    own(place, "axum", &args, address).await
}

/// This executable in another role.
async fn own(
    place: &Place,
    name: &'static str,
    args: &[&str],
    address: SocketAddr,
) -> anyhow::Result<Server> {
    let own = std::env::current_exe().context("this executable has a path")?;
    let mut process = Process::start(place, name, &own.display().to_string(), args)?;
    process.listens(address).await?;
    Ok(Server {
        address,
        processes: vec![process],
    })
}

/// Redis that saves nothing. One thread executes all commands; with more workers others read and write for it.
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
