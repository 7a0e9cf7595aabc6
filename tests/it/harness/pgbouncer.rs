//! `PgBouncer` in transaction pooling mode, in front of a test's PostgreSQL server.

use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;
use std::process::{Child, Command, Stdio};

use crate::testkit::postgres::Postgres;
use crate::testkit::wait::until;

/// Its port, on one of the test's own addresses.
const PORT: u16 = 6432;

/// The pool is small, so that many clients share each session.
const SESSIONS: u32 = 2;

/// A running pooler. It stops when dropped.
#[derive(Debug)]
pub(crate) struct PgBouncer {
    child: Child,
    address: SocketAddr,
}

impl PgBouncer {
    /// Starts it at `host`, with its files in `dir`. Returns once it accepts connections.
    pub(crate) async fn start(postgres: &Postgres, dir: &Path, host: Ipv4Addr) -> Self {
        Self::with_sessions(postgres, dir, host, SESSIONS).await
    }

    /// Like [`start`](Self::start), with a pool of this many server sessions.
    pub(crate) async fn with_sessions(
        postgres: &Postgres,
        dir: &Path,
        host: Ipv4Addr,
        sessions: u32,
    ) -> Self {
        let file = dir.join("pgbouncer.ini");
        let text = format!(
            "[databases]\npostgres = host=127.0.0.1 port={} user=postgres password=gcache\n\
             [pgbouncer]\nlisten_addr = {host}\nlisten_port = {PORT}\nunix_socket_dir =\n\
             auth_type = any\npool_mode = transaction\ndefault_pool_size = {sessions}\n\
             max_client_conn = 1000\n",
            postgres.port()
        );
        std::fs::write(&file, text).expect("the test's folder is writable");
        std::fs::set_permissions(&file, PermissionsExt::from_mode(0o644))
            .expect("the test owns the file");
        let mut command = Command::new("pgbouncer");
        let own = std::fs::metadata("/proc/self").expect("this is Linux");
        if own.uid() == 0 {
            // It refuses to run as root, so it switches to this user.
            command.args(["-u", "nobody"]);
        }
        let child = command
            .arg(&file)
            .env("PATH", "/usr/sbin:/usr/bin:/bin:/usr/local/bin")
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(std::fs::File::create(dir.join("pgbouncer.log")).expect("it is writable"))
            .spawn()
            .expect("./justw build installs pgbouncer");
        let address = (host, PORT).into();
        let pooler = Self { child, address };
        until("the pooler accepts connections", async || {
            tokio::net::TcpStream::connect(address).await.map(drop)
        })
        .await;
        pooler
    }

    /// The address on which it accepts clients.
    pub(crate) fn address(&self) -> SocketAddr {
        self.address
    }

    /// The URL of the database `postgres` through the pooler.
    pub(crate) fn url(&self) -> String {
        format!("postgres://postgres:gcache@{}/postgres", self.address)
    }
}

impl Drop for PgBouncer {
    fn drop(&mut self) {
        let _gone = self.child.kill();
        let _reaped = self.child.wait();
    }
}
