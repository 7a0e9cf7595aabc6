//! An HTTP/1.1 or RESP connection to a frontend, opened on first use and reopened after a failure.
//!
//! A sent request is never retried here: it gets a response or fails with a [`Cause`].

mod http1;
pub(super) mod resp;

use std::net::SocketAddr;
use std::time::Duration;

use http::HeaderValue;
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout, timeout_at};

use super::digests::Digest;
use super::keys::Keys;
use super::workload::Request;
use gcache_runtime::client::prove;
use gcache_runtime::security::{ClientCredentials, ProofError, Stream};
use gcache_runtime::task::boxed;

/// The reason that a request got no response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Cause {
    /// The connection attempt failed or timed out.
    Connect,
    /// The request was sent, but the response was not complete within the timeout.
    Timeout,
    /// The connection closed before the response was complete.
    Closed,
    /// The response was not valid in the route's protocol.
    Protocol,
}

impl Cause {
    pub(super) const ALL: [Self; 4] = [Self::Connect, Self::Timeout, Self::Closed, Self::Protocol];

    /// The name used in reports.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Connect => "connect",
            Self::Timeout => "timeout",
            Self::Closed => "closed",
            Self::Protocol => "protocol",
        }
    }
}

/// The recorded parts of a response.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Reply {
    /// For RESP, the equivalent HTTP status.
    pub(super) status: u16,
    pub(super) cache_status: Option<HeaderValue>,
    /// Whether the request is of a kind that never returns a `Cache-Status`.
    pub(super) omits_cache_status: bool,
    pub(super) body_bytes: u64,
    /// 0 unless bodies are verified.
    pub(super) body_hash: u64,
    /// The elements of an `MGET` reply. Empty unless bodies are verified.
    pub(super) values: Vec<Digest>,
    /// The prefix and problem type of a RESP error.
    pub(super) error: Option<Box<str>>,
}

/// The result and timing of one request attempt.
#[derive(Debug)]
pub(super) struct AttemptResult {
    /// `None` if no connection was available.
    pub(super) sent: Option<Instant>,
    pub(super) ended: Instant,
    pub(super) result: Result<Reply, Cause>,
}

#[derive(Clone, Debug)]
pub(super) enum Protocol {
    Http {
        /// The value of `Host`.
        host: HeaderValue,
        /// The prefix of every request path.
        path_start: String,
    },
    Resp {
        group: String,
    },
}

/// A connection's destination and settings.
#[derive(Clone, Debug)]
pub(super) struct Route {
    pub(super) address: SocketAddr,
    /// The client's token and TLS configuration.
    pub(super) credentials: ClientCredentials,
    /// The name to verify in the frontend's certificate; `None` without TLS.
    pub(super) tls_name: Option<String>,
    pub(super) protocol: Protocol,
    pub(super) timeout: Duration,
    /// Whether bodies are hashed.
    pub(super) hash_bodies: bool,
}

/// A connection before its first request.
struct Opened {
    stream: Stream,
    /// The server does not know the token, and must not get it. It may serve reads without one.
    withholds_token: bool,
}

impl Route {
    async fn connect(&self) -> Result<Opened, Cause> {
        // Boxed, because the state of a handshake would be part of every request's future.
        boxed(self.open()).await.map_err(|_| Cause::Connect)
    }

    /// Why the server's answer to a challenge would fail every connection, if it would.
    pub(super) async fn proof_error(&self) -> Option<ProofError> {
        self.credentials
            .token()
            .filter(|_| self.tls_name.is_none())?;
        let error = boxed(self.open()).await.err();
        error.filter(|it| !matches!(it, ProofError::Exchange(_)))
    }

    async fn open(&self) -> Result<Opened, ProofError> {
        let socket = TcpStream::connect(self.address).await?;
        socket.set_nodelay(true)?;
        let name = self.tls_name.as_deref();
        let handshake = self
            .credentials
            .connect(socket, name.unwrap_or_default(), name.is_some());
        let mut stream = handshake.await?;
        let request = self.credentials.proof_request(&stream)?;
        let result = match (request, &self.protocol) {
            (None, _) => Ok(()),
            (Some(proof), Protocol::Resp { .. }) => proof.exchange_resp(&mut stream).await,
            (Some(proof), Protocol::Http { host, path_start }) => {
                prove(&proof, &mut stream, host.as_bytes(), path_start).await
            }
        };
        match result {
            Ok(()) | Err(ProofError::UnknownToken) => Ok(Opened {
                stream,
                withholds_token: result.is_err(),
            }),
            Err(error) => Err(error),
        }
    }
}

