//! The HTTP/1.1 transport: one request at a time.

use std::pin::pin;

use bytes::Bytes;
use futures_util::future::{Either, select};
use http::uri::PathAndQuery;
use http::{HeaderValue, Method, Response, Uri, header};
use http_body_util::{BodyExt, Empty};
use hyper::body::Incoming;
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use tokio::time::Instant;
use xxhash_rust::xxh3::Xxh3Default;

use super::{Cause, Exchange, Reply, Route};
use crate::keys::Paths;
use crate::workload::Request;
use gcache_runtime::security::Stream;

/// The maximum size of a response head.
const MAX_HEAD_BYTES: usize = 64 << 10;

type HttpRequest = http::Request<Empty<Bytes>>;

/// A connection that is opened on demand.
#[derive(Debug)]
pub(super) struct Transport {
    host: HeaderValue,
    paths: Paths,
    link: Option<Link>,
}

impl Transport {
    pub(super) fn new(host: HeaderValue, path_start: String) -> Self {
        Self {
            host,
            paths: Paths::new(path_start),
            link: None,
        }
    }

    pub(super) async fn open(&mut self, route: &Route) -> Result<(), Cause> {
        self.link = Some(Link::open(route).await?);
        Ok(())
    }

    pub(super) fn close(&mut self) {
        self.link = None;
    }

    /// Sends the requests one by one, and passes each response with the time of its request to `on_reply`.
    ///
    /// After an error or a cancellation, the caller must [`close`](Self::close) the connection.
    pub(super) async fn exchange(
        &mut self,
        exchange: &mut Exchange<'_>,
        requests: &[Request],
        mut on_reply: impl FnMut(Instant, Reply),
    ) -> Result<(), Cause> {
        for request in requests {
            let encoded = self.encode(exchange, request);
            let (sent, mut reply) = self.send(exchange, encoded).await?;
            reply.omits_cache_status = matches!(request, Request::Delete(_));
            on_reply(sent, reply);
        }
        Ok(())
    }

    fn encode(&mut self, exchange: &Exchange<'_>, request: &Request) -> HttpRequest {
        let (method, index) = match request {
            Request::Read(index) => (Method::GET, index),
            Request::Delete(index) => (Method::DELETE, index),
            Request::Get(_) | Request::Mget(_) => {
                unreachable!("a checked workload sends RESP commands only to RESP targets")
            }
        };
        let path = self.paths.path(exchange.keys, *index);
        let path = PathAndQuery::from_maybe_shared(path).expect("escaped parts are a path");
        let mut request = HttpRequest::new(Empty::new());
        *request.method_mut() = method;
        *request.uri_mut() = Uri::from(path);
        request
            .headers_mut()
            .insert(header::HOST, self.host.clone());
        request
    }

    async fn send(
        &mut self,
        exchange: &mut Exchange<'_>,
        mut request: HttpRequest,
    ) -> Result<(Instant, Reply), Cause> {
        let mut is_fresh = false;
        loop {
            exchange.sent = None;
            let link = match self.link.as_mut() {
                Some(link) => link,
                None => {
                    is_fresh = true;
                    *exchange.connects += 1;
                    self.link.insert(Link::open(exchange.route).await?)
                }
            };
            if link.withholds_token {
                // An unsent request was signed for the previous connection.
                request.headers_mut().remove(header::AUTHORIZATION);
            } else {
                exchange.route.credentials.sign(request.headers_mut());
            }
            let sent = *exchange.sent.insert(Instant::now());
            match link.round_trip(request, exchange.route.hash_bodies).await {
                Ok(reply) => {
                    if link.connection.is_none() {
                        self.link = None;
                    }
                    return Ok((sent, reply));
                }
                // The server closed the idle connection. Nothing was sent, so this is not a retry.
                Err(SendError::Unsent(unsent)) if !is_fresh => {
                    self.link = None;
                    request = *unsent;
                }
                Err(SendError::Unsent(_)) => return Err(Cause::Closed),
                Err(SendError::Failed(cause)) => return Err(cause),
            }
        }
    }
}

/// An open connection. The requesting task polls it, so a request never wakes another task.
#[derive(Debug)]
struct Link {
    sender: SendRequest<Empty<Bytes>>,
    /// `None` once the connection has closed.
    connection: Option<http1::Connection<TokioIo<Stream>, Empty<Bytes>>>,
    withholds_token: bool,
}

enum SendError {
    /// No part of the request was sent.
    Unsent(Box<HttpRequest>),
    Failed(Cause),
}

impl Link {
    async fn open(route: &Route) -> Result<Self, Cause> {
        let opened = route.connect().await?;
        let (sender, connection) = http1::Builder::new()
            .max_buf_size(MAX_HEAD_BYTES)
            .handshake(TokioIo::new(opened.stream))
            .await
            .map_err(|_| Cause::Connect)?;
        Ok(Self {
            sender,
            connection: Some(connection),
            withholds_token: opened.withholds_token,
        })
    }

