//! Applies the connection limits to the gRPC server's sockets and requests.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_util::future::BoxFuture;
use tokio::io::{AsyncRead, ReadBuf};
use tonic::body::Body;
use tonic::transport::server::Connected;

use super::{Connection, ConnectionLimiter};
use gcache_runtime::delegate_writes;
use gcache_runtime::net::Accepted;
use gcache_runtime::security::Peer;

/// An accepted connection whose reads fail once it has been refused.
pub(crate) struct Limited {
    stream: Accepted,
    connection: Arc<Connection>,
    /// None once the connection is admitted, so that pipelines do not poll it.
    must_close: Option<BoxFuture<'static, bool>>,
}

impl Limited {
    pub(crate) fn new(stream: Accepted, limiter: &Arc<ConnectionLimiter>) -> Self {
        let connection = Connection::new(limiter);
        Self {
            stream,
            must_close: Some(Box::pin(Arc::clone(&connection).must_close())),
            connection,
        }
    }
}

/// Connection information attached to each request.
#[derive(Clone)]
pub(crate) struct Info {
    peer: Peer,
    connection: Arc<Connection>,
}

impl Connected for Limited {
    type ConnectInfo = Info;

    fn connect_info(&self) -> Info {
        Info {
            peer: self.stream.connect_info(),
            connection: Arc::clone(&self.connection),
        }
    }
}

/// Records a request on its connection, and adds the extensions for authorization and connection limits. Every request
/// of a [`Limited`] connection must pass through here: a request without a [`Peer`] is treated as plaintext.
pub(crate) fn identify(request: &mut http::Request<Body>, info: &Info) {
    let Info { peer, connection } = info.clone();
    connection.record_call(request.uri().path());
    request.extensions_mut().insert(peer);
    request.extensions_mut().insert(connection);
}

impl AsyncRead for Limited {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if let Some(decision) = &mut self.must_close
            && let Poll::Ready(must_close) = decision.as_mut().poll(cx)
        {
            if must_close {
                self.must_close = Some(Box::pin(std::future::ready(true)));
                return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
            }
            self.must_close = None;
        }
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

delegate_writes!(Limited);
