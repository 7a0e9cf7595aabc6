//! Both ends of the request for a proxy's report. It uses the clients' port, where the proxy can tell a peer's user.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::State;
use super::advice::USE_POOL;
use super::client::Client;
use crate::preparation::report::Report;
use crate::preparation::shapes::Shapes;
use crate::protocol::startup::REPORT_REQUEST;
use crate::store::Store;
use crate::store::report::StoreReport;

const TIMEOUT: Duration = Duration::from_secs(10);
const MAX_REPLY_BYTES: u64 = 64 << 20;

/// What a proxy has done since its start.
#[derive(Debug, Serialize, Deserialize)]
pub struct FullReport {
    /// The reads that it could prepare.
    #[serde(flatten)]
    pub preparation: Report,
    /// `None` without a store.
    pub store: Option<StoreReport>,
    /// Why gcache cannot be used now, and whether clients have ever been in need of the pool.
    #[serde(default)]
    pub warnings: Vec<String>,
}

fn warnings(state: &State) -> Vec<String> {
    let (shared, problem) = (&state.shared, state.cache_problem.lock().clone());
    let cache = match problem.filter(|_| !shared.is_alone) {
        Some(it) => Some(format!("gcache is unavailable, so nothing is cached: {it}")),
        None => (shared.store.as_ref().is_some_and(|it| !it.is_following())).then(|| {
            "gcache does not deliver the database's commits, so the store has no hits; run `gcache doctor`".to_owned()
        }),
    };
    let pool = state.advice.lock().applies().then(|| USE_POOL.to_owned());
    cache.into_iter().chain(pool).collect()
}

/// Sends a JSON value and closes the connection.
pub(super) async fn send(client: &mut Client, state: &State) -> io::Result<()> {
    let reply = if client.owner.is_own().await {
        let shared = &state.shared;
        Ok(FullReport {
            preparation: (shared.preparation.as_ref().map(Shapes::report)).unwrap_or_default(),
            store: shared.store.as_ref().map(Store::report),
            warnings: warnings(state),
        })
    } else {
        Err("only root and the proxy's own user may read its report")
    };
    client
        .stream()
        .write_all(&serde_json::to_vec(&reply)?)
        .await?;
    client.stream().flush().await
}

/// Asks the proxy that listens at `address`.
pub async fn fetch_report(address: SocketAddr) -> io::Result<FullReport> {
    let exchange = async {
        let (mut stream, mut reply) = (TcpStream::connect(address).await?, Vec::new());
        stream
            .write_all(&[8, REPORT_REQUEST].map(u32::to_be_bytes).concat())
            .await?;
        stream
            .take(MAX_REPLY_BYTES)
            .read_to_end(&mut reply)
            .await
            .and(Ok(reply))
    };
    let reply: Result<FullReport, String> =
        serde_json::from_slice(&timeout(TIMEOUT, exchange).await??).map_err(|_| {
            io::Error::other("the port is not that of a gcache proxy of this version")
        })?;
    reply.map_err(io::Error::other)
}