    async fn round_trip(
        &mut self,
        request: HttpRequest,
        hash_bodies: bool,
    ) -> Result<Reply, SendError> {
        let sender = &mut self.sender;
        let exchange = async move {
            if sender.ready().await.is_err() {
                return Err(SendError::Unsent(Box::new(request)));
            }
            let response = sender.try_send_request(request).await;
            let response = response.map_err(|mut error| match error.take_message() {
                Some(request) => SendError::Unsent(Box::new(request)),
                None => SendError::Failed(cause(error.error())),
            })?;
            read(response, hash_bodies)
                .await
                .map_err(|error| SendError::Failed(cause(&error)))
        };
        let Some(connection) = &mut self.connection else {
            return exchange.await;
        };
        match select(pin!(exchange), connection).await {
            Either::Left((reply, _)) => reply,
            // The connection has delivered all received data. If it was closed while idle, it returns the unsent
            // request only when it is dropped.
            Either::Right((_, exchange)) => {
                self.connection = None;
                exchange.await
            }
        }
    }
}

async fn read(response: Response<Incoming>, hash_bodies: bool) -> hyper::Result<Reply> {
    let (mut head, mut body) = response.into_parts();
    let mut hash = hash_bodies.then(Xxh3Default::new);
    let mut body_bytes = 0;
    while let Some(frame) = body.frame().await {
        let Ok(data) = frame?.into_data() else {
            continue;
        };
        body_bytes += data.len() as u64;
        if let Some(hash) = &mut hash {
            hash.update(&data);
        }
    }
    Ok(Reply {
        status: head.status.as_u16(),
        cache_status: head.headers.remove("cache-status"),
        body_bytes,
        body_hash: hash.map_or(0, |hash| hash.digest()),
        ..Reply::default()
    })
}

fn cause(error: &hyper::Error) -> Cause {
    if error.is_parse() {
        Cause::Protocol
    } else {
        Cause::Closed
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
    use tokio::net::{TcpListener, TcpStream};

    use super::super::{Connection, Protocol};
    use super::*;
    use crate::keys::Keys;
    use crate::plan::Plan;
    use crate::plan::tests::options;
    use gcache_runtime::security::ClientCredentials;

    /// Serves one request per connection and then closes it.
    async fn serve_one_request_per_connection(listener: TcpListener, reply: &'static [u8]) {
        loop {
            let mut stream = BufReader::new(listener.accept().await.unwrap().0);
            let mut line = String::new();
            while stream.read_line(&mut line).await.unwrap() > 0 && line != "\r\n" {
                line.clear();
            }
            stream.write_all(reply).await.unwrap();
        }
    }

    async fn connection(reply: &'static [u8]) -> (Connection, Keys) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let route = Route {
            address: listener.local_addr().unwrap(),
            credentials: ClientCredentials::default(),
            tls_name: None,
            protocol: Protocol::Http {
                host: HeaderValue::from_static("test"),
                path_start: "/v1/g/".into(),
            },
            timeout: Duration::from_secs(30),
            hash_bodies: true,
        };
        tokio::spawn(serve_one_request_per_connection(listener, reply));
        (
            Connection::new(route),
            Keys::new(&Plan::new(options()).unwrap()),
        )
    }

    #[tokio::test]
    async fn a_connection_closed_while_idle_is_reopened_without_a_failed_request() {
        let reply = b"HTTP/1.1 200 OK\r\ncontent-length: 3\r\n\r\n630";
        let (mut connection, keys) = connection(reply).await;
        for connects in 1..=3 {
            let outcome = connection.get(&keys, 1).await;
            let reply = outcome.result.unwrap();
            let actual = (reply.status, reply.body_bytes, reply.body_hash);
            assert_eq!(actual, (200, 3, xxhash_rust::xxh3::xxh3_64(b"630")));
            assert_eq!(connection.connects, connects);
            // The server is sequential, so after this round trip the first connection's close has arrived.
            let mut other = TcpStream::connect(connection.route.address).await.unwrap();
            other.write_all(b"\r\n").await.unwrap();
            other.read_to_end(&mut Vec::new()).await.unwrap();
        }
    }

    #[tokio::test]
    async fn a_connection_closed_long_after_its_last_reply_is_reopened() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let (close, mut closes) = tokio::sync::mpsc::channel::<()>(1);
        let (closed, mut is_closed) = tokio::sync::mpsc::channel::<()>(1);
        tokio::spawn(async move {
            loop {
                let mut stream = BufReader::new(listener.accept().await.unwrap().0);
                let mut line = String::new();
                while stream.read_line(&mut line).await.unwrap() > 0 && line != "\r\n" {
                    line.clear();
                }
                let reply = b"HTTP/1.1 200 OK\r\ncontent-length: 3\r\n\r\n630";
                stream.write_all(reply).await.unwrap();
                closes.recv().await;
                drop(stream);
                closed.send(()).await.unwrap();
            }
        });
        let (mut connection, keys) = connection(b"").await;
        connection.route.address = address;
        connection.route.timeout = Duration::from_secs(5);
        for connects in 1..=3 {
            let outcome = connection.get(&keys, 1).await;
            assert_eq!(outcome.result.map(|reply| reply.status), Ok(200));
            assert_eq!(connection.connects, connects);
            close.send(()).await.unwrap();
            is_closed.recv().await.unwrap();
        }
    }

    #[tokio::test]
    async fn a_reply_with_connection_close_ends_its_connection() {
        let reply = b"HTTP/1.1 204 No Content\r\nconnection: close\r\n\r\n";
        let (mut connection, keys) = connection(reply).await;
        for connects in 1..=3 {
            let outcome = connection.get(&keys, 1).await;
            assert_eq!(outcome.result.unwrap().status, 204);
            assert_eq!(connection.connects, connects);
        }
    }
}
