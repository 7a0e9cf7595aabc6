//! A PostgreSQL server for one test or benchmark. `tests/postgres` runs it, and it stops when its owner exits.
//!
//! All queries use `psql`, so that assertions do not depend on the driver that gcache uses.

use std::fs::{File, Permissions};
use std::io::{BufRead, BufReader};
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::proc;
use super::wait::PATIENCE;

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/postgres");
const PASSWORD: &str = "gcache";

/// Applied before a test's own settings. gcache must work with PostgreSQL's default `wal_level` unless a group has `follow`.
const DEFAULT_SETTINGS: [&str; 4] = ["-c", "wal_level=replica", "-c", "synchronous_commit=off"];

/// The variable that selects the server's major version. The script inherits it.
const VERSION: &str = "GCACHE_TEST_POSTGRES";

/// Where the script caches the results of `initdb`.
const TEMPLATES: &str = concat!(env!("CARGO_TARGET_TMPDIR"), "/postgres-templates");

/// A template takes 40 MB, and few tests start more primaries than this.
const MAX_TEMPLATES: usize = 2;

/// A template that this process has not used, if any is left. Copies of a template share its system identifier, by which
/// gcache tells databases apart.
fn unused_template() -> Option<String> {
    static USED: AtomicUsize = AtomicUsize::new(0);
    let index = USED.fetch_add(1, Ordering::Relaxed);
    (index < MAX_TEMPLATES).then(|| format!("{TEMPLATES}/{index}"))
}

/// The PEM files of a certificate and its key. With these, the server accepts only TLS connections.
#[derive(Clone, Debug)]
pub(crate) struct Tls {
    pub(crate) cert: PathBuf,
    pub(crate) key: PathBuf,
}

/// A server. After [`Postgres::crash`] or [`Postgres::stop`], [`Postgres::resume`] restarts it with the same port and
/// data. It is removed when dropped, or when the test is killed.
///
/// The calls block the thread: a start for about a second, a resume or a stop for far less.
#[derive(Debug)]
pub(crate) struct Postgres {
    /// The script, and the pipe that stops it when closed. `None` while the server is down.
    running: Option<(Child, ChildStdin)>,
    dir: PathBuf,
    log: PathBuf,
    psql: PathBuf,
    settings: Vec<String>,
    /// The primary that this server replicates.
    follows: Option<String>,
    tls: Option<Tls>,
    url: String,
    frozen: bool,
}

impl Postgres {
    /// Starts a server with its files in `dir` and postgresql.conf settings such as `max_connections=20`. Returns once
    /// it accepts connections.
    ///
    /// Makes `dir` traversable by other users, because PostgreSQL does not run as root even if the test does.
    pub(crate) fn start(dir: &Path, settings: &[&str], tls: Option<Tls>) -> Self {
        Self::begin(dir, settings, tls, None)
    }

    /// Starts a replica of this server.
    pub(crate) fn replica(&self, dir: &Path, settings: &[&str]) -> Self {
        Self::begin(dir, settings, None, Some(self.url.clone()))
    }

    /// A copy of this server on the same timeline, as from a disk snapshot.
    pub(crate) fn snapshot(&self, dir: &Path, settings: &[&str]) -> Self {
        let mut copy = self.replica(dir, settings);
        copy.stop();
        std::fs::remove_file(copy.dir.join("data/standby.signal")).expect("it was a standby");
        copy.resume();
        copy
    }

    fn begin(dir: &Path, settings: &[&str], tls: Option<Tls>, follows: Option<String>) -> Self {
        std::fs::set_permissions(dir, Permissions::from_mode(0o711))
            .expect("the test owns the folder");
        let mut server = Self {
            running: None,
            dir: dir.join("postgres"),
            log: dir.join("postgres.stderr"),
            settings: settings.iter().map(|&setting| setting.to_owned()).collect(),
            psql: "psql".into(),
            follows,
            tls,
            url: String::new(),
            frozen: false,
        };
        server.url = server.spawn("0");
        let running = std::fs::read_to_string(server.dir.join("data/PG_VERSION"));
        let running = running.expect("PostgreSQL records its major version");
        // On Debian, the psql in PATH is a Perl wrapper that costs more than most queries.
        let psql = PathBuf::from(format!("/usr/lib/postgresql/{}/bin/psql", running.trim()));
        if psql.exists() {
            server.psql = psql;
        }
        if let Some(selected) = std::env::var(VERSION).ok().filter(|it| !it.is_empty()) {
            let major = selected.split('.').next();
            assert_eq!(Some(running.trim()), major, "{VERSION} had no effect");
        }
        server
    }