/// A connection with one request or one pipeline in flight.
#[derive(Debug)]
pub(super) struct Connection {
    route: Route,
    transport: Transport,
    /// The number of connection attempts.
    pub(super) connects: u64,
}

#[derive(Debug)]
enum Transport {
    Http(Box<http1::Transport>),
    Resp(Box<resp::Transport>),
}

/// The inputs of a transport's exchange, and the progress that must survive its timeout.
struct Exchange<'a> {
    route: &'a Route,
    keys: &'a Keys,
    connects: &'a mut u64,
    /// When the outstanding requests were sent.
    sent: Option<Instant>,
}

impl AttemptResult {
    /// Whether the attempt got no response or a 5xx status.
    pub(super) fn is_failure(&self) -> bool {
        !matches!(&self.result, Ok(reply) if reply.status < 500)
    }

    /// A request that was not sent because no connection was available.
    pub(super) fn unconnected() -> Self {
        Self {
            sent: None,
            ended: Instant::now(),
            result: Err(Cause::Connect),
        }
    }
}

impl Connection {
    /// Creates an unopened connection.
    pub(super) fn new(route: Route) -> Self {
        let transport = match route.protocol.clone() {
            Protocol::Http { host, path_start } => {
                Transport::Http(Box::new(http1::Transport::new(host, path_start)))
            }
            Protocol::Resp { group } => Transport::Resp(Box::new(resp::Transport::new(group))),
        };
        Self {
            route,
            transport,
            connects: 0,
        }
    }

    /// Connects ahead of the first request. Returns `true` on success.
    pub(super) async fn open(&mut self) -> bool {
        self.connects += 1;
        let open = async {
            match &mut self.transport {
                Transport::Http(http) => http.open(&self.route).await,
                Transport::Resp(resp) => resp.open(&self.route).await,
            }
        };
        timeout(self.route.timeout, open).await == Ok(Ok(()))
    }

    /// Reads the key with this index, as [`send`](Self::send) does.
    pub(super) async fn get(&mut self, keys: &Keys, index: u64) -> AttemptResult {
        self.send(keys, &Request::Read(index)).await
    }

    /// Sends one request.
    ///
    /// Not cancel-safe: the connection is unusable after cancellation.
    pub(super) async fn send(&mut self, keys: &Keys, request: &Request) -> AttemptResult {
        let mut result = None;
        let requests = std::slice::from_ref(request);
        self.pipeline(keys, requests, |_, outcome| result = Some(outcome))
            .await;
        result.expect("every request has a result")
    }

    /// Sends the requests and passes each result to `on_result`, in order. RESP sends them all at once. They share one
    /// timeout, and a connection failure fails all outstanding requests. Not cancel-safe.
    pub(super) async fn pipeline(
        &mut self,
        keys: &Keys,
        requests: &[Request],
        mut on_result: impl FnMut(&Request, AttemptResult),
    ) {
        let deadline = Instant::now() + self.route.timeout;
        let mut exchange = Exchange {
            route: &self.route,
            keys,
            connects: &mut self.connects,
            sent: None,
        };
        let mut completed = 0;
        let mut on_reply = |sent: Instant, reply: Reply| {
            let outcome = AttemptResult {
                sent: Some(sent),
                ended: Instant::now(),
                result: Ok(reply),
            };
            on_result(&requests[completed], outcome);
            completed += 1;
        };
        let run = async {
            match &mut self.transport {
                Transport::Http(http) => {
                    http.exchange(&mut exchange, requests, &mut on_reply).await
                }
                Transport::Resp(resp) => {
                    resp.exchange(&mut exchange, requests, &mut on_reply).await
                }
            }
        };
        let result = timeout_at(deadline, run).await;
        let cause = match result {
            Ok(Ok(())) => return,
            Ok(Err(cause)) => cause,
            Err(_) if exchange.sent.is_some() => Cause::Timeout,
            Err(_) => Cause::Connect,
        };
        if let Transport::Http(http) = &mut self.transport {
            http.close();
        }
        for request in &requests[completed..] {
            let outcome = AttemptResult {
                sent: exchange.sent,
                ended: Instant::now(),
                result: Err(cause),
            };
            on_result(request, outcome);
        }
    }
}
