//! A minimal HTTP client with one connection and one deadline per request. Used by the CLI and by `identity`.

use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method, Request, StatusCode, Uri, header};
use http_body_util::{BodyExt, Full, Limited};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};
use tokio::net::TcpStream;

use crate::net::root_cause;
use crate::security::{ClientCredentials, MAX_PROOF_BYTES, ProofError, ProofRequest, Stream};
use crate::task::boxed;
use gcache_types::token_proof::{CHALLENGE_HEADER, HTTP_PATH};

/// The limits for CLI commands, which exceed every default server deadline and the maximum value size.
pub const OF_COMMANDS: RequestLimits = RequestLimits {
    deadline: Duration::from_secs(30),
    body_bytes: 256 << 20,
};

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

/// A request failed without a response.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// The URL is invalid.
    #[error("invalid URL {url:?}: {reason}; example: http://127.0.0.1:9999")]
    Url {
        /// The rejected URL.
        url: String,
        /// The validation error.
        reason: String,
    },
    /// The connection failed, or the response exceeded a limit.
    #[error("no response from {url}: {reason}")]
    NoAnswer {
        /// The requested URL.
        url: String,
        /// The underlying error.
        reason: String,
    },
}

/// All characters except the unreserved ones of RFC 3986.
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');

/// The URL of a key.
#[must_use]
pub fn key_url(base: &str, group: &str, key: &[u8]) -> String {
    let base = base.trim_end_matches('/');
    format!("{base}/v1/{}/{}", escape(group.as_bytes()), escape(key))
}

/// Percent-encodes bytes as a URL path segment.
pub fn escape(bytes: &[u8]) -> impl std::fmt::Display {
    percent_encode(bytes, RESERVED)
}

/// Sends a request without a body and reads the whole response, within 30 s.
///
/// # Errors
/// [`ClientError`]. A response with an error status is returned as `Ok`.
pub async fn ask(method: Method, url: &str) -> Result<HttpResponse, ClientError> {
    ask_within(method, url, OF_COMMANDS).await
}

/// Sends a request without a body and reads the whole response, within `limits`.
///
/// # Errors
/// [`ClientError`]. A response with an error status is returned as `Ok`.
pub async fn ask_within(
    method: Method,
    url: &str,
    limits: RequestLimits,
) -> Result<HttpResponse, ClientError> {
    ask_as(&ClientCredentials::default(), method, url, limits).await
}

/// Like [`ask_within`], with the token and TLS configuration of `credentials`. Without TLS, the token is sent only if
/// the server proves that it knows it.
///
/// # Errors
/// [`ClientError`]. A response with an error status is returned as `Ok`.
pub async fn ask_as(
    credentials: &ClientCredentials,
    method: Method,
    url: &str,
    limits: RequestLimits,
) -> Result<HttpResponse, ClientError> {
    let result = send(
        credentials,
        (method, url),
        RequestContent::default(),
        limits,
    )
    .await;
    result.map(|(response, _)| response)
}

/// Sends a GET with additional headers. Returns the response and its headers.
pub async fn get_with_headers(
    credentials: &ClientCredentials,
    url: &str,
    headers: HeaderMap,
    limits: RequestLimits,
) -> Result<(HttpResponse, HeaderMap), ClientError> {
    let content = RequestContent {
        headers,
        body: Bytes::new(),
    };
    send(credentials, (Method::GET, url), content, limits).await
}

/// Sends JSON and reads the whole response, within `limits`.
///
/// # Errors
/// [`ClientError`]. A response with an error status is returned as `Ok`.
pub(crate) async fn send_json(
    method: Method,
    url: &str,
    body: &serde_json::Value,
    limits: RequestLimits,
) -> Result<HttpResponse, ClientError> {
    send_text(method, url, body.to_string(), limits).await
}

/// Like `send_json`, with a body that is already serialized.
///
/// # Errors
/// [`ClientError`]. A response with an error status is returned as `Ok`.
pub async fn send_text(
    method: Method,
    url: &str,
    json: String,
    limits: RequestLimits,
) -> Result<HttpResponse, ClientError> {
    let kind = HeaderValue::from_static("application/json");
    let content = RequestContent {
        headers: HeaderMap::from_iter([(header::CONTENT_TYPE, kind)]),
        body: json.into(),
    };
    let result = send(
        &ClientCredentials::default(),
        (method, url),
        content,
        limits,
    )
    .await;
    result.map(|(response, _)| response)
}

