//! The PostgreSQL servers and poolers of a run, and the sessions that write to them.
//!
//! The primary has a synchronous standby, so a promotion loses no committed write. A second replica follows that
//! standby, and so stays readable after the promotion.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use tempfile::TempDir;
use tokio::time::{Instant, sleep};
use tokio_postgres::{Client, NoTls};

use super::plan::Plan;
use crate::harness::pgbouncer::PgBouncer;
use crate::testkit::address::Block;
use crate::testkit::postgres::Postgres;
use crate::testkit::wait::PATIENCE;

const SETTINGS: [&str; 6] = [
    "shared_buffers=16MB",
    "max_wal_size=128MB",
    "wal_keep_size=64MB",
    // A base backup of a standby requires it.
    "full_page_writes=on",
    // Slow queries on a replica must not conflict with its WAL replay.
    "hot_standby_feedback=on",
    "wal_receiver_status_interval=1s",
];

/// Longer than a group reset and the load that follows it.
const REPLICA_LAG: &str = "recovery_min_apply_delay=2500ms";

/// The size of a pooler's pool: enough that slow queries do not starve the other groups.
const POOLED_SESSIONS: u32 = 20;

const RETRY_INTERVAL: Duration = Duration::from_millis(100);

struct Server {
    pooler: Option<PgBouncer>,
    postgres: Postgres,
    folder: TempDir,
}

impl Server {
    fn start(upstream: Option<&Self>, setting: &str) -> Self {
        let folder = tempfile::tempdir().expect("a temporary folder can be created");
        let settings = [&SETTINGS[..], &[setting]].concat();
        let postgres = match upstream {
            Some(upstream) => upstream.postgres.replica(folder.path(), &settings),
            None => Postgres::start(folder.path(), &settings, None),
        };
        Self {
            pooler: None,
            postgres,
            folder,
        }
    }

    fn address(&self) -> SocketAddr {
        let port: u16 = self.postgres.port().parse().expect("a port is a number");
        (Ipv4Addr::LOCALHOST, port).into()
    }

    /// The address of its pooler, or its own if it has none.
    fn pooled_address(&self) -> SocketAddr {
        self.pooler
            .as_ref()
            .map_or(self.address(), PgBouncer::address)
    }
}

pub(super) struct Database {
    replica: Option<Server>,
    standby: Server,
    primary: Server,
    _pooler_addresses: Block,
}

impl Database {
    pub(super) async fn start(plan: &Plan) -> Self {
        let mut primary = Server::start(None, "synchronous_standby_names=*");
        let schema: String = plan.groups.iter().map(|group| group.schema()).collect();
        primary.postgres.sql(&schema);
        let mut standby = Server::start(Some(&primary), REPLICA_LAG);
        let has_replicas = plan.features.lagging_replicas;
        let replica = has_replicas.then(|| Server::start(Some(&standby), REPLICA_LAG));
        let block = Block::claim();
        if plan.features.pooler {
            for (index, server) in [&mut primary, &mut standby].into_iter().enumerate() {
                let (folder, host) = (server.folder.path(), block.node(index));
                let pooler =
                    PgBouncer::with_sessions(&server.postgres, folder, host, POOLED_SESSIONS).await;
                server.pooler = Some(pooler);
            }
        }
        Self {
            replica,
            standby,
            primary,
            _pooler_addresses: block,
        }
    }

    /// A node's `origin.url`.
    pub(super) fn origin_url(&self, is_pooled: bool) -> String {
        let address = if is_pooled {
            Server::pooled_address
        } else {
            Server::address
        };
        url([&self.primary, &self.standby].map(address))
    }

    /// The nodes' `origin.replicas`, if the plan has read replicas.
    pub(super) fn replica_urls(&self) -> Option<String> {
        let replica = self.replica.as_ref()?;
        Some([self.standby.postgres.url(), replica.postgres.url()].join(" "))
    }

    /// Each server's name, and the addresses at which nodes reach it.
    pub(super) fn addresses(&self) -> Vec<(&'static str, [SocketAddr; 2])> {
        let servers = [("primary", &self.primary), ("standby", &self.standby)].into_iter();
        let servers = servers.chain(self.replica.as_ref().map(|replica| ("replica", replica)));
        servers
            .map(|(name, server)| (name, [server.address(), server.pooled_address()]))
            .collect()
    }

    pub(super) fn writer(&self) -> Writer {
        let servers = url([&self.primary, &self.standby].map(Server::address));
        Writer {
            url: servers + "?target_session_attrs=read-write&options=-c%20synchronous_commit%3Don",
            session: None,
        }
    }

    /// Crashes the primary together with its pooler, and promotes the standby. Blocks the thread.
    pub(super) fn promote(&mut self) {
        self.primary.postgres.crash();
        self.primary.pooler = None;
        assert_eq!(self.standby.postgres.sql("SELECT pg_promote()"), "t");
    }
}

fn url([first, second]: [SocketAddr; 2]) -> String {
    format!("postgres://postgres:gcache@{first},{second}/postgres")
}

/// An application's session with the current primary.
pub(super) struct Writer {
    url: String,
    session: Option<Client>,
}

impl Writer {
    /// Retries an idempotent statement until its commit is acknowledged.
    pub(super) async fn commit(&mut self, statement: &str) {
        let deadline = Instant::now() + PATIENCE;
        while let Err(error) = self.execute(statement).await {
            assert!(
                Instant::now() < deadline,
                "failed to commit within {PATIENCE:?}: {error:?}"
            );
            sleep(RETRY_INTERVAL).await;
        }
    }

    async fn execute(&mut self, statement: &str) -> Result<(), tokio_postgres::Error> {
        let session = match self.session.take() {
            Some(session) => session,
            None => {
                let (session, connection) = tokio_postgres::connect(&self.url, NoTls).await?;
                // It ends when the session is dropped.
                tokio::spawn(connection);
                session
            }
        };
        session.batch_execute(statement).await?;
        self.session = Some(session);
        Ok(())
    }
}
