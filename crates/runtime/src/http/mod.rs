//! The HTTP/1.1 server of the frontend and the admin port.
//!
//! `axum::serve` and hyper's defaults do not adequately limit slow clients, header size or the number of connections,
//! so this accept loop sets each limit explicitly. The caller provides the request handler.

#[cfg(any(test, feature = "testing"))]
pub mod fuzz;
mod parse_errors;
mod serve;
mod timeouts;
mod timer;

use std::time::Duration;

use bytes::Bytes;
use http::{HeaderValue, Response, StatusCode, header};
use http_body_util::Full;

pub use self::serve::{
    ACCEPT_BACKOFF, Admission, Admit, ConnectionSlots, Permit, serve_with_slots, set_up,
};
pub use self::serve::{Client, Port, Service, serve, why_refused};
pub use self::timer::RequestTimer;

/// The response type of all handlers.
pub type Reply = Response<Full<Bytes>>;

/// The extension of a response that another request must follow, even on a connection that is about to be closed.
#[derive(Clone, Copy)]
pub struct KeepOpen;

/// The minimum buffer size that hyper accepts.
const MIN_HEADER_BYTES: usize = 8192;

/// The limits of one listener.
#[derive(Clone, Debug)]
pub struct Limits {
    /// Maximum open connections. Further ones wait.
    pub max_connections: usize,
    /// Timeout for receiving a request's headers, measured from their first byte.
    pub header_timeout: Duration,
    /// Timeout for the next request to start, measured from the accept or the end of the last response.
    pub idle_timeout: Duration,
    /// Timeout for a blocked write. The client must read about 170 KiB to unblock it.
    pub write_timeout: Duration,
    /// Maximum size of the request line and headers, at least 8 KiB. Larger requests get status 431.
    pub max_header_bytes: usize,
}

/// Returns a response without a body.
#[must_use]
pub fn empty(status: StatusCode) -> Reply {
    let mut reply = Reply::default();
    *reply.status_mut() = status;
    reply
}

/// Returns a plain text response.
#[must_use]
pub fn text(status: StatusCode, body: impl Into<Bytes>) -> Reply {
    with_type(status, "text/plain; charset=utf-8", body)
}

/// Returns a response with a body of `content_type`, which must be a valid header value.
#[must_use]
pub fn with_type(status: StatusCode, content_type: &'static str, body: impl Into<Bytes>) -> Reply {
    let mut reply = Response::new(Full::new(body.into()));
    *reply.status_mut() = status;
    reply
        .headers_mut()
        .insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    reply
}
