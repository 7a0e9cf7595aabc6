//! Per-connection HTTP/2 limits for gRPC servers.
//!
//! By default tonic disables hyper's limits on concurrent streams and local resets, so both are set explicitly.

use std::time::Duration;

use hyper::server::conn::http2;
use hyper_util::rt::TokioTimer;
use tonic::transport::Server;

const MAX_LOCAL_RESETS: usize = 1024;
const MAX_PENDING_RESETS: usize = 20;

/// The limits that differ between ports.
#[derive(Clone, Copy, Debug)]
pub struct PerConnection {
    /// Maximum concurrent streams and calls. Further ones are rejected.
    pub streams: u32,
    /// Maximum header size of a call.
    pub header_bytes: u32,
    /// Flow control windows of a stream and of a connection.
    pub window_bytes: (u32, u32),
    /// Keepalive ping interval and timeout.
    pub keepalive: (Duration, Duration),
}

impl PerConnection {
    /// Returns a server builder with these limits.
    #[must_use]
    pub fn server(self) -> Server {
        Server::builder()
            .max_concurrent_streams(self.streams)
            .concurrency_limit_per_connection(self.streams as usize)
            .load_shed(true)
            .http2_max_local_error_reset_streams(Some(MAX_LOCAL_RESETS))
            .http2_max_pending_accept_reset_streams(Some(MAX_PENDING_RESETS))
            .http2_max_header_list_size(self.header_bytes)
            .http2_keepalive_interval(Some(self.keepalive.0))
            .http2_keepalive_timeout(Some(self.keepalive.1))
            .initial_stream_window_size(self.window_bytes.0)
            .initial_connection_window_size(self.window_bytes.1)
    }

    /// Returns a connection builder with these limits, whose streams run on `executor`. The caller must limit
    /// concurrent handlers.
    pub fn http2<E>(self, executor: E) -> http2::Builder<E> {
        let mut builder = http2::Builder::new(executor);
        builder
            .timer(TokioTimer::new())
            .max_concurrent_streams(self.streams)
            .max_local_error_reset_streams(MAX_LOCAL_RESETS)
            .max_pending_accept_reset_streams(MAX_PENDING_RESETS)
            .max_header_list_size(self.header_bytes)
            .keep_alive_interval(self.keepalive.0)
            .keep_alive_timeout(self.keepalive.1)
            .initial_stream_window_size(self.window_bytes.0)
            .initial_connection_window_size(self.window_bytes.1);
        builder
    }
}