    /// The URL of the database `postgres`, as superuser.
    pub(crate) fn url(&self) -> &str {
        &self.url
    }

    /// The URL of another database or as another user.
    pub(crate) fn url_of(&self, user: &str, password: &str, database: &str) -> String {
        format!(
            "postgres://{user}:{password}@127.0.0.1:{}/{database}",
            self.port()
        )
    }

    /// The port on 127.0.0.1; it stays the same for the life of this value.
    pub(crate) fn port(&self) -> &str {
        let (_, place) = self.url.rsplit_once(':').expect("the URL names the port");
        place
            .split('/')
            .next()
            .expect("a split yields at least one part")
    }

    /// The result of the query `text`, with `|` between columns. Panics if the query fails.
    pub(crate) fn sql(&self, text: &str) -> String {
        let output = Command::new(&self.psql)
            .args(["-XAtq", "-v", "ON_ERROR_STOP=1", "-c", text, &self.url])
            .env("PGCONNECT_TIMEOUT", PATIENCE.as_secs().to_string())
            .stdin(Stdio::null())
            .output()
            .expect("psql is installed with PostgreSQL");
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "psql: {text}: {said}");
        String::from_utf8_lossy(&output.stdout)
            .trim_end()
            .to_owned()
    }

    /// The server's log since it was created.
    pub(crate) fn log(&self) -> String {
        std::fs::read_to_string(self.dir.join("log")).expect("the server writes a log")
    }

    /// The number of executed statements whose text is `LIKE` this, for all users and databases. Constants in the text
    /// are `$1`, `$2` and so on.
    pub(crate) fn statements(&self, like: &str) -> u64 {
        let like = like.replace('\'', "''");
        // Exclude this query, which may match the pattern itself.
        let count = self.sql(&format!(
            "select coalesce(sum(calls), 0) from pg_stat_statements \
             where query like '{like}' and query not like '%pg_stat_statements%'"
        ));
        count.parse().expect("a sum of counts is a number")
    }

    /// Shuts the server down cleanly, as an operator's restart does. Connections are closed with a message.
    pub(crate) fn stop(&mut self) {
        self.end(Signal::SIGINT);
    }

    /// Refuses new connections, and returns once all sessions have ended.
    pub(crate) fn stop_smart(&mut self) {
        self.end(Signal::SIGTERM);
    }

    /// Stops the server immediately, as a crash does. Nothing is written, and the next start runs recovery.
    ///
    /// Earlier commits survive, although this server flushes its WAL asynchronously.
    pub(crate) fn crash(&mut self) {
        self.sql("checkpoint");
        self.end(Signal::SIGQUIT);
    }

    /// Freezes the server. Connections stay open and the kernel accepts new ones, but nothing responds.
    pub(crate) fn pause(&mut self) {
        self.frozen = true;
        // Stop the postmaster first, so that it cannot start a process that would be missed.
        let server = self.server();
        send(server, Signal::SIGSTOP);
        for child in children(server) {
            send(child, Signal::SIGSTOP);
        }
    }

    /// Undoes [`Postgres::pause`], [`Postgres::stop`] or [`Postgres::crash`].
    pub(crate) fn resume(&mut self) {
        if self.frozen {
            self.frozen = false;
            let server = self.server();
            for child in children(server) {
                send(child, Signal::SIGCONT);
            }
            send(server, Signal::SIGCONT);
        } else {
            let port = self.port().to_owned();
            let url = self.spawn(&port);
            assert_eq!(url, self.url, "the server uses the requested port");
        }
    }

    /// Starts the script, and returns the URL that it prints.
    fn spawn(&mut self, port: &str) -> String {
        assert!(self.running.is_none(), "the server is already running");
        let mut command = Command::new(SCRIPT);
        command.args(["--until-eof", "--port", port, "--password", PASSWORD]);
        command.arg("--dir").arg(&self.dir);
        if let Some(url) = &self.follows {
            command.arg("--follow").arg(url);
        } else if !self.dir.exists()
            && let Some(template) = unused_template()
        {
            command.arg("--template").arg(template);
        }
        if let Some(Tls { cert, key }) = &self.tls {
            command.arg("--tls-cert").arg(cert);
            command.arg("--tls-key").arg(key);
        }
        command.arg("--").args(DEFAULT_SETTINGS);
        command.args(self.settings.iter().flat_map(|setting| ["-c", setting]));
        let mut script = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(File::create(&self.log).expect("the test's folder is writable"))
            .spawn()
            .unwrap_or_else(|error| panic!("cannot start {SCRIPT}: {error}"));
        let stdin = script.stdin.take().expect("the stream is piped");
        let stdout = script.stdout.take().expect("the stream is piped");
        self.running = Some((script, stdin));
        let url = in_time("PostgreSQL starts", move || {
            let mut url = String::new();
            // If the script exits without printing, the empty URL shows the failure.
            let _bytes = BufReader::new(stdout).read_line(&mut url);
            url.trim_end().to_owned()
        });
        assert!(
            !url.is_empty(),
            "PostgreSQL does not start: {}",
            self.said()
        );
        url
    }

    fn said(&self) -> String {
        std::fs::read_to_string(&self.log).unwrap_or_default()
    }

    /// Sends the signal to the postmaster, and returns once the script has seen it exit.
    fn end(&mut self, signal: Signal) {
        assert!(
            !self.frozen,
            "a frozen server handles no signals: resume it first"
        );
        send(self.server(), signal);
        // Keep the pipe open: the script keeps the data only if the server exits first.
        let (mut script, stdin) = self.running.take().expect("the server is running");
        in_time("PostgreSQL exits", move || script.wait()).expect("it was started by this process");
        drop(stdin);
    }

    /// The postmaster, which is the parent of the server's other processes.
    pub(crate) fn server(&self) -> Pid {
        let file = std::fs::read_to_string(self.dir.join("data/postmaster.pid"));
        let file = file.unwrap_or_else(|error| panic!("the server is not running: {error}"));
        let pid = file.lines().next().and_then(|line| line.parse().ok());
        Pid::from_raw(pid.expect("PostgreSQL writes its pid first"))
    }
}

