//! Accepts connections within the frontend's limit, sets them up, and closes them without losing the last replies.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use metrics::Gauge;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{sleep, timeout};

use super::closing::CloseSources;
use super::connection::{Connection, Worker};
use super::errors::ErrorReply;
use super::record::Recorder;
use super::session::ConnectionInfo;
use super::stats::Stats;
use crate::request::Core;
use gcache_runtime::http::{ACCEPT_BACKOFF, Limits, set_up};
use gcache_runtime::net::{Affinity, Cores, Handoff, MobileStream};
use gcache_runtime::security::FrontendTls;
use gcache_runtime::shutdown::Shutdown;

/// Connections have no idle timeout. Keepalive detects dead clients, and keeps a load balancer's flow open.
const KEEPALIVE: TcpKeepalive = TcpKeepalive::new()
    .with_time(Duration::from_secs(60))
    .with_interval(Duration::from_secs(20));

/// The maximum number of excess connections that are being sent an error. Further ones are closed without a reply.
const REFUSALS_MAX: usize = 128;

/// The timeout for closing or refusing a connection, and the time without input that must precede the close.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
const CLOSE_SILENCE: Duration = Duration::from_millis(50);

/// The state that all RESP connections share.
pub(crate) struct Server {
    /// One request core per CPU core, in core order.
    pub(crate) request_cores: Vec<Arc<Core>>,
    pub(crate) limits: Limits,
    /// `resp.deadline`.
    pub(crate) read_timeout: Duration,
    pub(crate) front: Option<FrontendTls>,
    /// The permits of `frontend.max_connections`, shared with HTTP.
    pub(crate) permits: Arc<Semaphore>,
    pub(crate) connections: Gauge,
    pub(crate) stats: Stats,
    pub(crate) closing: CloseSources,
    pub(crate) shutdown: Shutdown,
}

impl Server {
    /// Accepts connections until shutdown begins. Their tasks belong to that shutdown.
    pub(crate) async fn serve(self, listener: TcpListener, cores: Cores) {
        let server = Arc::new(self);
        let refusals = Arc::new(Semaphore::new(REFUSALS_MAX));
        for id in 1.. {
            let accepted = tokio::select! {
                accepted = listener.accept() => accepted,
                () = server.shutdown.begun() => return,
            };
            let affinity = Affinity::assign(&cores);
            let handover = accepted.and_then(|(stream, _)| {
                // If the client has already disconnected, the first read detects it.
                let _ignored = SockRef::from(&stream).set_tcp_keepalive(&KEEPALIVE);
                affinity.core().take(stream)
            });
            let handover = match handover {
                Ok(handover) => handover,
                Err(error) => {
                    tracing::warn!(%error, "failed to accept a connection");
                    sleep(ACCEPT_BACKOFF).await;
                    continue;
                }
            };
            if let Ok(permit) = Arc::clone(&server.permits).try_acquire_owned() {
                let task =
                    Arc::clone(&server).serve_connection(handover, affinity.clone(), id, permit);
                affinity.spawn(server.shutdown.track(task));
            } else if let Ok(permit) = Arc::clone(&refusals).try_acquire_owned() {
                let refusal = Arc::clone(&server).refuse(handover, affinity.clone(), permit);
                affinity.spawn(server.shutdown.track(async {
                    let _timed_out = timeout(CLOSE_TIMEOUT, refusal).await;
                }));
            }
        }
    }

    async fn open(&self, handover: Handoff, affinity: &Affinity) -> io::Result<MobileStream> {
        tokio::select! {
            stream = set_up(handover, affinity, self.front.as_ref()) => stream,
            () = self.shutdown.begun() => Err(io::ErrorKind::Interrupted.into()),
        }
    }

    async fn serve_connection(
        self: Arc<Self>,
        handover: Handoff,
        affinity: Affinity,
        id: u64,
        permit: OwnedSemaphorePermit,
    ) {
        let signals = self.closing.signals(&self.shutdown);
        let mut stream = match Box::pin(self.open(handover, &affinity)).await {
            Ok(stream) => stream,
            Err(error) => return tracing::debug!(%error, "failed to set up the connection"),
        };
        self.connections.increment(1.0);
        self.stats.open_connections.fetch_add(1, Relaxed);
        self.stats.accepted_connections.fetch_add(1, Relaxed);
        let client = stream.peer().address;
        let is_own_user = self.request_cores[0].guard.checks_users() && stream.is_own_user().await;
        let worker = Worker::new(&affinity, &self.request_cores, client, self.read_timeout);
        let info = ConnectionInfo {
            id,
            ends: stream.ends(),
            is_own_user,
        };
        let connection = Connection::new(stream, &self.limits, &self.stats, info, worker, signals);
        let mut stream = Box::pin(connection.run()).await;
        let _timed_out = timeout(CLOSE_TIMEOUT, close(&mut stream)).await;
        drop(permit);
        self.connections.decrement(1.0);
        self.stats.open_connections.fetch_sub(1, Relaxed);
    }

    async fn refuse(
        self: Arc<Self>,
        handover: Handoff,
        affinity: Affinity,
        _permit: OwnedSemaphorePermit,
    ) -> io::Result<()> {
        let mut stream = self.open(handover, &affinity).await?;
        let core = &*self.request_cores[affinity.worker()];
        let client = stream.peer().address;
        // Clients recognize Redis's exact wording.
        let error = ErrorReply::generic("max number of clients reached");
        let mut error = error.distinct_as("overloaded").with_prefix_for(core);
        self.stats.rejected_connections.fetch_add(1, Relaxed);
        error.status = http::StatusCode::SERVICE_UNAVAILABLE;
        Recorder { core, client }.rejected(None, &error);
        stream.write_all(error.as_bytes()).await?;
        close(&mut stream).await
    }
}

/// Shuts down the write side, and discards input until the client stops sending. Closing with unread input would reset
/// the connection, and the client could lose replies that it has not read yet.
async fn close(stream: &mut MobileStream) -> io::Result<()> {
    stream.shutdown().await?;
    let mut discarded = vec![0; 16 << 10];
    while timeout(CLOSE_SILENCE, stream.read(&mut discarded)).await?? > 0 {}
    Ok(())
}
