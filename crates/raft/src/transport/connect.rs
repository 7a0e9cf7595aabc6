//! Outgoing Raft connections and their HTTP/2 limits.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use http::Uri;
use hyper_util::rt::TokioIo;
use tonic::transport::Endpoint;

use super::address_book::Address;
use super::limits::{MAX_NACK_BYTES, MAX_WIRE_BYTES};
use super::proto::raft_client::RaftClient;
use gcache_runtime::net::{Caller, Connection, Expiry, chain, dial};

/// Flow control window of a stream, for both client and server.
pub(super) const STREAM_WINDOW_BYTES: u32 = 1 << 20;
/// Flow control window of a connection, which carries one stream.
pub(super) const CONNECTION_WINDOW_BYTES: u32 = 1 << 20;
/// Maximum header size, sufficient for every Raft RPC.
pub(super) const MAX_HEADER_LIST_BYTES: u32 = 16 << 10;
/// Keepalive ping interval. A frozen or partitioned peer sends no reset. Raft detects the failure sooner, but the pings
/// close the dead connection so that a new one can be opened.
pub(super) const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);
/// Timeout for a keepalive ping.
pub(super) const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(2);

/// Opens a dedicated connection to the peer at `address`. Returns the client and the connection's expiry, or a
/// human-readable error.
///
/// The caller must apply a timeout.
pub(super) async fn connect(
    address: &Address,
    from: &Caller,
) -> Result<(RaftClient<Connection>, Expiry), String> {
    let endpoint = Endpoint::from_shared(format!("http://{address}"))
        .map_err(|error| chain(&error))?
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .http2_max_header_list_size(MAX_HEADER_LIST_BYTES)
        .http2_keep_alive_interval(KEEPALIVE_INTERVAL)
        .keep_alive_timeout(KEEPALIVE_TIMEOUT)
        .keep_alive_while_idle(true);
    let (target, caller) = (address.clone(), from.clone());
    let expires_at = Arc::new(OnceLock::new());
    let recorded = Arc::clone(&expires_at);
    let connector = tower::service_fn(move |_: Uri| {
        let (target, caller) = (target.clone(), caller.clone());
        let recorded = Arc::clone(&recorded);
        async move {
            let stream = dial(&target.host, target.port, &caller).await;
            stream.map(|stream| {
                recorded.get_or_init(|| stream.until());
                TokioIo::new(stream)
            })
        }
    });
    let channel = endpoint
        .connect_with_connector(connector)
        .await
        .map_err(|error| chain(&error))?;
    let client = RaftClient::new(from.over(channel))
        .max_encoding_message_size(MAX_WIRE_BYTES)
        .max_decoding_message_size(MAX_NACK_BYTES);
    let expiry = Expiry::new(&from.security, expires_at.get().copied().flatten());
    Ok((client, expiry))
}