fn send(pid: Pid, signal: Signal) {
    match kill(pid, signal) {
        // A backend may have exited since it was listed.
        Ok(()) | Err(nix::errno::Errno::ESRCH) => {}
        Err(error) => panic!("{signal} to {pid}: {error}"),
    }
}

fn children(of: Pid) -> Vec<Pid> {
    let pid = |id: i32| Pid::from_raw(id);
    let ids = proc::children(of.as_raw().unsigned_abs());
    let ids = ids
        .into_iter()
        .map(|id| i32::try_from(id).expect("a pid fits"));
    ids.map(pid).collect()
}

/// Returns the result of `work`, or panics with `claim` after [`PATIENCE`]. The thread then leaks until the test ends.
fn in_time<T: Send + 'static>(claim: &str, work: impl FnOnce() -> T + Send + 'static) -> T {
    let (tx, rx) = mpsc::channel();
    std::thread::spawn(move || tx.send(work()));
    rx.recv_timeout(PATIENCE)
        .unwrap_or_else(|_| panic!("not within {PATIENCE:?}: {claim}"))
}

impl From<&Postgres> for SocketAddr {
    fn from(server: &Postgres) -> Self {
        let port: u16 = server.port().parse().expect("a port is a number");
        (Ipv4Addr::LOCALHOST, port).into()
    }
}

impl Drop for Postgres {
    fn drop(&mut self) {
        // The script resumes a frozen server.
        if let Some((mut script, stdin)) = self.running.take() {
            if std::thread::panicking() {
                show(&self.said(), &self.dir.join("log"));
            }
            drop(stdin);
            let _reaped = script.wait();
        }
    }
}

fn show(said: &str, log: &Path) {
    let log = std::fs::read_to_string(log).unwrap_or_default();
    eprintln!("--- PostgreSQL ---\n{said}{log}");
}