/// The body of a request, and its headers apart from `Host` and `Authorization`.
#[derive(Default)]
struct RequestContent {
    headers: HeaderMap,
    body: Bytes,
}

async fn send(
    credentials: &ClientCredentials,
    (method, url): (Method, &str),
    content: RequestContent,
    limits: RequestLimits,
) -> Result<(HttpResponse, HeaderMap), ClientError> {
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
    let host = authority.host().trim_matches(['[', ']']);
    let port = authority
        .port_u16()
        .unwrap_or(if is_tls { 443 } else { 80 });
    let exchange = async {
        let stream = TcpStream::connect((host, port)).await?;
        let stream = credentials.connect(stream, host, is_tls).await?;
        boxed(signed_exchange(
            credentials,
            stream,
            request,
            limits.body_bytes,
        ))
        .await
    };
    let response = match tokio::time::timeout(limits.deadline, exchange).await {
        Ok(response) => response.map_err(|error| root_cause(&*error)),
        Err(_) => Err(format!("timed out after {:?}", limits.deadline)),
    };
    response.map_err(|reason| ClientError::NoAnswer {
        url: url.to_owned(),
        // A TLS port answers a plaintext request with an alert.
        reason: if reason.contains("invalid HTTP version") {
            format!("{reason}; if the port uses TLS, use an https:// URL")
        } else {
            reason
        },
    })
}

/// Any error of an HTTP exchange.
pub type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// A server that does not know the token gets the request without it, because it may need none.
async fn signed_exchange(
    credentials: &ClientCredentials,
    mut stream: Stream,
    mut request: Request<Full<Bytes>>,
    max_bytes: usize,
) -> Result<(HttpResponse, HeaderMap), BoxError> {
    if let Some(proof) = credentials.proof_request(&stream)? {
        let (host, uri) = (
            request.headers()[header::HOST].clone(),
            request.uri().clone(),
        );
        match prove(&proof, &mut stream, host.as_bytes(), uri.path()).await {
            Err(error @ ProofError::UnknownToken) => {
                let (mut response, headers) = exchange(&mut stream, request, max_bytes).await?;
                if response.status == StatusCode::UNAUTHORIZED {
                    response.body = error.to_string().into();
                }
                return Ok((response, headers));
            }
            result => result?,
        }
    }
    credentials.sign(request.headers_mut());
    exchange(&mut stream, request, max_bytes).await
}

/// Leaves the stream open.
pub async fn exchange(
    stream: &mut Stream,
    request: Request<Full<Bytes>>,
    max_bytes: usize,
) -> Result<(HttpResponse, HeaderMap), BoxError> {
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    let mut exchange = std::pin::pin!(async {
        let (head, body) = sender.send_request(request).await?.into_parts();
        let body = Limited::new(body, max_bytes).collect().await?.to_bytes();
        let status = head.status;
        Ok((HttpResponse { status, body }, head.headers))
    });
    tokio::select! {
        response = &mut exchange => response,
        // The closed connection has delivered all received data, so the exchange can finish.
        _ = connection => exchange.await,
    }
}

/// Asks a frontend to prove that it knows the token.
///
/// Makes the first request of a connection, without a timeout. `host` is the value of `Host`, and `key_path` the path
/// of a key, which can have a load balancer's prefix.
pub async fn prove(
    proof: &ProofRequest,
    stream: &mut Stream,
    host: &[u8],
    key_path: &str,
) -> Result<(), ProofError> {
    let request = Request::get(format!("{}{HTTP_PATH}", path_prefix(key_path)))
        .header(header::HOST, host)
        .header(CHALLENGE_HEADER, proof.challenge())
        .body(Full::new(Bytes::new()))
        .map_err(BoxError::from)?;
    let (response, _) = exchange(stream, request, MAX_PROOF_BYTES).await?;
    match response.status {
        StatusCode::OK => {
            let fields: Vec<_> = response.body.split(|byte| *byte == b' ').collect();
            proof.verify(&fields)
        }
        StatusCode::UNAUTHORIZED => Err(ProofError::UnknownToken),
        status => Err(ProofError::Unproved(format!("{HTTP_PATH}: {status}"))),
    }
}

/// What precedes `/v1/GROUP/KEY`.
fn path_prefix(key_path: &str) -> &str {
    let mut parts = key_path.rsplitn(4, '/').skip(2);
    match (parts.next(), parts.next()) {
        (Some("v1"), Some(prefix)) => prefix,
        _ => "",
    }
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
