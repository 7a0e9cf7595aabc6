//! The limits and the response of one HTTP request.

use std::time::Duration;

use bytes::Bytes;
use http::StatusCode;

/// The time and size limits of a request.
#[derive(Clone, Copy, Debug)]
pub struct RequestLimits {
    /// The timeout from connecting to the end of the response.
    pub deadline: Duration,
    /// The maximum size of the response body.
    pub body_bytes: usize,
}

/// An HTTP response.
#[derive(Clone, Debug)]
pub struct HttpResponse {
    /// The status.
    pub status: StatusCode,
    /// The whole body.
    pub body: Bytes,
}
