//! The HTTP/1.1 server under the frontend and the admin port: an accept loop with every limit set.
//!
//! `axum::serve` and hyper's defaults leave slow clients, header size and the number of connections
//! unbounded; here each bound has a name. What a request means is the caller's business.

mod explained;
#[cfg(any(test, feature = "fuzz"))]
pub(crate) mod fuzz;
mod patience;
mod serve;
mod timer;

use std::time::Duration;

use bytes::Bytes;
use http::{HeaderValue, Response, StatusCode, header};
use http_body_util::Full;

pub(crate) use self::serve::{ACCEPT_PAUSE, Places, serve_within, set_up};
pub use self::serve::{Client, Port, Service, serve, why_refused};
pub(crate) use self::timer::RequestTimer;

/// What every handler answers with.
pub type Reply = Response<Full<Bytes>>;

/// hyper refuses a smaller buffer.
const MIN_HEADER_BYTES: usize = 8192;

/// The bounds of one listener.
#[derive(Clone, Debug)]
pub struct Limits {
    /// Open connections; further ones wait in the kernel's backlog.
    pub max_connections: usize,
    /// From a head's first byte until it is complete; slower clients are closed.
    pub header_timeout: Duration,
    /// From the opening of a connection, or the end of the last answer, until the next request's
    /// head is complete; idle clients are closed.
    pub idle_timeout: Duration,
    /// From the moment nothing more could be sent until the client has taken enough for more: about
    /// 170 KiB.
    pub write_timeout: Duration,
    /// A request's head; a larger one is answered with 431. At least 8 KiB.
    pub max_header_bytes: usize,
}

/// An answer without a body.
#[must_use]
pub fn empty(status: StatusCode) -> Reply {
    let mut reply = Reply::default();
    *reply.status_mut() = status;
    reply
}

/// A short text answer.
#[must_use]
pub fn text(status: StatusCode, body: impl Into<Bytes>) -> Reply {
    with_type(status, "text/plain; charset=utf-8", body)
}

/// An answer with a body of `content_type`, which must be a valid header value.
#[must_use]
pub fn with_type(status: StatusCode, content_type: &'static str, body: impl Into<Bytes>) -> Reply {
    let mut reply = Response::new(Full::new(body.into()));
    *reply.status_mut() = status;
    reply
        .headers_mut()
        .insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    reply
}
