//! A small HTTP client for the command line: one request, one answer, one deadline. `identity` asks a
//! task's metadata with it, too.

use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method, Request, StatusCode, Uri, header};
use http_body_util::{BodyExt, Full, Limited};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};
use tokio::net::TcpStream;

use crate::security::{Stream, Visitor};

/// How long an answer may take, and how large it may be.
#[derive(Clone, Copy, Debug)]
pub struct Bounds {
    /// From the first byte of the connection to the last of the answer.
    pub deadline: Duration,
    /// The largest body.
    pub body_bytes: usize,
}

/// A command waits longer than any deadline a server has by default, and takes any value.
pub const OF_COMMANDS: Bounds = Bounds {
    deadline: Duration::from_secs(30),
    body_bytes: 256 << 20,
};

/// No answer came.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// The URL cannot be used.
    #[error("invalid URL {url:?}: {reason}; example: http://127.0.0.1:9999")]
    Url {
        /// As it was given.
        url: String,
        /// What is wrong with it.
        reason: String,
    },
    /// Nobody answered.
    #[error("no response from {url}: {reason}")]
    NoAnswer {
        /// What was asked.
        url: String,
        /// What happened.
        reason: String,
    },
}

/// All but what RFC 3986 calls unreserved.
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');

/// What a server answered.
#[derive(Clone, Debug)]
pub struct Answer {
    /// The status.
    pub status: StatusCode,
    /// The whole body.
    pub body: Bytes,
}

/// The URL of a key.
#[must_use]
pub fn key_url(base: &str, group: &str, key: &[u8]) -> String {
    let base = base.trim_end_matches('/');
    format!("{base}/v1/{}/{}", escape(group.as_bytes()), escape(key))
}

/// The bytes as a part of a URL's path.
pub fn escape(bytes: &[u8]) -> impl std::fmt::Display {
    percent_encode(bytes, RESERVED)
}

/// Sends one request without a body and reads the whole answer, within 30 s.
///
/// # Errors
/// [`ClientError`]; an answer with an error status is an answer.
pub async fn ask(method: Method, url: &str) -> Result<Answer, ClientError> {
    ask_within(method, url, OF_COMMANDS).await
}

/// Sends one request without a body and reads the whole answer, within `bounds`.
///
/// # Errors
/// [`ClientError`]; an answer with an error status is an answer.
pub async fn ask_within(method: Method, url: &str, bounds: Bounds) -> Result<Answer, ClientError> {
    ask_as(&Visitor::default(), method, url, bounds).await
}

/// The same as `visitor`, also over TLS.
///
/// # Errors
/// [`ClientError`]; an answer with an error status is an answer.
pub async fn ask_as(
    visitor: &Visitor,
    method: Method,
    url: &str,
    bounds: Bounds,
) -> Result<Answer, ClientError> {
    let sent = send(visitor, (method, url), Content::default(), bounds).await;
    sent.map(|(answer, _)| answer)
}

/// Sends a GET with additional headers, and returns the headers of the response too.
pub(crate) async fn get_with_headers(
    visitor: &Visitor,
    url: &str,
    headers: HeaderMap,
    bounds: Bounds,
) -> Result<(Answer, HeaderMap), ClientError> {
    let content = Content {
        headers,
        body: Bytes::new(),
    };
    send(visitor, (Method::GET, url), content, bounds).await
}

/// Sends JSON and reads the whole answer, within `bounds`.
///
/// # Errors
/// [`ClientError`]; an answer with an error status is an answer.
pub async fn send_json(
    method: Method,
    url: &str,
    body: &serde_json::Value,
    bounds: Bounds,
) -> Result<Answer, ClientError> {
    send_text(method, url, body.to_string(), bounds).await
}

/// The same with JSON that is text already.
///
/// # Errors
/// [`ClientError`]; an answer with an error status is an answer.
pub async fn send_text(
    method: Method,
    url: &str,
    json: String,
    bounds: Bounds,
) -> Result<Answer, ClientError> {
    let kind = HeaderValue::from_static("application/json");
    let content = Content {
        headers: HeaderMap::from_iter([(header::CONTENT_TYPE, kind)]),
        body: json.into(),
    };
    let sent = send(&Visitor::default(), (method, url), content, bounds).await;
    sent.map(|(answer, _)| answer)
}

/// The body of a request, and its headers apart from `Host` and `Authorization`.
#[derive(Default)]
struct Content {
    headers: HeaderMap,
    body: Bytes,
}

async fn send(
    visitor: &Visitor,
    (method, url): (Method, &str),
    content: Content,
    bounds: Bounds,
) -> Result<(Answer, HeaderMap), ClientError> {
    let bad_url = |reason: String| ClientError::Url {
        url: url.to_owned(),
        reason,
    };
    let uri: Uri = url
        .parse()
        .map_err(|error: http::uri::InvalidUri| bad_url(error.to_string()))?;
    let is_tls = uri.scheme_str() == Some("https");
    let authority = uri
        .authority()
        .filter(|_| is_tls || uri.scheme_str() == Some("http"));
    let Some(authority) = authority else {
        return Err(bad_url(
            "expected http:// or https:// followed by a host".into(),
        ));
    };
    let mut request = Request::builder()
        .method(method)
        .uri(uri.path_and_query().map_or("/", |path| path.as_str()))
        .header(header::HOST, authority.as_str())
        .body(Full::new(content.body))
        .map_err(|error| bad_url(error.to_string()))?;
    request.headers_mut().extend(content.headers);
    visitor.sign(request.headers_mut());
    let host = authority.host().trim_matches(['[', ']']);
    let port = authority
        .port_u16()
        .unwrap_or(if is_tls { 443 } else { 80 });
    let exchange = async {
        let stream = TcpStream::connect((host, port)).await?;
        let stream = visitor.connect(stream, host, is_tls).await?;
        exchange(stream, request, bounds.body_bytes).await
    };
    let answer = match tokio::time::timeout(bounds.deadline, exchange).await {
        Ok(answer) => answer.map_err(|error| explain(&*error)),
        Err(_) => Err(format!("timed out after {:?}", bounds.deadline)),
    };
    answer.map_err(|reason| ClientError::NoAnswer {
        url: url.to_owned(),
        reason,
    })
}

type Broken = Box<dyn std::error::Error + Send + Sync>;

async fn exchange(
    stream: Stream,
    request: Request<Full<Bytes>>,
    max_bytes: usize,
) -> Result<(Answer, HeaderMap), Broken> {
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    let mut exchange = std::pin::pin!(async {
        let (head, body) = sender.send_request(request).await?.into_parts();
        let body = Limited::new(body, max_bytes).collect().await?.to_bytes();
        let status = head.status;
        Ok((Answer { status, body }, head.headers))
    });
    tokio::select! {
        answer = &mut exchange => answer,
        // It gave the exchange all it had before it ended.
        _ = connection => exchange.await,
    }
}

/// The innermost reason: the outer ones only say that a connection failed.
fn explain(error: &dyn std::error::Error) -> String {
    let mut innermost = error;
    while let Some(source) = innermost.source() {
        innermost = source;
    }
    innermost.to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_key_fits_in_a_url() {
        assert_eq!(
            key_url("http://h:1/", "my-scores", b"a/b \xff%.~"),
            "http://h:1/v1/my-scores/a%2Fb%20%FF%25.~"
        );
    }
}
